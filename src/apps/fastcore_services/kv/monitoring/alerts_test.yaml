# Tests each alert with series that must and must not trigger it. Run `promtool test rules alerts_test.yaml`.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: KvDown fires without any node
    interval: 1m
    input_series: []
    alert_rule_test:
      - {eval_time: 1m, alertname: KvDown, exp_alerts: []}
      - {eval_time: 3m, alertname: KvDown, exp_alerts: [{exp_labels: {severity: page}, exp_annotations: {
          summary: No key-value node is up,
          runbook_url: "docs/deployment/runbooks/kv.md#kvdown"}}]}
  - name: KvDown fires for one node while another is up
    interval: 1m
    input_series:
      - {series: 'up{job="kv",instance="b"}', values: '1x5 0x20'}
      - {series: 'fastcore_kv_clients{job="kv",instance="b"}', values: '0x5 stale'}
      - {series: 'up{job="kv",instance="c"}', values: '1x30'}
      - {series: 'fastcore_kv_clients{job="kv",instance="c"}', values: '0x30'}
      - {series: 'up{job="other-service",instance="d"}', values: '0x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvDown",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvDown", alertstate="firing", instance="b", job="kv", severity="page"}', value: 1}]
  - name: KvDown does not fire for a running node
    interval: 1m
    input_series: [{series: 'fastcore_kv_clients{instance="b"}', values: '0x20'}]
    alert_rule_test:
      - {eval_time: 3m, alertname: KvDown, exp_alerts: []}
  - name: KvGroupsWithoutLeader
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_groups_without_leader{job="b",instance="1"}', values: '0x5 4x20'}
      - {series: 'fastcore_kv_groups_without_leader{job="b",instance="2"}', values: '0x30'}
      - {series: 'fastcore_kv_groups_without_leader{job="c",instance="3"}', values: '0x14 4x1 0x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvGroupsWithoutLeader",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvGroupsWithoutLeader", alertstate="firing", job="b", severity="page"}', value: 1}]
  - name: KvFrequentLeaderChanges
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_leader_changes_total{job="b",instance="1"}', values: '0+1x30'}
      - {series: 'fastcore_kv_groups{job="b",instance="1"}', values: '1x30'}
      - {series: 'fastcore_kv_leader_changes_total{job="c",instance="2"}', values: '0+1x30'}
      - {series: 'fastcore_kv_groups{job="c",instance="2"}', values: '16x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvFrequentLeaderChanges",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvFrequentLeaderChanges", alertstate="firing", job="b", severity="ticket"}', value: 1}]
  - name: KvReadOnly
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_read_only{instance="b"}', values: '0x5 1x20'}
      - {series: 'fastcore_kv_read_only{instance="c"}', values: '0x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvReadOnly",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvReadOnly", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: KvDiskFull
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_disk_full{instance="b"}', values: '0x5 1x20'}
      - {series: 'fastcore_kv_disk_full{instance="c"}', values: '0x14 1 0x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvDiskFull",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvDiskFull", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: KvConnectionsRejected
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_refused_connections_total{instance="b"}', values: '0+60x30'}
      - {series: 'fastcore_kv_refused_connections_total{instance="c"}', values: '0x5 9x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvConnectionsRejected",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvConnectionsRejected", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: KvMemoryHigh
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_key_bytes{instance="b"}', values: '95x30'}
      - {series: 'fastcore_kv_key_bytes_max{instance="b"}', values: '100x30'}
      - {series: 'fastcore_kv_key_bytes{instance="c"}', values: '80x30'}
      - {series: 'fastcore_kv_key_bytes_max{instance="c"}', values: '100x30'}
      - {series: 'fastcore_kv_key_bytes{instance="d"}', values: '95x30'}
      - {series: 'fastcore_kv_key_bytes_max{instance="d"}', values: '0x30'}
      - {series: 'fastcore_kv_key_bytes{instance="e"}', values: '99x30'}
      - {series: 'fastcore_kv_key_bytes_max{instance="e"}', values: '100x30'}
      - {series: 'fastcore_kv_eviction_possible{instance="e"}', values: '1x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvMemoryHigh",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvMemoryHigh", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: KvNotInCluster
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_cluster_joined{instance="b"}', values: '0x30'}
      - {series: 'fastcore_kv_cluster_joined{instance="c"}', values: '1x12 0x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvNotInCluster",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvNotInCluster", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
  - name: KvDegraded
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_degraded_groups{job="b",instance="1"}', values: '3x30'}
      - {series: 'fastcore_kv_degraded_groups{job="b",instance="2"}', values: '0x30'}
      - {series: 'fastcore_kv_degraded_groups{job="c",instance="3"}', values: '0x12 3x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvDegraded",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvDegraded", alertstate="firing", job="b", severity="ticket"}', value: 1}]
  - name: KvRebalancingStuck
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_pending_moves{job="b",instance="1"}', values: '3x100'}
      - {series: 'fastcore_kv_pending_moves{job="c",instance="2"}', values: '100-1x90'}
      - {series: 'fastcore_kv_pending_moves{job="d",instance="3"}', values: '0x100'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvRebalancingStuck",alertstate="firing"}
        eval_time: 80m
        exp_samples: [{labels: 'ALERTS{alertname="KvRebalancingStuck", alertstate="firing", job="b", severity="ticket"}', value: 1}]
  - name: KvReplicasDiverged
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_diverged_groups{job="b"}', values: '0x5 1x5'}
      - {series: 'fastcore_kv_diverged_groups{job="c"}', values: '1x5 0x5'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvReplicasDiverged",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="KvReplicasDiverged", alertstate="firing", job="b", severity="page"}', value: 1}]
  - name: KvClockJumped
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_clock_jumps_total{instance="a"}', values: '0x20 1x10'}
      - {series: 'fastcore_kv_clock_jumps_total{instance="b"}', values: '0 1x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvClockJumped",alertstate="firing"}
        eval_time: 25m
        exp_samples: [{labels: 'ALERTS{alertname="KvClockJumped", alertstate="firing", instance="a", severity="ticket"}', value: 1}]
  - name: KvReplicationLag
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_lag_entries{instance="b"}', values: '20000x30'}
      - {series: 'fastcore_kv_lag_entries{instance="c"}', values: '20000x10 0 20000x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvReplicationLag",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvReplicationLag", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
  - name: KvSlowDisk
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_log_sync_seconds_bucket{instance="b",le="0.01"}', values: '0+50x30'}
      - {series: 'fastcore_kv_log_sync_seconds_bucket{instance="b",le="0.5"}', values: '0+100x30'}
      - {series: 'fastcore_kv_log_sync_seconds_bucket{instance="b",le="+Inf"}', values: '0+100x30'}
      - {series: 'fastcore_kv_log_sync_seconds_bucket{instance="c",le="0.01"}', values: '0+100x30'}
      - {series: 'fastcore_kv_log_sync_seconds_bucket{instance="c",le="0.5"}', values: '0+100x30'}
      - {series: 'fastcore_kv_log_sync_seconds_bucket{instance="c",le="+Inf"}', values: '0+100x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvSlowDisk",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvSlowDisk", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
  - name: KvSnapshotFailed
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_snapshot_failed{instance="b"}', values: '1x30'}
      - {series: 'fastcore_kv_snapshot_failed{instance="c"}', values: '0x10 1x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvSnapshotFailed",alertstate="firing"}
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="KvSnapshotFailed", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
  - name: KvForeignNode
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_foreign_nodes{job="a",instance="b"}', values: '1x30'}
      - {series: 'fastcore_kv_foreign_nodes{job="c",instance="d"}', values: '1x5 0x25'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvForeignNode",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="KvForeignNode", alertstate="firing", job="a", severity="ticket"}', value: 1}]
  - name: KvClockSkew
    interval: 1m
    input_series:
      - {series: 'fastcore_kv_clock_skew_seconds{instance="b"}', values: '86400x30'}
      - {series: 'fastcore_kv_clock_skew_seconds{instance="c"}', values: '0x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvClockSkew",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="KvClockSkew", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
  - name: KvLogLinesDropped
    interval: 1m
    input_series:
      - {series: 'fastcore_log_lines_dropped_total{instance="b"}', values: '0x10 50x20'}
      - {series: 'fastcore_kv_clients{instance="b"}', values: '1x30'}
      - {series: 'fastcore_log_lines_dropped_total{instance="c"}', values: '7x30'}
      - {series: 'fastcore_kv_clients{instance="c"}', values: '1x30'}
      - {series: 'fastcore_log_lines_dropped_total{instance="other-service"}', values: '0+5x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="KvLogLinesDropped",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="KvLogLinesDropped", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
