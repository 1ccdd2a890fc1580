"""The tests that `make test-secured` treats differently. Each pattern is the beginning of a test's id, below tests/."""

EXCLUDED = {
    "it enables auth itself, with users of its own": (
        "*users.py",
        "etcd/test_auth.py",
        "etcd/test_etcdctl.py",
        "etcd/test_saving.py",
        "etcd/test_snapshots.py",
        "etcd/test_way_back.py",
        "etcd/test_copying.py::test_import_warns",
    ),
    "it needs a cluster of an earlier feature level": ("client/test_entries.py::test_cluster_without_revisions",),
    "no certificate is valid for a wildcard address": ("etcd/test_cluster.py::test_no_member_is_listed_at_a_wild",),
    "auth is enabled at the address that it hides": ("client/test_upkeep.py::test_watch_stays",),
    "it writes frames to a plain socket": ("etcd/test_transport.py::test_pings_at_any_pace",),
    "its command names the source by http://": ("etcd/test_copying.py::test_import_follows_an_etcd",),
    "its program connects without TLS": ("client/test_without_unix.py::test_the_client",),
    "it counts streams, and the logins hold two": (
        "etcd/test_long_calls.py::test_watches_leave_places_by_grpc",
        "etcd/test_long_calls.py::test_client_with_few_watches",
    ),
}
"""By the reason."""

AS_ROOT = (
    "client/test_daemons.py::*export",
    "*compact",
    "client/test_mirror.py::test_mirror_that_missed_changes",
    "client/test_undo.py::test_command_prints_odd_keys",
    "client/test_undo.py::test_export",
    "client/test_undo.py::test_import_of_the_past",
    "client/test_undo.py::test_import_of_a_backup",
    "client/test_upkeep.py::*_a_move",
    "etcd/test_cluster.py",
    "etcd/test_kv.py::test_revisions_that_are_not_there",
    "etcd/test_lease.py::test_new_leader_gives_leases",
    "etcd/test_maintenance.py",
    "etcd/test_retries.py::test_retry_whose_history_is_gone",
    "etcd/test_same_as_etcd.py",
    "etcd/test_watch.py::test_watch_of_removed_history",
    "etcd/test_watch.py::test_previous_pair_is_on_every_event",
)
"""These compact the history, or administer the cluster."""

WITH_WHOLE_HISTORY = (
    "*compact",
    "client/test_commands.py::test_watch_prints_each_change",
    "client/test_mirror.py::test_mirror_that_missed_changes",
    "client/test_undo.py",
    "etcd/test_bounds.py::test_watch_ends",
    "etcd/test_copying.py",
    "etcd/test_history.py",
    "etcd/test_kv.py::test_count_is_exact_on_each_page",
    "etcd/test_kv.py::test_revisions_that_are_not_there",
    "etcd/test_retries.py",
    "etcd/test_same_as_etcd.py",
    "etcd/test_watch.py::test_watch_of_removed_history",
    "etcd/test_watch.py::test_previous_pair_is_on_every_event",
    "etcd/test_watch.py::test_all_events_of_a_revision",
    "etcd/test_watch.py::test_long_history_comes_whole",
    "etcd/test_watch.py::test_progress_is_told_of_the_whole_stream",
    "etcd/test_watch.py::test_progress_comes_behind_all_events",
)
"""These ask for past revisions, so a short history would make them depend on the machine's speed."""
