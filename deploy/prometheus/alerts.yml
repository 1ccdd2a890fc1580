# Alerts that need action at once (critical), and alerts that can wait until the morning (warning).
groups:
  - name: meteora
    rules:
      - alert: MeteoraNodeDown
        expr: up{job="meteora"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is down"
          runbook: docs/operations/alerts.md#meteoranodedown
      - alert: MeteoraNodesAbsent
        # With service discovery, a pod that is deleted or pending is not a target, and so is never down.
        expr: absent(up{job="meteora"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus finds no node: all pods are gone, or their job is not named meteora"
          runbook: docs/operations/alerts.md#meteoranodesabsent
      - alert: MeteoraMajorityAtRisk
        # Read replicas don't count.
        expr: avg(up{job="meteora"} unless on (instance) last_over_time(meteora_server_is_learner[7d]) == 1) <= 0.5
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "quorum loss: at least half of the voters are down, so writes fail"
          runbook: docs/operations/alerts.md#meteoramajorityatrisk
      - alert: MeteoraNoLeader
        expr: meteora_server_has_leader == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader: it serves neither writes nor linearizable reads"
          runbook: docs/operations/alerts.md#meteoranoleader
      - alert: MeteoraLeaderChangesOften
        expr: increase(meteora_server_leader_changes_seen_total[15m]) > 4
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has seen more than four leaders in 15 minutes: slow disks, a bad network or too little CPU"
          runbook: docs/operations/alerts.md#meteoraleaderchangesoften
      - alert: MeteoraStatesDiffer
        expr: meteora_cluster_differing_members > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has seen a member whose state has diverged: run meteora status"
          runbook: docs/operations/alerts.md#meteorastatesdiffer
      - alert: MeteoraPutsRefused
        expr: max without (instance) (meteora_server_alarm) > 0
        labels:
          severity: critical
        annotations:
          summary: "member {{ $labels.member }} is short of disk space ({{ $labels.kind }}): puts are rejected until space is freed"
          runbook: docs/operations/alerts.md#meteoraputsrefused
      - alert: MeteoraBackupMissing
        # A node forgets its last backup when it restarts; the range remembers it. A new cluster has a day for its first
        # backup, and a current archive counts as one.
        expr: time() - max(max_over_time(meteora_backup_sent_timestamp_seconds[26h])) > 26 * 3600 and count(last_over_time(meteora_build_info[1d] offset 26h)) unless min(meteora_archive_lag_seconds) <= 60
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "no node has sent a complete backup for more than a day"
          runbook: docs/operations/alerts.md#meteorabackupmissing
      - alert: MeteoraArchiveLags
        # Kubernetes compacts after five minutes, and the archive then has a gap.
        expr: max(meteora_archive_lag_seconds) > 60
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "the archive lacks more than a minute of writes, or a base backup: see the archiver's log"
          runbook: docs/operations/alerts.md#meteoraarchivelags
      - alert: MeteoraArchiverDown
        # The range remembers archivers that service discovery has dropped.
        expr: count(last_over_time(up{job="meteora-archive"}[7d])) unless max(up{job="meteora-archive"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "all archivers are down: the archive gets a gap when the cluster compacts its history"
          runbook: docs/operations/alerts.md#meteoraarchiverdown
      - alert: MeteoraArchiveFails
        expr: increase(meteora_archive_failures_total[10m]) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "the archiver at {{ $labels.instance }} fails repeatedly: see its log"
          runbook: docs/operations/alerts.md#meteoraarchivefails
      - alert: MeteoraQuotaNear
        expr: meteora_kv_stored_bytes > 0.8 * meteora_server_quota_backend_bytes and meteora_server_quota_backend_bytes > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "the data of {{ $labels.instance }} exceeds 80 % of its quota"
          runbook: docs/operations/alerts.md#meteoraquotanear
      - alert: MeteoraDiskNearlyFull
        expr: meteora_disk_free_bytes < 2 * meteora_disk_min_free_bytes
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "the disk of {{ $labels.instance }} is filling up: once less than --min-free-bytes is free, puts are rejected on all members"
          runbook: docs/operations/alerts.md#meteoradisknearlyfull
      - alert: MeteoraClientsTurnedAway
        expr: rate(meteora_http_refused_connections_total[5m]) + rate(meteora_http_refused_requests_total[5m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is overloaded and rejects clients on its {{ $labels.port }} port"
          runbook: docs/operations/alerts.md#meteoraclientsturnedaway
      - alert: MeteoraSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(meteora_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "the 99th percentile of log write latency on {{ $labels.instance }} exceeds 0.1 s"
          runbook: docs/operations/alerts.md#meteoraslowdisk
      - alert: MeteoraBackgroundErrors
        expr: increase(meteora_disk_background_errors_total[15m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "RocksDB failed to flush or compact the {{ $labels.database }} of {{ $labels.instance }}: see RocksDB's LOG file"
          runbook: docs/operations/alerts.md#meteorabackgrounderrors
      - alert: MeteoraPeerUnreachable
        expr: meteora_network_peer_connected == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no connection to node {{ $labels.peer }}"
          runbook: docs/operations/alerts.md#meteorapeerunreachable
      - alert: MeteoraPeerFarBehind
        expr: meteora_raft_peer_lag_entries > 5000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "node {{ $labels.peer }} is more than 5,000 entries behind"
          runbook: docs/operations/alerts.md#meteorapeerfarbehind
      - alert: MeteoraWritesFail
        expr: rate(meteora_server_proposals_failed_total[5m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "writes at {{ $labels.instance }} are failing or timing out"
          runbook: docs/operations/alerts.md#meteorawritesfail
      - alert: MeteoraRequestsFail
        # A wait for a lock, an election or an event may end at its deadline.
        expr: sum by (instance) (rate(meteora_server_requests_total{port="kv", code=~"UNAVAILABLE|DEADLINE_EXCEEDED|RESOURCE_EXHAUSTED|INTERNAL|UNKNOWN"}[5m]) unless meteora_server_requests_total{code="DEADLINE_EXCEEDED", method=~".*/(Lock|Campaign|Observe|Watch)"}) / sum by (instance) (rate(meteora_server_requests_total{port="kv"}[5m])) > 0.01
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "more than 1 % of requests to {{ $labels.instance }} fail"
          runbook: docs/operations/alerts.md#meteorarequestsfail
      - alert: MeteoraFewFileHandlesLeft
        expr: process_open_fds{job="meteora"} / process_max_fds{job="meteora"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses over 80 % of its file descriptors"
          runbook: docs/operations/alerts.md#meteorafewfilehandlesleft
      - alert: MeteoraLoginsFail
        expr: sum by (instance) (increase(meteora_auth_logins_total{result!="succeeded"}[10m])) > 50
        labels:
          severity: warning
        annotations:
          summary: "more than 50 logins at {{ $labels.instance }} have failed within 10 minutes: a program with an old password, or password guessing; the log has names and addresses"
          runbook: docs/operations/alerts.md#meteoraloginsfail
      - alert: MeteoraCertificateNotReloaded
        expr: increase(meteora_tls_failed_reloads_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "the changed certificate of the {{ $labels.port }} port of {{ $labels.instance }} can't be used, and the old one is still in use: see its log"
          runbook: docs/operations/alerts.md#meteoracertificatenotreloaded
      - alert: MeteoraCertificateExpires
        expr: meteora_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "a certificate of the {{ $labels.port }} port of {{ $labels.instance }} has expired, or expires within 14 days: replace the file, and the node reloads it"
          runbook: docs/operations/alerts.md#meteoracertificateexpires
