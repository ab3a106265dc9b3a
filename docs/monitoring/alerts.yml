# Alert rules for Prometheus, for all jobs whose name starts with "raft". Each job is one cluster.
# Each "runbook" names a section of the manual's runbooks.md, which pip installs in share/pyraft-lite/docs/.
groups:
  - name: raft
    rules:
      - alert: RaftNoLeader
        expr: count by (job) (up{job=~"raft.*"}) unless on (job) (raft_state{state="leader"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader: all writes fail"
          next_step: Start the nodes that are down. If a majority of the voters is running, check the network between them.
          runbook: runbooks.md#lost-quorum

      - alert: RaftQuorumAtRisk
        expr: max by (job) (raft_tolerated_failures) < 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} will lose its quorum if one more voter fails"
          next_step: Run "raftadmin HOST:PORT status", which names the cause, such as a failed voter, a blocked link or a full disk. If there is none, add voters.
          runbook: runbooks.md#lost-machine

      - alert: RaftNodeDown
        expr: up{job=~"raft.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is down"
          next_step: Check the last lines of the node's log, and restart the node. If its disk is lost, replace the node.
          runbook: runbooks.md#lost-machine

      - alert: RaftFollowerLags
        expr: max by (job, peer) (raft_peer_lag_entries) > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} of {{ $labels.job }} is {{ $value }} entries behind the leader"
          next_step: Check the follower's disk and CPU, and the network between it and the leader.
          runbook: runbooks.md#lagging-follower

      - alert: RaftEntriesDoNotArrive
        expr: increase(raft_link_faults_total{kind="entries"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Heartbeats from {{ $labels.instance }} of {{ $labels.job }} reach {{ $labels.peer }}, but entries do not"
          next_step: Check the path MTU and the firewalls between the two nodes.
          runbook: runbooks.md#blocked-link

      - alert: RaftLeaderUnreachable
        expr: >-
          increase(raft_link_faults_total{kind="connections"}[10m]) > 0
          unless ignoring (kind) increase(raft_link_faults_total{kind="stalls"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} receives heartbeats from {{ $labels.peer }}, but cannot connect to it"
          next_step: Check that node's address, and the firewall in front of its port.
          runbook: runbooks.md#blocked-link

      - alert: RaftLeaderStalls
        expr: increase(raft_link_faults_total{kind="stalls"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} of {{ $labels.job }} sends heartbeats, but does not answer {{ $labels.instance }}"
          next_step: Search that node's log for "the event loop stalled", which names the likely cause.
          runbook: runbooks.md#stalls

      - alert: RaftLeaderChangesOften
        expr: sum by (job) (increase(raft_elections_won_total{cause!="leadership transfer"}[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has changed leaders {{ $value | humanize }} times in 15 minutes"
          next_step: Look for an overloaded machine, a slow disk or an unreliable network. On slow networks, raise --heartbeat_timeout and --election_timeout.
          runbook: runbooks.md#frequent-elections

      - alert: RaftNodeStallsOften
        expr: sum by (job, instance) (increase(event_loop_stalls_total{job=~"raft.*"}[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} has stalled {{ $value | printf \"%.0f\" }} times in 15 minutes"
          next_step: Search the node's log for "the event loop stalled", which names the likely cause.
          runbook: runbooks.md#stalls

      - alert: RaftClockWrong
        # The node reads its clock at some moment of the scrape, so a slow scrape does not count.
        expr: |
          abs(raft_clock_timestamp_seconds - timestamp(raft_clock_timestamp_seconds))
          - on (job, instance) group_left scrape_duration_seconds > 3
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.instance }} and Prometheus differ by {{ $value | humanizeDuration }}"
          next_step: Check NTP on both machines.
          runbook: runbooks.md#wrong-clock

      - alert: RaftLogTimeAhead
        expr: max by (job) (raft_log_time_ahead_seconds) > 3
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The log's time in {{ $labels.job }} is {{ $value | humanizeDuration }} ahead of the voters' clocks"
          next_step: Check the clocks of all nodes. Then wait for twice that time, or reset the log's time as in the runbook.
          runbook: runbooks.md#wrong-clock

      - alert: RaftNodeStuck
        expr: raft_busy_seconds >= 10
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has been running one call for {{ $value | humanizeDuration }}, and serves no others"
          next_step: Run "raftadmin HOST:PORT status" to find the method or the entry. The node's log has the stack trace.
          runbook: runbooks.md#stuck-node

      - alert: RaftTaskFails
        expr: max by (job, task) (raft_task_failing) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "In {{ $labels.job }}, {{ $labels.task }} keeps failing"
          next_step: The exception is in the log of the leader or, for a revision, of the node that the status names. Fix its cause, or roll back.
          runbook: runbooks.md#failing-task

      - alert: RaftRevisionStopsService
        expr: count by (job) (raft_task_failing{task=~"revision .*"} == 1 and on (job, instance) raft_state{state="leader"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "In {{ $labels.job }}, the leader's revision has failed, and no voter can take over: all calls fail"
          next_step: Restart a voter with the previous version, or with a corrected revision.
          runbook: runbooks.md#failed-revision

      - alert: RaftDiskFull
        expr: raft_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, so the node rejects writes"
          next_step: Free space, or enlarge the disk. Delete nothing in the node's directory, but you can move damaged-* and diverged/ to a different volume. The node resumes by itself.
          runbook: runbooks.md#full-disk

      - alert: RaftIdempotencyKeysNearLimit
        # Responses fill the memory before the keys reach their limit.
        expr: max by (job) (raft_idempotency_bytes / raft_idempotency_limit_bytes) > 0.8
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has reached {{ $value | humanizePercentage }} of its limit on idempotency keys"
          next_step: Use idempotency keys only for commands that need them. At the limit, the oldest responses are dropped, and finally calls with new keys fail until older keys expire.
          runbook: runbooks.md#too-many-idempotency-keys

      - alert: RaftDiskHangs
        expr: raft_disk_hangs == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is hung, so the node cannot store anything"
          next_step: Check the disk and the kernel log. If the disk does not recover, save what is readable, and replace the node.
          runbook: runbooks.md#hung-disk

      - alert: RaftDiskSlow
        expr: histogram_quantile(0.99, rate(raft_write_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1% of the disk writes on {{ $labels.instance }} take longer than {{ $value | humanizeDuration }}"
          next_step: Look for other programs that use the disk, or move the data to a faster disk.
          runbook: runbooks.md#slow-disk

      - alert: RaftSnapshotsFail
        expr: raft_snapshot_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot take snapshots, so its log keeps growing"
          next_step: Run "raftadmin HOST:PORT status" to find the cause, and fix it. The node retries automatically.
          runbook: runbooks.md#failing-snapshots

      - alert: RaftSnapshotTransfersFail
        expr: max by (job, peer) (raft_snapshot_transfer_failed) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} of {{ $labels.job }} cannot receive the snapshot that it needs"
          next_step: Run "raftadmin HOST:PORT status" to find the cause, and fix it. The leader retries automatically.
          runbook: runbooks.md#failing-snapshots

      - alert: RaftBackupMissing
        # Expects a backup every day. Any node may send it, and a restart resets the metric, so this searches all samples.
        # The last line gives a new cluster the same time for its first backup.
        expr: |
          time() - max by (job) (max_over_time(raft_backup_timestamp_seconds[26h])) > 26 * 3600
          and on (job) count_over_time(raft_backup_timestamp_seconds[1d] offset 26h)
        labels: {severity: warning}
        annotations:
          summary: "No node of {{ $labels.job }} has sent a complete backup for 26 hours"
          next_step: Run the backup job's command by hand to see its error. If there is no such job, schedule one.
          runbook: runbooks.md#missing-backup

      - alert: RaftStateDiffers
        # Fires while the node is diverged, and for 15 minutes after the divergence was found, since a repair can finish between two scrapes.
        expr: raft_state_difference_age_seconds{rollout="false"} < 900
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} of {{ $labels.job }} diverged in entries {{ $labels.entries }} (fields: {{ or $labels.fields `unknown` }}; commands: {{ or $labels.commands `none` }})"
          next_step: Run "raftadmin HOST:PORT status" to see whether it is repaired, or what to do. Then make the commands deterministic.
          runbook: runbooks.md#diverged-node

      - alert: RaftDataRewritten
        expr: raft_state_rewritten == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has data that may differ from what clients were told"
          next_step: Run "raftadmin HOST:PORT status" to see the fields and commands. Then undo the change, or accept it.
          runbook: runbooks.md#rewritten-data

      - alert: RaftCertificateExpires
        # Fires if the certificate expires within two weeks and is in the last sixth of its lifetime.
        expr: |
          tls_certificate_expiry_timestamp_seconds - time()
          < clamp_max((tls_certificate_expiry_timestamp_seconds - tls_certificate_start_timestamp_seconds) / 6, 14 * 86400)
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          next_step: Replace the certificate and its key. The node loads them without a restart, or logs why it cannot.
          runbook: runbooks.md#bad-certificate

      - alert: RaftCaExpires
        expr: |
          tls_ca_expiry_timestamp_seconds - time()
          < clamp_max((tls_ca_expiry_timestamp_seconds - tls_ca_start_timestamp_seconds) / 6, 14 * 86400)
        labels: {severity: warning}
        annotations:
          summary: "The CA {{ $labels.ca }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          next_step: Renew or rotate that CA. Once it has expired, no client connects, and no node starts.
          runbook: runbooks.md#bad-certificate

      - alert: RaftServiceNearLimit
        expr: grpc_in_flight{job=~"raft.*"} / grpc_in_flight_limit > 0.8
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.service }} on {{ $labels.instance }} has reached {{ $value | humanizePercentage }} of its limit on {{ $labels.kind }}"
          next_step: Look for slow calls, or for clients that leave streams open. If the load is expected, raise {{ $labels.kind }}= in add_service.
          runbook: runbooks.md#service-near-its-limit

      - alert: RaftCallsRefused
        expr: sum by (job, instance, code) (rate(grpc_calls_total{code=~"PERMISSION_DENIED|RESOURCE_EXHAUSTED"}[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is rejecting {{ $value | printf \"%.1f\" }} calls per second with {{ $labels.code }}"
          next_step: "For PERMISSION_DENIED, the node's log names the rejected clients. For RESOURCE_EXHAUSTED, reduce the load, unless a disk is full."
          runbook: runbooks.md#rejected-calls

      - alert: RaftMethodFails
        # The share has a shorter window than "for", so that one burst of errors, as in a failover, cannot fire this.
        # The built-in services report ordinary rejections as UNKNOWN, like those of hashicorp/raft.
        expr: |
          sum by (job, method) (rate(grpc_calls_total{job=~"raft.*", code=~"UNKNOWN|INTERNAL", method!~"/Raft(Admin|Backup|Status|Transport)/.*"}[4m]))
          / sum by (job, method) (rate(grpc_calls_total[4m])) > 0.5
          and sum by (job, method) (increase(grpc_calls_total[5m])) >= 10
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "In {{ $labels.job }}, {{ $value | humanizePercentage }} of the calls of {{ $labels.method }} fail with UNKNOWN or INTERNAL"
          next_step: Find the method's traceback in the log of the leader. If the errors have started with a deploy, roll it back.
          runbook: runbooks.md#failing-method

      - alert: RaftHandshakesFail
        expr: rate(tls_failed_handshakes_total[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | printf \"%.2f\" }} TLS handshakes per second are failing on {{ $labels.instance }}"
          next_step: The node's log names the clients and the reasons. Check the certificates of those clients.
          runbook: runbooks.md#bad-certificate
