"""promtool evaluates the shipped rules: each alert fires in its trouble, and none in a healthy cluster."""

import json
import os
import shutil
import subprocess

import pytest
import yaml

from tests.house.source import ROOT

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not (shutil.which("promtool") or os.environ.get("CI")), reason="promtool is not installed"),
]

PROMETHEUS = ROOT / "deploy" / "prometheus"
RULES = PROMETHEUS / "alerts.yml"
DAY_AND_A_HALF = 36 * 60

NODE = {
    "up": "1",
    "meteora_build_info": "1",
    "meteora_server_has_leader": "1",
    "meteora_server_is_learner": "0",
    "meteora_server_leader_changes_seen_total": "9",
    "meteora_cluster_differing_members": "0",
    "meteora_server_alarm": "0",
    "meteora_backup_sent_timestamp_seconds": "0+60",
    "meteora_kv_stored_bytes": "79",
    "meteora_server_quota_backend_bytes": "100",
    "meteora_disk_free_bytes": "21",
    "meteora_disk_min_free_bytes": "10",
    "meteora_http_refused_connections_total": "5",
    "meteora_http_refused_requests_total": "5",
    'meteora_disk_wal_fsync_duration_seconds_bucket le="0.1"': "0+995",
    'meteora_disk_wal_fsync_duration_seconds_bucket le="1"': "0+1000",
    'meteora_disk_wal_fsync_duration_seconds_bucket le="+Inf"': "0+1000",
    "meteora_disk_background_errors_total": "0",
    "meteora_network_peer_connected": "1",
    "meteora_raft_peer_lag_entries": "4000",
    "meteora_server_proposals_failed_total": "5",
    'meteora_server_requests_total port="kv",code="OK"': "0+1000",
    'meteora_server_requests_total port="kv",code="UNAVAILABLE"': "0+5",
    "process_open_fds": "79",
    "process_max_fds": "100",
    'meteora_auth_logins_total result="succeeded"': "0+100",
    'meteora_auth_logins_total result="failed"': "0+4",
    "meteora_tls_failed_reloads_total": "0",
    "meteora_tls_certificate_expiry_timestamp_seconds": "2000000",
}
"""The series of a healthy node, each with its first value and its growth in a minute."""

ARCHIVER = {"up": "1", "meteora_archive_lag_seconds": "2", "meteora_archive_failures_total": "3"}
DOWN = {"up": "0"}
GONE = {"up": "1x10 stale _"}
"""A target that service discovery drops after ten minutes."""

NO_BACKUP = NODE | {"meteora_backup_sent_timestamp_seconds": "0"}


def one_node(series, values):
    return {"nodes": [NODE, NODE, NODE | {series: values}]}


TROUBLES = [
    ("NodeDown", {"nodes": [NODE, NODE, DOWN]}),
    ("NodeDown", {"nodes": [NODE, *2 * [DOWN | {"meteora_server_is_learner": "1x10 stale _"}]]}),
    ("NodeDown MajorityAtRisk", {"nodes": [NODE, DOWN, DOWN]}),
    ("NodesAbsent", {"nodes": [GONE, GONE, GONE]}),
    ("NoLeader", one_node("meteora_server_has_leader", "0")),
    ("LeaderChangesOften", one_node("meteora_server_leader_changes_seen_total", "0+1")),
    ("StatesDiffer", one_node("meteora_cluster_differing_members", "1")),
    ("PutsRefused", one_node("meteora_server_alarm", "1")),
    ("BackupMissing", {"nodes": [NO_BACKUP], "minutes": DAY_AND_A_HALF}),
    ("ArchiveLags", {"archivers": [ARCHIVER | {"meteora_archive_lag_seconds": "0+60"}]}),
    ("ArchiverDown", {"archivers": [DOWN, DOWN]}),
    ("ArchiverDown", {"archivers": [GONE, GONE]}),
    ("ArchiveFails", {"archivers": [ARCHIVER | {"meteora_archive_failures_total": "0+1"}]}),
    ("QuotaNear", one_node("meteora_kv_stored_bytes", "81")),
    ("DiskNearlyFull", one_node("meteora_disk_free_bytes", "19")),
    ("ClientsTurnedAway", one_node("meteora_http_refused_connections_total", "0+1")),
    ("ClientsTurnedAway", one_node("meteora_http_refused_requests_total", "0+1")),
    ("SlowDisk", one_node('meteora_disk_wal_fsync_duration_seconds_bucket le="0.1"', "0+980")),
    ("BackgroundErrors", one_node("meteora_disk_background_errors_total", "0x55 1")),
    ("PeerUnreachable", one_node("meteora_network_peer_connected", "0")),
    ("PeerFarBehind", one_node("meteora_raft_peer_lag_entries", "6000")),
    ("WritesFail", one_node("meteora_server_proposals_failed_total", "0+1")),
    ("RequestsFail", one_node('meteora_server_requests_total port="kv",code="UNAVAILABLE"', "0+20")),
    ("FewFileHandlesLeft", one_node("process_open_fds", "81")),
    ("LoginsFail", one_node('meteora_auth_logins_total result="failed"', "0+6")),
    ("CertificateNotReloaded", one_node("meteora_tls_failed_reloads_total", "0x55 1")),
    ("CertificateExpires", one_node("meteora_tls_certificate_expiry_timestamp_seconds", "1000000")),
]

