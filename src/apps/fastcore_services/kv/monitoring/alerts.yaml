# Prometheus alerting rules for the key-value store. Add this file to `rule_files`.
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
          runbook_url: docs/deployment/runbooks/kv.md#kvdown

      - alert: KvGroupsWithoutLeader
        expr: max by (job) (fastcore_kv_groups_without_leader) > 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} groups have no leader, so their keys are unavailable"
          runbook_url: docs/deployment/runbooks/kv.md#kvgroupswithoutleader

      - alert: KvFrequentLeaderChanges
        expr: max by (job) (increase(fastcore_kv_leader_changes_total[15m]) / (fastcore_kv_groups > 0)) > 4
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Leaders have changed more than four times per group in 15 minutes
          runbook_url: docs/deployment/runbooks/kv.md#kvfrequentleaderchanges

      - alert: KvReadOnly
        expr: max by (instance) (fastcore_kv_read_only) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is read-only after a disk failure"
          runbook_url: docs/deployment/runbooks/kv.md#kvreadonly

      - alert: KvDiskFull
        expr: max by (instance) (fastcore_kv_disk_full) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has no disk space for more data"
          runbook_url: docs/deployment/runbooks/kv.md#kvdiskfull

      - alert: KvClockJumped
        expr: sum by (instance) (increase(fastcore_kv_clock_jumps_total[15m])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "The clock of {{ $labels.instance }} jumped"
          runbook_url: docs/deployment/runbooks/kv.md#kvclockjumped

      - alert: KvConnectionsRejected
        expr: sum by (instance) (rate(fastcore_kv_refused_connections_total[5m])) > 0.1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} rejects {{ $value | humanize }} connections per second"
          runbook_url: docs/deployment/runbooks/kv.md#kvconnectionsrejected

      - alert: KvMemoryHigh
        expr: max by (instance) (fastcore_kv_key_bytes) / (max by (instance) (fastcore_kv_key_bytes_max) > 0) > 0.9 unless on (instance) fastcore_kv_eviction_possible == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: keys take {{ $value | humanizePercentage }} of the memory that they may use"
          runbook_url: docs/deployment/runbooks/kv.md#kvmemoryhigh

      - alert: KvNotInCluster
        expr: min by (instance) (fastcore_kv_cluster_joined) == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is not a working cluster member"
          runbook_url: docs/deployment/runbooks/kv.md#kvnotincluster

      - alert: KvForeignNode
        expr: max by (job) (fastcore_kv_foreign_nodes) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: A node of another cluster is being refused
          runbook_url: docs/deployment/runbooks/kv.md#kvforeignnode

      - alert: KvClockSkew
        expr: max by (instance) (fastcore_kv_clock_skew_seconds) > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          runbook_url: docs/deployment/runbooks/kv.md#kvclockskew

      - alert: KvDegraded
        expr: max by (job) (fastcore_kv_degraded_groups) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} groups have a replica that is down, lagging or missing"
          runbook_url: docs/deployment/runbooks/kv.md#kvdegraded

      - alert: KvRebalancingStuck
        expr: min by (job) (min_over_time(fastcore_kv_pending_moves[1h])) > 0 and max by (job) (changes(fastcore_kv_pending_moves[1h])) == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} replica moves have made no progress for an hour"
          runbook_url: docs/deployment/runbooks/kv.md#kvrebalancingstuck

      - alert: KvReplicasDiverged
        expr: max by (job) (fastcore_kv_diverged_groups) > 0
        labels: {severity: page}
        annotations:
          summary: "Replicas of {{ $value }} groups hold different data"
          runbook_url: docs/deployment/runbooks/kv.md#kvreplicasdiverged

      - alert: KvReplicationLag
        expr: min by (instance) (min_over_time(fastcore_kv_lag_entries[10m])) > 10000
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} lags by {{ $value | humanize }} log entries"
          runbook_url: docs/deployment/runbooks/kv.md#kvreplicationlag

      - alert: KvSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(fastcore_kv_log_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has a p99 fsync latency of {{ $value | humanizeDuration }}"
          runbook_url: docs/deployment/runbooks/kv.md#kvslowdisk

      - alert: KvSnapshotFailed
        expr: max by (instance) (fastcore_kv_snapshot_failed) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot write a snapshot, so its write-ahead log keeps growing"
          runbook_url: docs/deployment/runbooks/kv.md#kvsnapshotfailed

      - alert: KvLogLinesDropped
        expr: increase(fastcore_log_lines_dropped_total[10m]) > 0 and on (instance) fastcore_kv_clients
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines"
          runbook_url: docs/deployment/runbooks/kv.md#kvloglinesdropped
