# Alert rules for Prometheus, for all jobs whose name begins with "raft"; each job is a cluster.
groups:
  - name: raft
    rules:
      - alert: RaftNoLeader
        expr: count by (job) (up{job=~"raft.*"}) unless on (job) (raft_state{state="leader"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader: all writes fail"
          next_step: Start the nodes that are down. If a majority of the voters runs, check the network between them.
          runbook: runbooks.md#lost-quorum

      - alert: RaftQuorumAtRisk
        expr: max by (job) (raft_tolerated_failures) < 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} stops if one more voter fails"
          next_step: Run "raftadmin HOST:PORT status". Restart or replace the failed voters; if there are none, add voters.
          runbook: runbooks.md#lost-machine

      - alert: RaftNodeDown
        expr: up{job=~"raft.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is down"
          next_step: Read the end of its log, and restart it. If its disk is lost, replace the node.
          runbook: runbooks.md#lost-machine

      - alert: RaftFollowerLags
        expr: max by (job, peer) (raft_peer_lag_entries) > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} of {{ $labels.job }} lacks {{ $value }} entries"
          next_step: Check its disk, its CPU, and its network to the leader.

      - alert: RaftLeaderChangesOften
        expr: sum by (job) (increase(raft_elections_won_total{cause!="leadership transfer"}[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has changed its leader {{ $value | humanize }} times in 15 minutes"
          next_step: Look for an overloaded machine, a slow disk or a bad network. On slow networks, raise --election_timeout.

      - alert: RaftDiskFull
        expr: raft_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, so it refuses writes"
          next_step: Free space, or enlarge the disk. In the node's directory, delete only damaged-* and old backups in diverged/. The node resumes by itself.
          runbook: runbooks.md#full-disk

      - alert: RaftIdempotencyKeysNearLimit
        expr: max by (job) (raft_idempotency_keys / raft_idempotency_keys_limit) > 0.8
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} keeps {{ $value | humanizePercentage }} of the idempotency keys that it has room for"
          next_step: Use keys only for commands that need them. At the limit, calls with new keys fail until older keys expire.

      - alert: RaftDiskHangs
        expr: raft_disk_hangs == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs, so it stores nothing"
          next_step: Check the disk and the kernel's log. If the disk does not recover, replace the node.
          runbook: runbooks.md#hung-disk

      - alert: RaftDiskSlow
        expr: histogram_quantile(0.99, rate(raft_write_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the writes of {{ $labels.instance }} take longer than {{ $value | humanizeDuration }}"
          next_step: Look for other programs that use the disk, or move the data to a faster one.

      - alert: RaftSnapshotsFail
        expr: raft_snapshot_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot take snapshots, so its log grows"
          next_step: Run "raftadmin HOST:PORT status" for the reason, and remove it. The node tries again by itself.

      - alert: RaftSnapshotTransfersFail
        expr: max by (job, peer) (raft_snapshot_transfer_failed) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} of {{ $labels.job }} cannot receive the snapshot that it needs"
          next_step: Run "raftadmin HOST:PORT status" for the reason, and remove it. The leader tries again by itself.

      - alert: RaftStateDiffers
        # While the node differs, and for 15 minutes after the difference was found: a repair can be faster than a scrape.
        expr: raft_state_difference_age_seconds{rollout="false"} < 900
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} of {{ $labels.job }} diverged in entries {{ $labels.entries }} (fields: {{ or $labels.fields `unknown` }}; commands: {{ or $labels.commands `none` }})"
          next_step: Run "raftadmin HOST:PORT status" to see whether it is repaired. Then make these commands deterministic.
          runbook: runbooks.md#diverged-node

      - alert: RaftCertificateExpires
        # Within two weeks, and within the last sixth of its lifetime.
        expr: |
          tls_certificate_expiry_timestamp_seconds - time()
          < clamp_max((tls_certificate_expiry_timestamp_seconds - tls_certificate_start_timestamp_seconds) / 6, 14 * 86400)
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          next_step: Replace its files. The node uses the new ones without a restart; if not, its log says why.
          runbook: runbooks.md#expired-certificate

      - alert: RaftCallsRefused
        expr: sum by (job, instance, code) (rate(grpc_calls_total{code=~"PERMISSION_DENIED|RESOURCE_EXHAUSTED"}[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} calls a second with {{ $labels.code }}"
          next_step: "PERMISSION_DENIED: the log of the node names the clients. RESOURCE_EXHAUSTED: reduce the load."

      - alert: RaftHandshakesFail
        expr: rate(tls_failed_handshakes_total[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} clients a second fail to connect to {{ $labels.instance }} with TLS"
          next_step: The log of the node names the clients and the reasons. Check their certificates.
          runbook: runbooks.md#expired-certificate
