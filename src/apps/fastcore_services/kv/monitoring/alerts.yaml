# Prometheus alerting rules for the key-value store. The summary states the problem, and the description the remedy.
# Test them with `promtool test rules alerts_test.yaml`. Every node reports the cluster-wide metrics, so alerts on those
# are aggregated by job.
groups:
  - name: fastcore-kv
    rules:
      - alert: KvDown
        # Fires for each target that was a node within the last day and fails its scrape, and if no node is scraped.
        expr: (up == 0 and on (job, instance) last_over_time(fastcore_kv_clients[1d])) or absent(fastcore_kv_clients)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ with $labels.instance }}Key-value node {{ . }} is down{{ else }}No key-value node is up{{ end }}"
          description: Check that the process is running, and that Prometheus can reach its control address with the token.

      - alert: KvGroupsWithoutLeader
        expr: max by (job) (fastcore_kv_groups_without_leader) > 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} groups have no leader, so their keys are unavailable"
          description: A majority of their replicas is down. Start those nodes again; `fastcore kv status` on any running node lists them.

      - alert: KvReadOnly
        expr: max by (instance) (fastcore_kv_read_only) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is read-only after a disk failure"
          description: The server log has the error. Fix the disk and restart the node; acknowledged writes are intact. In a cluster, other nodes have taken over, and the node can be replaced.

      - alert: KvDiskFull
        expr: max by (instance) (fastcore_kv_disk_full) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has no disk space for its write-ahead log"
          description: Most writes are refused. Free disk space; writes then resume without a restart. Deleting keys does not free a full disk.

      - alert: KvClockJumped
        expr: sum by (instance) (increase(fastcore_kv_clock_jumps_total[15m])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "The clock of {{ $labels.instance }} jumped"
          description: Keys from before the jump may expire early or late. Check the system clock; the log gives the size and direction of the jump.

      - alert: KvConnectionsRejected
        expr: sum by (instance) (rate(fastcore_kv_refused_connections_total[5m])) > 0.1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} rejects {{ $value | humanize }} connections per second"
          description: The node has reached limits.clients. Raise it, or set timeouts.idle to disconnect idle clients, which the Clients page shows.

      - alert: KvMemoryHigh
        expr: max by (instance) (fastcore_kv_key_bytes) / (max by (instance) (fastcore_kv_key_bytes_max) > 0) > 0.9 unless on (instance) fastcore_kv_eviction_possible == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: keys take {{ $value | humanizePercentage }} of limits.memory"
          description: Writes are rejected at 100 %. Raise the limit, delete keys, set TTLs or choose an eviction policy. In a cluster, add a node.

      - alert: KvNotInCluster
        expr: min by (instance) (fastcore_kv_cluster_joined) == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is not a working cluster member"
          description: Its /diagnostics gives the reason and what to do. It may be waiting for the bootstrap or for its peers, have been removed, or have the data directory of another cluster.

      - alert: KvForeignNode
        expr: max by (job) (fastcore_kv_foreign_nodes) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: A node of another cluster is being refused
          description: "`fastcore kv status` names it. Stop the node that has the wrong data directory, move that directory away, and start the node again."

      - alert: KvClockSkew
        expr: max by (instance) (fastcore_kv_clock_skew_seconds) > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          description: Expiry and leaderless keys depend on it. Correct the clock, for example with NTP; no restart is needed.

      - alert: KvDegraded
        expr: max by (job) (fastcore_kv_degraded_groups) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} groups have a replica that is down, lagging or missing"
          description: Another failure may make them unavailable. Start the node again. If it cannot return, run `fastcore kv remove`, and add a node if there would be fewer nodes than replicas.

      - alert: KvRebalancingStuck
        expr: min by (job) (min_over_time(fastcore_kv_pending_moves[1h])) > 0 and max by (job) (changes(fastcore_kv_pending_moves[1h])) == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} replica moves have made no progress for an hour"
          description: The target nodes may be down or out of space. The Groups page shows the state of each move.

      - alert: KvReplicasDiverged
        expr: max by (job) (fastcore_kv_diverged_groups) > 0
        labels: {severity: page}
        annotations:
          summary: "Replicas of {{ $value }} groups hold different data"
          description: "`fastcore kv status` names the node that differs. Stop it, run `fastcore kv repair --replace`, and start it again."

      - alert: KvReplicationLag
        expr: min by (instance) (min_over_time(fastcore_kv_lag_entries[10m])) > 10000
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} lags by {{ $value | humanize }} log entries"
          description: The node cannot take over as a leader until it catches up. Check its CPU, its disk (log_sync_seconds) and the network between the nodes.

      - alert: KvSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(fastcore_kv_log_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has a p99 fsync latency of {{ $value | humanizeDuration }}"
          description: Writes wait for fsync. Check for other processes that use the disk. In a cluster, a node whose fsyncs exceed timeouts.stall temporarily stops leading groups.

      - alert: KvSnapshotFailed
        expr: max by (instance) (fastcore_kv_snapshot_failed) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot write a snapshot, so its write-ahead log keeps growing"
          description: See the server log for the cause; usually the disk has no space for a second snapshot.

      - alert: KvLogLinesDropped
        expr: increase(fastcore_log_lines_dropped_total[10m]) > 0 and on (instance) fastcore_kv_clients
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines"
          description: Its output is stalled, closed or too slow. Check the log collector, or the disk that holds the log file.