HEALTHY = {
    "without an archiver": {},
    "one of two archivers": {"archivers": [ARCHIVER, DOWN]},
    "without a quota": one_node("meteora_server_quota_backend_bytes", "0"),
    **{
        f"with clients that give up {method}": one_node(
            f'meteora_server_requests_total port="kv",code="DEADLINE_EXCEEDED",method="{method}"', "0+100"
        )
        for method in ("v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign", "etcdserverpb.Watch/Watch")
    },
    "with backups": {"nodes": [NODE], "minutes": DAY_AND_A_HALF},
    "idle, with only an archive": {"nodes": [NO_BACKUP], "archivers": [ARCHIVER], "minutes": DAY_AND_A_HALF},
    "on its first day": {
        "nodes": [{name: f"_x1800 {values}" for name, values in NO_BACKUP.items()}],
        "minutes": DAY_AND_A_HALF,
    },
}


def promtool(*arguments):
    done = subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def assert_firing(alerts, folder, nodes=(NODE, NODE, NODE), archivers=(), minutes=60):
    """Assert that exactly these alerts fire after so many minutes."""
    series = []
    for job, targets in (("meteora", nodes), ("meteora-archive", archivers)):
        for number, target in enumerate(targets):
            for key, values in target.items():
                name, _, labels = key.partition(" ")
                selector = f'{name}{{job="{job}",instance="{job}-{number}",{labels}}}'
                series.append({"series": selector, "values": f"{values}x{minutes}"})
    question = {
        "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": f"{minutes}m",
        "exp_samples": [{"labels": f'{{alertname="Meteora{each}"}}', "value": 1} for each in alerts],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [question]}
    content = {"rule_files": [str(RULES)], "evaluation_interval": f"{minutes}s", "tests": [test]}
    (folder / "test.yml").write_text(json.dumps(content))
    promtool("test", "rules", folder / "test.yml")


@pytest.mark.parametrize(("alerts", "cluster"), TROUBLES)
def test_trouble_fires_its_alerts_and_no_other(alerts, cluster, tmp_path):
    assert_firing(alerts.split(), tmp_path, **cluster)


@pytest.mark.parametrize("cluster", HEALTHY)
def test_healthy_cluster_fires_none(cluster, tmp_path):
    assert_firing([], tmp_path, **HEALTHY[cluster])


def test_each_alert_has_a_trouble():
    shipped = {rule["alert"] for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]}
    assert shipped == {f"Meteora{name}" for alerts, _ in TROUBLES for name in alerts.split()}


def test_prometheus_accepts_the_configuration():
    promtool("check", "config", PROMETHEUS / "prometheus.yml")


def test_pods_get_the_jobs_that_the_rules_need(tmp_path):
    """Debian's Prometheus can't ask Kubernetes, so fixed targets carry the labels of the manifests' pods."""
    (job,) = yaml.safe_load((PROMETHEUS / "kubernetes.yml").read_text())["scrape_configs"]
    del job["kubernetes_sd_configs"]
    job["static_configs"] = []
    for file in ("kubernetes/statefulset.yaml", "kubernetes-archive/deployment.yaml"):
        pod = yaml.safe_load((ROOT / "deploy" / file).read_text())["spec"]["template"]
        for port in pod["spec"]["containers"][0]["ports"]:
            labels = {
                "__meta_kubernetes_pod_label_app_kubernetes_io_name": pod["metadata"]["labels"][
                    "app.kubernetes.io/name"
                ],
                "__meta_kubernetes_pod_container_port_name": port["name"],
            }
            job["static_configs"].append({"targets": [f"127.0.0.1:{port['containerPort']}"], "labels": labels})
    (tmp_path / "config.yml").write_text(json.dumps({"scrape_configs": [job]}))
    found = json.loads(promtool("check", "service-discovery", "--timeout=5s", tmp_path / "config.yml", "meteora"))
    jobs = {each["labels"]["__address__"]: each["labels"]["job"] for each in found if each["labels"]}
    assert jobs == {"127.0.0.1:5080": "meteora", "127.0.0.1:5090": "meteora-archive"}
