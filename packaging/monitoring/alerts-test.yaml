# For 'promtool test rules': every alert about a node fires for "bad", and none for "good".

rule_files: [alerts.yaml]

tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="good"}', values: 1+0x60 }
      - { series: 'up{job="quorate", instance="bad"}', values: 0+0x60 }
      - { series: 'kv_build_info{job="quorate", instance="good"}', values: 1+0x60 }
      - { series: 'kv_build_info{job="quorate", instance="bad"}', values: 1+0x60 }
      - { series: 'kv_raft_has_leader{job="quorate", instance="good"}', values: 1+0x59 0 }
      - { series: 'kv_raft_has_leader{job="quorate", instance="bad"}', values: 0+0x60 }
      - { series: 'kv_peer_connected{job="quorate", instance="good", peer="2"}', values: 1+0x60 }
      - { series: 'kv_peer_connected{job="quorate", instance="bad", peer="2"}', values: 0+0x60 }
      - { series: 'kv_raft_leaders_seen_total{job="quorate", instance="good"}', values: 1+0x45 2 3 3+0x12 }
      - { series: 'kv_raft_leaders_seen_total{job="quorate", instance="bad"}', values: 0+1x60 }
      - { series: 'kv_peer_lag_entries{job="quorate", instance="good", peer="2"}', values: 50+0x60 }
      - { series: 'kv_peer_lag_entries{job="quorate", instance="bad", peer="2"}', values: 20000+0x60 }
      - { series: 'kv_log_sync_seconds_bucket{job="quorate", instance="good", le="0.008"}', values: 0+100x60 }
      - { series: 'kv_log_sync_seconds_bucket{job="quorate", instance="bad", le="0.008"}', values: 0+0x60 }
      - { series: 'kv_log_sync_seconds_bucket{job="quorate", instance="good", le="0.512"}', values: 0+100x60 }
      - { series: 'kv_log_sync_seconds_bucket{job="quorate", instance="bad", le="0.512"}', values: 0+100x60 }
      - { series: 'kv_log_sync_seconds_bucket{job="quorate", instance="good", le="+Inf"}', values: 0+100x60 }
      - { series: 'kv_log_sync_seconds_bucket{job="quorate", instance="bad", le="+Inf"}', values: 0+100x60 }
      - { series: 'kv_peer_round_trip_seconds_bucket{job="quorate", instance="good", peer="2", le="0.008"}', values: 0+100x60 }
      - { series: 'kv_peer_round_trip_seconds_bucket{job="quorate", instance="bad", peer="2", le="0.008"}', values: 0+0x60 }
      - { series: 'kv_peer_round_trip_seconds_bucket{job="quorate", instance="good", peer="2", le="0.512"}', values: 0+100x60 }
      - { series: 'kv_peer_round_trip_seconds_bucket{job="quorate", instance="bad", peer="2", le="0.512"}', values: 0+100x60 }
      - { series: 'kv_peer_round_trip_seconds_bucket{job="quorate", instance="good", peer="2", le="+Inf"}', values: 0+100x60 }
      - { series: 'kv_peer_round_trip_seconds_bucket{job="quorate", instance="bad", peer="2", le="+Inf"}', values: 0+100x60 }
      - { series: 'kv_request_seconds_bucket{job="quorate", instance="good", operation="put", le="0.008"}', values: 0+100x60 }
      - { series: 'kv_request_seconds_bucket{job="quorate", instance="bad", operation="put", le="0.008"}', values: 0+0x60 }
      - { series: 'kv_request_seconds_bucket{job="quorate", instance="good", operation="put", le="2.048"}', values: 0+100x60 }
      - { series: 'kv_request_seconds_bucket{job="quorate", instance="bad", operation="put", le="2.048"}', values: 0+100x60 }
      - { series: 'kv_request_seconds_bucket{job="quorate", instance="good", operation="put", le="+Inf"}', values: 0+100x60 }
      - { series: 'kv_request_seconds_bucket{job="quorate", instance="bad", operation="put", le="+Inf"}', values: 0+100x60 }
      - { series: 'grpc_server_handled_total{job="quorate", instance="good", grpc_type="unary", grpc_code="NotFound"}', values: 0+100x60 }
      - { series: 'grpc_server_handled_total{job="quorate", instance="bad", grpc_type="unary", grpc_code="NotFound"}', values: 0+100x60 }
      - { series: 'grpc_server_handled_total{job="quorate", instance="good", grpc_type="unary", grpc_code="Unavailable"}', values: 0+1x60 }
      - { series: 'grpc_server_handled_total{job="quorate", instance="bad", grpc_type="unary", grpc_code="Unavailable"}', values: 0+10x60 }
      - { series: 'kv_disk_full{job="quorate", instance="good"}', values: 0+0x60 }
      - { series: 'kv_disk_full{job="quorate", instance="bad"}', values: 1+0x60 }
      - { series: 'kv_disk_free_bytes{job="quorate", instance="good"}', values: 9000-1x60 }
      - { series: 'kv_disk_free_bytes{job="quorate", instance="bad"}', values: 9000-100x60 }
      - { series: 'kv_limit_used{job="quorate", instance="good", resource="memory"}', values: 80+0x60 }
      - { series: 'kv_limit_used{job="quorate", instance="bad", resource="memory"}', values: 95+0x60 }
      - { series: 'kv_limit_max{job="quorate", instance="good", resource="memory"}', values: 100+0x60 }
      - { series: 'kv_limit_max{job="quorate", instance="bad", resource="memory"}', values: 100+0x60 }
      - { series: 'kv_limit_near{job="quorate", instance="bad", resource="memory", remedy="delete keys"}', values: 1+0x60 }
      - { series: 'kv_limit_expiry_timestamp_seconds{job="quorate", instance="good", resource="ca", port="client"}', values: 9000000+0x60 }
      - { series: 'kv_limit_expiry_timestamp_seconds{job="quorate", instance="bad", resource="ca", port="client"}', values: 500000+0x60 }
      - { series: 'kv_limit_near{job="quorate", instance="bad", resource="ca", port="client", remedy="renew it"}', values: 1+0x60 }
      - { series: 'kv_quota_full_prefixes{job="quorate", instance="good"}', values: 0+0x60 }
      - { series: 'kv_quota_full_prefixes{job="quorate", instance="bad"}', values: 1+0x60 }
      - { series: 'kv_alarm_nospace{job="quorate", instance="good"}', values: 0+0x60 }
      - { series: 'kv_alarm_nospace{job="quorate", instance="bad"}', values: 1+0x60 }
      - { series: 'kv_state_corrupt{job="quorate", instance="good"}', values: 0+0x60 }
      - { series: 'kv_state_corrupt{job="quorate", instance="bad"}', values: 1+0x60 }
      - { series: 'kv_tls_files_invalid{job="quorate", instance="good", port="client"}', values: 0+0x60 }
      - { series: 'kv_tls_files_invalid{job="quorate", instance="bad", port="client"}', values: 1+0x60 }
      - { series: 'kv_rejoin_timestamp_seconds{job="quorate", instance="good"}', values: -83000+0x60 }
      - { series: 'kv_rejoin_timestamp_seconds{job="quorate", instance="bad"}', values: -82000+0x60 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - { labels: '{alertname="QuorateNodeDown", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateNoLeader", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuoratePeerUnreachable", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateFrequentElections", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuoratePeerLagging", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateSlowDisk", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateSlowNetwork", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateSlowRequests", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateFailingCalls", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateDiskFull", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateDiskFillingUp", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateLimitNear", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuoratePrefixFull", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateNoSpaceAlarm", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateNodeRejoined", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateStateCorrupt", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateExpiryNear", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateTlsFilesInvalid", instance="bad"}', value: 1 }

  # Routes and silences rely on these names. Each fires once.
  - interval: 1m
    input_series:
      - { series: 'kv_limit_used{instance="bad", resource="quota"}', values: 95x15 }
      - { series: 'kv_limit_max{instance="bad", resource="quota"}', values: 100x15 }
      - { series: 'kv_limit_near{instance="bad", resource="quota", remedy="act"}', values: 1x15 }
      - { series: 'kv_limit_used{instance="bad", resource="connections"}', values: 95x15 }
      - { series: 'kv_limit_max{instance="bad", resource="connections"}', values: 100x15 }
      - { series: 'kv_limit_near{instance="bad", resource="connections", remedy="act"}', values: 1x15 }
      - { series: 'kv_limit_expiry_timestamp_seconds{instance="bad", resource="certificate"}', values: 500000x15 }
      - { series: 'kv_limit_near{instance="bad", resource="certificate", remedy="act"}', values: 1x15 }
      - { series: 'kv_limit_expiry_timestamp_seconds{instance="bad", resource="user_certificate"}', values: 500000x15 }
      - { series: 'kv_limit_near{instance="bad", resource="user_certificate", remedy="act"}', values: 1x15 }
      - { series: 'kv_limit_expiry_timestamp_seconds{instance="bad", resource="cluster_ca"}', values: 500000x15 }
      - { series: 'kv_limit_near{instance="bad", resource="cluster_ca", remedy="act"}', values: 1x15 }
    promql_expr_test:
      - expr: count by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[15m]))
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateQuotaNearlyReached", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateConnectionsNearLimit", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateCertificateExpiring", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateUserCertificateExpiring", instance="bad"}', value: 1 }
          - { labels: '{alertname="QuorateAuthorityExpiring", instance="bad"}', value: 1 }
    alert_rule_test:
      - alertname: QuorateQuotaNearlyReached
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, instance: bad, resource: quota, remedy: act }
            exp_annotations: { summary: bad uses 95% of its quota., description: "Remedy: act." }

  # Usage that peaks before each compaction, and a single peak.
  - interval: 1m
    input_series:
      - { series: 'kv_limit_used{instance="peaks", resource="quota"}', values: 79+5x4 79+5x4 79+5x4 }
      - { series: 'kv_limit_max{instance="peaks", resource="quota"}', values: 100x15 }
      - { series: 'kv_limit_near{instance="peaks", resource="quota", remedy="act"}', values: _x3 1 1 stale _x2 1 1 stale _x2 1 1 stale }
      - { series: 'kv_limit_used{instance="peaks", resource="memory"}', values: 79+5x4 79+5x4 79+5x4 }
      - { series: 'kv_limit_max{instance="peaks", resource="memory"}', values: 100x15 }
      - { series: 'kv_limit_near{instance="peaks", resource="memory", remedy="act"}', values: _x3 1 1 stale _x2 1 1 stale _x2 1 1 stale }
      - { series: 'kv_limit_used{instance="once", resource="memory"}', values: 79+5x4 79x9 }
      - { series: 'kv_limit_max{instance="once", resource="memory"}', values: 100x15 }
      - { series: 'kv_limit_near{instance="once", resource="memory", remedy="act"}', values: _x3 1 1 stale }
    promql_expr_test:
      - expr: count by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[15m]))
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateQuotaNearlyReached", instance="peaks"}', value: 1 }
          - { labels: '{alertname="QuorateLimitNear", instance="peaks"}', value: 1 }

  # A foreign node that keeps running, one that restarts every five minutes, and a single contact.
  - interval: 1m
    input_series:
      - { series: 'kv_foreign_node{instance="running", peer="4", address="a"}', values: 1+0x15 }
      - { series: 'kv_foreign_node{instance="restarting", peer="0", address="a"}', values: 1 stale _x3 1 stale _x3 1 stale }
      - { series: 'kv_foreign_node{instance="once", peer="4", address="a"}', values: 1 1 stale }
    promql_expr_test:
      - expr: count by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[15m]))
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateForeignNode", instance="running"}', value: 1 }
          - { labels: '{alertname="QuorateForeignNode", instance="restarting"}', value: 1 }

  # Each job is a cluster.
  - interval: 1m
    input_series:
      # The archiver works, but cannot reach b any more, and has never reached c.
      - { series: 'kv_backup_stale{job="unreachable", instance="a"}', values: 0+0x60 }
      - { series: 'kv_backup_age_seconds{job="unreachable", instance="a"}', values: 2+0x60 }
      - { series: 'kv_backup_stale{job="unreachable", instance="b"}', values: 0+0x10 1+0x49 }
      - { series: 'kv_backup_age_seconds{job="unreachable", instance="b"}', values: 0+60x60 }
      - { series: 'kv_backup_stale{job="unreachable", instance="c"}', values: 1+0x60 }
      # No archiver has reported yet, and backup-max-age has not passed.
      - { series: 'kv_backup_stale{job="starting", instance="a"}', values: _x52 0+0x8 }
      # The archiver has stopped. The restart of b must not resolve the alert.
      - { series: 'kv_backup_stale{job="stopped", instance="a"}', values: 0+0x10 1+0x49 }
      - { series: 'kv_backup_age_seconds{job="stopped", instance="a"}', values: 0+60x60 }
      - { series: 'kv_backup_stale{job="stopped", instance="b"}', values: 0+0x10 1+0x45 0+0x3 }
      - { series: 'kv_backup_age_seconds{job="stopped", instance="b"}', values: 0+60x56 stale }
      # The archiver has never completed a full backup.
      - { series: 'kv_backup_stale{job="never", instance="a"}', values: 0+0x10 1+0x49 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - { labels: '{alertname="QuorateBackupStale", job="stopped"}', value: 1 }
          - { labels: '{alertname="QuorateBackupStale", job="never"}', value: 1 }

  # Each job is a standby.
  - interval: 1m
    input_series:
      - { series: 'kv_raft_has_leader{job="healthy", instance="a"}', values: 1+0x180 }
      - { series: 'kv_standby_phase{job="healthy", instance="a", phase="mirroring"}', values: 1+0x180 }
      - { series: 'kv_standby_lag_seconds{job="healthy", instance="a"}', values: 0.4+0x180 }
      - { series: 'kv_standby_comparison_differences{job="healthy", instance="a"}', values: 0+0x180 }
      - { series: 'kv_standby_comparison_age_seconds{job="healthy", instance="a"}', values: 0+60x180 }
      # Node b was cut off before the standby opened.
      - { series: 'kv_raft_has_leader{job="opened", instance="a"}', values: 1+0x180 }
      - { series: 'kv_standby_phase{job="opened", instance="a", phase="open"}', values: 1+0x180 }
      - { series: 'kv_raft_has_leader{job="opened", instance="b"}', values: 0+0x180 }
      - { series: 'kv_standby_phase{job="opened", instance="b", phase="switching"}', values: 1+0x180 }
      - { series: 'kv_standby_lag_seconds{job="opened", instance="b"}', values: 0+60x180 }
      - { series: 'kv_standby_problem{job="opened", instance="b", cause="denied"}', values: 1+0x180 }
      # The mirror has died without a report.
      - { series: 'kv_raft_has_leader{job="dead", instance="a"}', values: 1+0x180 }
      - { series: 'kv_standby_phase{job="dead", instance="a", phase="mirroring"}', values: 1+0x180 }
      - { series: 'kv_standby_lag_seconds{job="dead", instance="a"}', values: 0+60x180 }
      - { series: 'kv_standby_comparison_age_seconds{job="dead", instance="a"}', values: 86000+60x180 }
      # The mirror has failed before its first comparison.
      - { series: 'kv_raft_has_leader{job="failing", instance="a"}', values: 1+0x180 }
      - { series: 'kv_standby_phase{job="failing", instance="a", phase="mirroring"}', values: 1+0x180 }
      - { series: 'kv_standby_problem{job="failing", instance="a", cause="denied"}', values: 1+0x180 }
      # One of two nodes has a listener without TLS.
      - { series: 'kv_standby_more_open{job="exposed", instance="a"}', values: 1+0x180 }
      - { series: 'kv_standby_more_open{job="exposed", instance="b"}', values: 0+0x180 }
      # A switch was interrupted after a failed comparison.
      - { series: 'kv_raft_has_leader{job="stuck", instance="a"}', values: 1+0x180 }
      - { series: 'kv_standby_phase{job="stuck", instance="a", phase="switching"}', values: 1+0x180 }
      - { series: 'kv_standby_comparison_differences{job="stuck", instance="a"}', values: 2+0x180 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples:
          - { labels: '{alertname="QuorateNoLeader", job="opened"}', value: 1 }
          - { labels: '{alertname="QuorateStandbyLagging", job="dead"}', value: 1 }
          - { labels: '{alertname="QuorateStandbyNotCompared", job="dead"}', value: 1 }
          - { labels: '{alertname="QuorateMirrorFailing", job="failing"}', value: 1 }
          - { labels: '{alertname="QuorateStandbyNotCompared", job="failing"}', value: 1 }
          - { labels: '{alertname="QuorateStandbyMoreOpen", job="exposed"}', value: 1 }
          - { labels: '{alertname="QuorateStandbyDiffers", job="stuck"}', value: 1 }
          - { labels: '{alertname="QuorateSwitchUnfinished", job="stuck"}', value: 1 }

  # Only a lasting difference within one cluster counts, and only for the node without the option.
  - interval: 1m
    input_series:
      - { series: 'kv_safety_option{job="mixed", instance="a", option="auto-rejoin=false"}', values: 1x90 }
      - { series: 'kv_safety_option{job="mixed", instance="b", option="auto-rejoin=false"}', values: 0x90 }
      - { series: 'kv_safety_option{job="mixed", instance="a", option="core-dumps=false"}', values: 0x90 }
      - { series: 'kv_safety_option{job="mixed", instance="b", option="core-dumps=false"}', values: 0x90 }
      - { series: 'kv_safety_option{job="alone", instance="a", option="auto-rejoin=false"}', values: 0x90 }
      - { series: 'kv_safety_option{job="rolling", instance="a", option="core-dumps=false"}', values: 1x90 }
      - { series: 'kv_safety_option{job="rolling", instance="b", option="core-dumps=false"}', values: 0x50 1x39 }
    promql_expr_test:
      - expr: count by (alertname, job, instance, option) (count_over_time(ALERTS{alertstate="firing"}[90m]))
        eval_time: 90m
        exp_samples:
          - labels: '{alertname="QuorateSafetyOptionsDiffer", job="mixed", instance="b", option="auto-rejoin=false"}'
            value: 1

  # A busy disk that is slow for two minutes in every four, and one that was slow only once.
  - interval: 2m
    input_series:
      - { series: 'kv_log_sync_seconds_bucket{instance="often", le="0.008"}', values: 0+30000x10 }
      - { series: 'kv_log_sync_seconds_bucket{instance="often", le="0.512"}', values: 0+30150x10 }
      - { series: 'kv_log_sync_seconds_bucket{instance="often", le="+Inf"}', values: 0+30150x10 }
      - { series: 'kv_recent_log_sync_sustained_seconds{instance="often"}', values: 0 0.512 0 0.512 0 0.512 0 0.512 0 0.512 0 }
      - { series: 'kv_recent_log_sync_sustained_seconds{instance="once"}', values: 0 0.512 0.512 0x7 }
    promql_expr_test:
      - expr: count by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[20m]))
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateSlowDisk", instance="often"}', value: 1 }
