# Alerts of the key-value store for Prometheus (rule_files). Each says what happened, and its description what to do next.
# `promtool test rules alerts_test.yaml` shows every one of them fire and be silent. What nodes say of their cluster all of
# them say, so it is one alert for each job.
groups:
  - name: fastcore-kv
    rules:
      - alert: KvGone
        expr: absent(fastcore_kv_clients)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: No node of the key-value store is scraped
          description: Is the process running, and does Prometheus reach its control address with the token?

      - alert: KvLeaderless
        expr: max by (job) (fastcore_kv_leaderless_groups) > 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} groups of keys can be neither read nor written"
          description: Most nodes that keep them are away. Start them again; the page of any node that is up names them.

      - alert: KvReadOnly
        expr: max by (instance) (fastcore_kv_read_only) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: the disk failed, and nothing can be written"
          description: Its log says what the disk answered. Restart the node when the disk is well; all that was answered is there. In a cluster others have taken over, and the node can be replaced.

      - alert: KvDiskFull
        expr: max by (instance) (fastcore_kv_disk_full) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has no room for its log"
          description: Most writes are refused. Free disk space; writes then resume without a restart. Deleting keys does not free a full disk.

      - alert: KvClockJumped
        expr: sum by (instance) (increase(fastcore_kv_clock_jumps_total[15m])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "The clock of {{ $labels.instance }} jumped"
          description: Keys from before the jump may expire early or late. Check the system clock; the log gives the size and direction of the jump.

      - alert: KvTurnsAway
        expr: sum by (instance) (rate(fastcore_kv_refused_connections_total[5m])) > 0.1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has no room for {{ $value | humanize }} clients a second"
          description: limits.clients is reached. The page of clients shows who has been quiet for long; timeouts.idle closes them.

      - alert: KvMemory
        expr: max by (instance) (fastcore_kv_key_bytes) / (max by (instance) (fastcore_kv_key_bytes_max) > 0) > 0.9
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: keys take {{ $value | humanizePercentage }} of limits.memory"
          description: At 100 % writes are refused. Raise it, delete keys or give them an end. A cluster has more room with another node.

      - alert: KvOutside
        expr: max by (instance) (fastcore_kv_outside) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is not a working cluster member"
          description: Its /trouble gives the reason and what to do. It may be waiting for the bootstrap or for its peers, have been removed, or have the data directory of another cluster.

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
          description: Another failure may stop them. Start the node again; if it cannot return, take it out by `fastcore kv remove`, and add one if there are no more nodes than copies.

      - alert: KvStuck
        expr: min by (job) (min_over_time(fastcore_kv_moves[1h])) > 0 and max by (job) (changes(fastcore_kv_moves[1h])) == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} copies have not got any nearer to where they belong for an hour"
          description: Whoever is to take them is away or has no room. The page of groups shows what each waits for.

      - alert: KvReplicasDiverged
        expr: max by (job) (fastcore_kv_diverged_groups) > 0
        labels: {severity: page}
        annotations:
          summary: "Replicas of {{ $value }} groups hold different data"
          description: "`fastcore kv status` names the node that differs. Stop it, run `fastcore kv repair --replace`, and start it again."

      - alert: KvBehind
        expr: min by (instance) (min_over_time(fastcore_kv_lag_entries[10m])) > 10000
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value | humanize }} entries that others have"
          description: It cannot take over at once. Look at its processor, its disk (log_sync_seconds) and the network between nodes.

      - alert: KvSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(fastcore_kv_log_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: one in a hundred syncs takes {{ $value | humanizeDuration }}"
          description: Writes wait for it. Who else uses the disk? In a cluster, a node whose syncs take 250 ms leads nothing for a while.

      - alert: KvCopyFailed
        expr: max by (instance) (fastcore_kv_copy_failed) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot copy its keys, so its log grows"
          description: Its log says why. Most often the disk has no room for a second copy beside the first.

      - alert: KvLogLinesDropped
        expr: increase(fastcore_log_lines_dropped_total[10m]) > 0 and on (instance) fastcore_kv_clients
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines"
          description: Its output is stalled, closed or too slow. Check the log collector, or the disk that holds the log file.
