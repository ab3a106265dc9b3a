# For "promtool test rules": a cluster that is just healthy for 10 minutes, and then is not.
rule_files: [../../docs/monitoring/alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="raft", instance="a"}', values: 1x30}
      - {series: 'up{job="raft", instance="b"}', values: 1x10 0x20}
      - {series: 'raft_state{job="raft", instance="a", state="leader"}', values: 1x10 0x20}
      - {series: 'raft_tolerated_failures{job="raft", instance="a"}', values: 1x10 0x20}
      - {series: 'raft_peer_lag_entries{job="raft", instance="a", peer="b"}', values: 10000x10 10001x20}
      - {series: 'raft_elections_won_total{job="raft", instance="a", cause="leader gone"}', values: 1x10 2+1x20}
      - {series: 'raft_link_faults_total{job="raft", instance="a", peer="b", kind="entries"}', values: 0x24 1x5}
      - {series: 'raft_link_faults_total{job="raft", instance="b", peer="a", kind="connections"}', values: 0x24 1x5}
      - {series: 'raft_link_faults_total{job="raft", instance="b", peer="c", kind="connections"}', values: 0x24 1x5}
      - {series: 'raft_link_faults_total{job="raft", instance="b", peer="c", kind="stalls"}', values: 0x24 1x5}
      - {series: 'raft_busy_seconds{job="raft", instance="a"}', values: 9x10 10x20}
      - {series: 'raft_disk_full{job="raft", instance="a"}', values: 0x10 1x20}
      - {series: 'raft_idempotency_bytes{job="raft-large", instance="a"}', values: 80x10 81x20}
      - {series: 'raft_idempotency_limit_bytes{job="raft-large", instance="a"}', values: 100x30}
      - {series: 'raft_idempotency_keys{job="raft-large", instance="a"}', values: 1x30}
      - {series: 'raft_idempotency_keys_limit{job="raft-large", instance="a"}', values: 100x30}
      - {series: 'raft_task_failing{job="raft", instance="a", task="on_leader"}', values: _x11 1x20}
      - {series: 'raft_disk_hangs{job="raft", instance="a"}', values: 0x10 1x20}
      - {series: 'raft_snapshot_failed{job="raft", instance="a"}', values: 0x10 1x20}
      - {series: 'raft_snapshot_transfer_failed{job="raft", instance="a", peer="b"}', values: 0x10 1x20}
      - {series: 'raft_write_seconds_bucket{job="raft", instance="a", le="0.1"}', values: 0+99x10 990+98x20}
      - {series: 'raft_write_seconds_bucket{job="raft", instance="a", le="0.25"}', values: 0+100x30}
      - {series: 'raft_write_seconds_bucket{job="raft", instance="a", le="+Inf"}', values: 0+100x30}
      - {series: 'tls_certificate_expiry_timestamp_seconds{job="raft", instance="a"}', values: 1210200x30}  # 14 days, 10 min
      - {series: 'tls_certificate_start_timestamp_seconds{job="raft", instance="a"}', values: -30000000x30}
      - {series: 'tls_certificate_expiry_timestamp_seconds{job="raft", instance="short"}', values: 86400x30}  # A day.
      - {series: 'tls_certificate_start_timestamp_seconds{job="raft", instance="short"}', values: 0x30}
      - {series: 'tls_ca_expiry_timestamp_seconds{job="raft", instance="a", ca="root"}', values: 1210200x30}
      - {series: 'tls_ca_start_timestamp_seconds{job="raft", instance="a", ca="root"}', values: -30000000x30}
      - {series: 'grpc_calls_total{job="raft", instance="a", code="RESOURCE_EXHAUSTED"}', values: 0+5x10 50+7x20}
      - {series: 'tls_failed_handshakes_total{job="raft", instance="a"}', values: 0+5x10 50+7x20}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 10m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RaftNoLeader"}', value: 1}
          - {labels: '{alertname="RaftQuorumAtRisk"}', value: 1}
          - {labels: '{alertname="RaftNodeDown"}', value: 1}
          - {labels: '{alertname="RaftFollowerLags"}', value: 1}
          - {labels: '{alertname="RaftLeaderChangesOften"}', value: 1}
          - {labels: '{alertname="RaftEntriesDoNotArrive"}', value: 1}
          - {labels: '{alertname="RaftLeaderUnreachable"}', value: 1}
          - {labels: '{alertname="RaftLeaderStalls"}', value: 1}
          - {labels: '{alertname="RaftNodeStuck"}', value: 1}
          - {labels: '{alertname="RaftDiskFull"}', value: 1}
          - {labels: '{alertname="RaftIdempotencyKeysNearLimit"}', value: 1}
          - {labels: '{alertname="RaftTaskFails"}', value: 1}
          - {labels: '{alertname="RaftDiskHangs"}', value: 1}
          - {labels: '{alertname="RaftDiskSlow"}', value: 1}
          - {labels: '{alertname="RaftSnapshotsFail"}', value: 1}
          - {labels: '{alertname="RaftSnapshotTransfersFail"}', value: 1}
          - {labels: '{alertname="RaftCertificateExpires"}', value: 1}
          - {labels: '{alertname="RaftCaExpires"}', value: 1}
          - {labels: '{alertname="RaftCallsRefused"}', value: 1}
          - {labels: '{alertname="RaftHandshakesFail"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'raft_state_rewritten{job="raft", instance="a"}', values: 0 1 0}
    alert_rule_test:
      - alertname: RaftDataRewritten
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: raft, instance: a, severity: critical}
            exp_annotations:
              summary: a of raft has data that may differ from what clients were told
              next_step: Run "raftadmin HOST:PORT status" to see the fields and commands. Then undo the change, or accept it.
              runbook: runbooks.md#rewritten-data
      - alertname: RaftDataRewritten
        eval_time: 2m

  # The streams of "a" stay above 80 % from minute 5 on, and those of "b" just below. The calls have a short burst.
  - interval: 1m
    input_series:
      - {series: 'grpc_in_flight{job="raft", instance="a", service="Shop", kind="streams"}', values: 0x4 56x5}
      - {series: 'grpc_in_flight_limit{job="raft", instance="a", service="Shop", kind="streams"}', values: 64x10}
      - {series: 'grpc_in_flight{job="raft", instance="b", service="Shop", kind="streams"}', values: 51x10}
      - {series: 'grpc_in_flight_limit{job="raft", instance="b", service="Shop", kind="streams"}', values: 64x10}
      - {series: 'grpc_in_flight{job="raft", instance="a", service="Shop", kind="calls"}', values: 0x5 512 512 0x2}
      - {series: 'grpc_in_flight_limit{job="raft", instance="a", service="Shop", kind="calls"}', values: 512x10}
    alert_rule_test:
      - alertname: RaftServiceNearLimit
        eval_time: 6m
      - alertname: RaftServiceNearLimit
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: raft, instance: a, service: Shop, kind: streams, severity: warning}
            exp_annotations:
              summary: Shop on a has reached 87.5% of its limit on streams
              next_step: Look for slow calls, or for clients that leave streams open. If the load is expected, raise streams= in add_service.
              runbook: runbooks.md#service-near-its-limit

  # "a" is repaired between two scrapes, "b" keeps differing, and "c" differs during a rollout.
  - interval: 1m
    input_series:
      - series: 'raft_state_difference_age_seconds{job="raft", member="a", fields="stock", entries="5 to 9", commands="add, sell", rollout="false"}'
        values: _x10 30+60x20
      - {series: 'raft_state_difference_age_seconds{job="raft", member="b", entries="7 to 7", commands="loop", rollout="false"}', values: _x20 0x10}
      - {series: 'raft_state_difference_age_seconds{job="raft", member="c", fields="stock", entries="5 to 9", rollout="true"}', values: 0x30}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 9m
    alert_rule_test:
      - alertname: RaftStateDiffers
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: raft, member: a, fields: stock, entries: 5 to 9, commands: "add, sell", rollout: "false", severity: warning}
            exp_annotations:
              summary: "a of raft diverged in entries 5 to 9 (fields: stock; commands: add, sell)"
              next_step: &next_step Run "raftadmin HOST:PORT status" to see whether it is repaired, or what to do. Then make the commands deterministic.
              runbook: runbooks.md#diverged-node
      - alertname: RaftStateDiffers
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: raft, member: b, entries: 7 to 7, commands: loop, rollout: "false", severity: warning}
            exp_annotations:
              summary: "b of raft diverged in entries 7 to 7 (fields: unknown; commands: loop)"
              next_step: *next_step
              runbook: runbooks.md#diverged-node

  # A revision has failed on "a", which leads from minute 11. On the previous leader, a different task fails.
  - interval: 1m
    input_series:
      - {series: 'raft_task_failing{job="raft", instance="a", task="revision r2"}', values: 1x20}
      - {series: 'raft_task_failing{job="raft", instance="b", task="on_leader"}', values: 1x20}
      - {series: 'raft_state{job="raft", instance="a", state="leader"}', values: 0x10 1x10}
      - {series: 'raft_state{job="raft", instance="b", state="leader"}', values: 1x10 0x10}
    promql_expr_test:
      - expr: &stops_service count by (severity) (ALERTS{alertname="RaftRevisionStopsService", alertstate="firing"})
        eval_time: 11m
      - expr: *stops_service
        eval_time: 12m
        exp_samples:
          - {labels: '{severity="critical"}', value: 1}

  # The clock of "a" is fast, and that of "b" is slow. "c" only answers late, and stalls often.
  - interval: 1m
    input_series:
      - {series: 'raft_clock_timestamp_seconds{job="raft", instance="a"}', values: 10+60x20}
      - {series: 'raft_clock_timestamp_seconds{job="raft", instance="b"}', values: -10+60x20}
      - {series: 'raft_clock_timestamp_seconds{job="raft", instance="c"}', values: 8+60x20}
      - {series: 'scrape_duration_seconds{job="raft", instance="a"}', values: 0x20}
      - {series: 'scrape_duration_seconds{job="raft", instance="b"}', values: 0x20}
      - {series: 'scrape_duration_seconds{job="raft", instance="c"}', values: 8x20}
      - {series: 'raft_log_time_ahead_seconds{job="raft", instance="b"}', values: 20x20}
      - {series: 'event_loop_stalls_total{job="raft", instance="b", cause="no CPU"}', values: 0x10 2x10}
      - {series: 'event_loop_stalls_total{job="raft", instance="c", cause="no CPU"}', values: 0+1x20}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m30s
        exp_samples:
          - {labels: '{alertname="RaftClockWrong", instance="a"}', value: 1}
          - {labels: '{alertname="RaftClockWrong", instance="b"}', value: 1}
          - {labels: '{alertname="RaftLogTimeAhead"}', value: 1}
          - {labels: '{alertname="RaftNodeStallsOften", instance="c"}', value: 1}

  # In "nightly", the nodes take turns, and "a" restarts after its backup. The backups of "stopped" end after the first
  # hour, and its node restarts later. "never" has none at all, and neither has "new", which starts in hour 30.
  - interval: 1h
    input_series:
      - {series: 'raft_backup_timestamp_seconds{job="nightly", instance="a"}', values: 0 3600 0x50}
      - {series: 'raft_backup_timestamp_seconds{job="nightly", instance="b"}', values: 0x24 90000x27}
      - {series: 'raft_backup_timestamp_seconds{job="stopped", instance="a"}', values: 0 3600x30 0x20}
      - {series: 'raft_backup_timestamp_seconds{job="never", instance="a"}', values: 0x52}
      - {series: 'raft_backup_timestamp_seconds{job="new", instance="a"}', values: _x30 0x22}
    promql_expr_test:
      - expr: &missing_backups count by (job) (ALERTS{alertname="RaftBackupMissing", alertstate="firing"})
        eval_time: 25h
      - expr: *missing_backups
        eval_time: 26h30m
        exp_samples:
          - {labels: '{job="never"}', value: 1}
      - expr: *missing_backups
        eval_time: 28h
        exp_samples: &both
          - {labels: '{job="never"}', value: 1}
          - {labels: '{job="stopped"}', value: 1}
      - expr: *missing_backups
        eval_time: 50h
        exp_samples: *both

  # From minute 10 on, 60 % of Place fail, half of Stock, all of the rarely called Audit, and all of a built-in method.
  # Cancel is idle, except for a failover in which all of its calls fail.
  - interval: 15s
    input_series:
      - {series: 'grpc_calls_total{job="raft", instance="a", method="/Shop/Place", code="OK"}', values: 0+10x40 404+4x60}
      - {series: 'grpc_calls_total{job="raft", instance="a", method="/Shop/Place", code="UNKNOWN"}', values: 0x40 3+3x60}
      - {series: 'grpc_calls_total{job="raft", instance="b", method="/Shop/Place", code="INTERNAL"}', values: 0x40 3+3x60}
      - {series: 'grpc_calls_total{job="raft", instance="a", method="/Shop/Stock", code="OK"}', values: 0+8x100}
      - {series: 'grpc_calls_total{job="raft", instance="a", method="/Shop/Stock", code="UNKNOWN"}', values: 0x40 8+8x60}
      - {series: 'grpc_calls_total{job="raft", instance="a", method="/Shop/Audit", code="UNKNOWN"}', values: 0x40 0.45+0.45x60}
      - {series: 'grpc_calls_total{job="raft", instance="a", method="/RaftAdmin/Await", code="UNKNOWN"}', values: 0x40 9+9x60}
      - {series: 'grpc_calls_total{job="raft", instance="a", method="/Shop/Cancel", code="UNKNOWN"}', values: 0x40 500 900 1000x58}
      - {series: 'tls_failed_handshakes_total{job="raft", instance="a"}', values: 0+2x100}
    promql_expr_test:
      - expr: count by (method) (count_over_time(ALERTS{alertname="RaftMethodFails", alertstate="firing"}[25m]))
        eval_time: 25m
        exp_samples: [{labels: '{method="/Shop/Place"}', value: 1}]
    alert_rule_test:
      - alertname: RaftMethodFails
        eval_time: 15m
      - alertname: RaftMethodFails
        eval_time: 19m
        exp_alerts:
          - exp_labels: {job: raft, method: /Shop/Place, severity: critical}
            exp_annotations:
              summary: In raft, 60% of the calls of /Shop/Place fail with UNKNOWN or INTERNAL
              next_step: Find the method's traceback in the log of the leader. If the errors have started with a deploy, roll it back.
              runbook: runbooks.md#failing-method
      - alertname: RaftHandshakesFail
        eval_time: 19m
        exp_alerts:
          - exp_labels: {job: raft, instance: a, severity: warning}
            exp_annotations:
              summary: 0.13 TLS handshakes per second are failing on a
              next_step: The node's log names the clients and the reasons. Check the certificates of those clients.
              runbook: runbooks.md#bad-certificate
