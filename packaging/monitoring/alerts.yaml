# Alerting rules for Prometheus. QuorateNodeDown expects "quorate" in the name of the job; the others
# recognise a node by its metrics.

groups:
  - name: quorate
    rules:
      - alert: QuorateNodeDown
        expr: up{job=~".*quorate.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          description: Check that the node runs, and read its log.
      - alert: QuorateNoLeader
        expr: kv_raft_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no leader."
          description: It reaches no majority. Run kv-cli doctor.
      - alert: QuoratePeerUnreachable
        expr: kv_peer_connected == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach node {{ $labels.peer }}."
          description: Start that node, repair the network, or replace the member.
      # The window bridges the pauses of a node that keeps restarting. A single contact, as when a
      # pod inherits an address, leaves it before the alert fires.
      - alert: QuorateForeignNode
        expr: max without (peer, address) (max_over_time(kv_foreign_node[5m]))
        for: 8m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is in contact with a node of another cluster."
          description: Clients may reach two clusters. Keep the data of both, and run `kv-cli doctor`. The metric kv_foreign_node has the address.
      - alert: QuorateFrequentElections
        expr: increase(kv_raft_leaders_seen_total[15m]) >= 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} leaders in 15 minutes."
          description: A disk, the network or a CPU limit is too slow for the election timeout.
      - alert: QuoratePeerLagging
        expr: kv_peer_lag_entries > 10000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.peer }} lacks {{ $value | humanize }} log entries."
          description: Check its disk and its connection to the leader.
      # A slow disk makes few syncs, so the percentile misses one that is fast in between.
      - alert: QuorateSlowDisk
        expr: |
          histogram_quantile(0.99, rate(kv_log_sync_seconds_bucket[5m])) > 0.25
          or max_over_time(kv_recent_log_sync_sustained_seconds[5m]) > 0.256
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Log syncs on {{ $labels.instance }} take {{ $value | humanizeDuration }}."
          description: Move the data directory to a faster disk, or one that nothing else uses.
      - alert: QuorateSlowNetwork
        expr: histogram_quantile(0.99, rate(kv_peer_round_trip_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The round trip from {{ $labels.instance }} to node {{ $labels.peer }} takes {{ $value | humanizeDuration }}."
          description: Check the network and the load of both machines.
      - alert: QuorateSlowRequests
        expr: histogram_quantile(0.99, rate(kv_request_seconds_bucket{operation!="other"}[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A {{ $labels.operation }} on {{ $labels.instance }} takes {{ $value | humanizeDuration }}."
          description: The log of the node names the stage that is slow.
      - alert: QuorateFailingCalls
        expr: |
          sum without (grpc_code, grpc_method, grpc_service) (rate(grpc_server_handled_total{grpc_type="unary", grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum without (grpc_code, grpc_method, grpc_service) (rate(grpc_server_handled_total{grpc_type="unary"}[5m]))
            > 0.05
          and on (job, instance) kv_build_info
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls of etcd's API on {{ $labels.instance }} fail."
          description: The label grpc_code and kv_requests_failed_total show why.
      - alert: QuorateDiskFull
        expr: kv_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          description: Delete keys and compact, or free some space. The node continues by itself.
      - alert: QuorateDiskFillingUp
        expr: predict_linear(kv_disk_free_bytes[1h], 4 * 3600) < 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within four hours."
          description: Enlarge the disk, or keep less history.
      # The node decides what is near, and supplies the remedy.
      #
      # Usage drops at each compaction, which Kubernetes runs every five minutes. The peaks reach
      # the limit first, so a window bridges the time between them.
      - alert: QuorateLimitNear
        expr: |
          max_over_time(kv_limit_near{resource!~"quota|connections"}[6m])
            * ignoring (remedy) group_left () (max_over_time(kv_limit_used[6m]) / kv_limit_max)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its limit for {{ $labels.resource }}."
          description: 'Remedy: {{ $labels.remedy }}.'
      - alert: QuorateQuotaNearlyReached
        expr: |
          max_over_time(kv_limit_near{resource="quota"}[6m])
            * ignoring (remedy) group_left () (max_over_time(kv_limit_used[6m]) / kv_limit_max)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          description: 'Remedy: {{ $labels.remedy }}.'
      - alert: QuorateConnectionsNearLimit
        expr: |
          kv_limit_near{resource="connections"}
            * ignoring (remedy) group_left () (kv_limit_used / kv_limit_max)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its client connections."
          description: 'Remedy: {{ $labels.remedy }}.'
      - alert: QuorateExpiryNear
        expr: |
          kv_limit_near{resource!~"certificate|user_certificate|cluster_ca"}
            * ignoring (remedy) group_left () kv_limit_expiry_timestamp_seconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.resource }} '{{ $labels.subject }}' of {{ $labels.instance }} is valid only until {{ $value | humanizeTimestamp }}."
          description: 'Remedy: {{ $labels.remedy }}.'
      - alert: QuorateCertificateExpiring
        expr: |
          kv_limit_near{resource="certificate"}
            * ignoring (remedy) group_left () kv_limit_expiry_timestamp_seconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.port }} certificate of {{ $labels.instance }} is valid only until {{ $value | humanizeTimestamp }}."
          description: 'Remedy: {{ $labels.remedy }}.'
      - alert: QuorateUserCertificateExpiring
        expr: |
          kv_limit_near{resource="user_certificate"}
            * ignoring (remedy) group_left () kv_limit_expiry_timestamp_seconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A user's certificate in the cluster of {{ $labels.instance }} is valid only until {{ $value | humanizeTimestamp }}."
          description: 'Remedy: {{ $labels.remedy }}.'
      - alert: QuorateAuthorityExpiring
        expr: |
          kv_limit_near{resource="cluster_ca"}
            * ignoring (remedy) group_left () kv_limit_expiry_timestamp_seconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The certificate authority in the cluster of {{ $labels.instance }} is valid only until {{ $value | humanizeTimestamp }}."
          description: 'Remedy: {{ $labels.remedy }}.'
      - alert: QuoratePrefixFull
        expr: kv_quota_full_prefixes > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects writes to {{ $value }} prefixes that have reached their quota."
          description: Run kv-cli quota list, and delete keys under the full prefixes or raise their limits.
      - alert: QuorateNoSpaceAlarm
        expr: kv_alarm_nospace == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects writes because of the NOSPACE alarm."
          description: Run kv-cli doctor, which names the limit that was reached, and its remedy.
      - alert: QuorateNodeRejoined
        expr: time() - kv_rejoin_timestamp_seconds < 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has rejoined its cluster with an empty data directory."
          description: >-
            Check its volume before you restart any node. If the rejoin was intended, delete the file `rejoined` in its
            data directory.
      # The delay leaves time for a rolling restart.
      - alert: QuorateSafetyOptionsDiffer
        expr: kv_safety_option == 0 and on (job, option) kv_safety_option == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lacks the option {{ $labels.option }}, which other members have."
          description: Give every member the same options, and restart this node. The cluster is only as safe as its weakest member.
      - alert: QuorateStateCorrupt
        expr: kv_state_corrupt == 1
        labels: { severity: critical }
        annotations:
          summary: "The state of {{ $labels.instance }} differs from that of the majority."
          description: Stop the node, move its data directory aside, and start it again.
      # One alert for the cluster, because a single node can be wrong. A node that the archiver
      # cannot reach reports a stale backup, and one that has just restarted reports a fresh one,
      # without an age.
      - alert: QuorateBackupStale
        expr: |
          max by (job) (kv_backup_stale) == 1
          unless on (job) (kv_backup_stale == 0 and kv_backup_age_seconds)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The continuous backup of {{ $labels.job }} is older than backup-max-age."
          description: Run `kv-cli doctor` for the cause, and read the log of `kv-backup run`. If the cluster needs no such backup, run `kv-cli config set backup-max-age default`.
      # One alert for each standby. A node without a leader has an outdated view of the mirror.
      - alert: QuorateStandbyLagging
        expr: min by (job) (kv_standby_lag_seconds and kv_raft_has_leader == 1) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The standby {{ $labels.job }} is {{ $value | humanizeDuration }} behind its source."
          description: Run `kv-cli migrate status`, and check that `kv-cli migrate mirror` is running.
      - alert: QuorateMirrorFailing
        expr: max by (job, cause) (kv_standby_problem and ignoring (cause) kv_raft_has_leader == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The mirror of {{ $labels.job }} reports the problem {{ $labels.cause }}."
          description: Run `kv-cli doctor` for the remedy, and read the log of `kv-cli migrate mirror`.
      - alert: QuorateStandbyDiffers
        expr: min by (job) (kv_standby_comparison_differences and kv_raft_has_leader == 1) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} keys of the standby {{ $labels.job }} differ from its source."
          description: Do not rely on the standby or its backups. The log of `kv-cli migrate mirror` names keys.
      - alert: QuorateStandbyMoreOpen
        expr: kv_standby_more_open == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} admits callers that the source of its standby rejects."
          description: The log of `kv-cli migrate mirror` names the listener and what it lacks.
      - alert: QuorateStandbyNotCompared
        expr: |
          max by (job) (kv_standby_phase{phase="mirroring"} and ignoring (phase) kv_raft_has_leader == 1)
          unless on (job) kv_standby_comparison_age_seconds < 86400
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "The standby {{ $labels.job }} has not been compared with its source in the last day."
          description: Check `--compare-every`, and read the log of `kv-cli migrate mirror`.
      - alert: QuorateSwitchUnfinished
        expr: max by (job) (kv_standby_phase{phase=~"switching|drained"} and ignoring (phase) kv_raft_has_leader == 1)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The switch to {{ $labels.job }} is unfinished, so its source may be frozen."
          description: Finish it with `kv-cli migrate switch`, or run `kv-cli migrate switch --cancel`.
      - alert: QuorateTlsFilesInvalid
        expr: kv_tls_files_invalid == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A TLS file of the {{ $labels.port }} port of {{ $labels.instance }} is invalid."
          description: The node still uses the previous contents, but its next start will fail.
