groups:
  - name: larder
    rules:
      - alert: LarderDown
        expr: up{job="larder"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Larder is not responding. Run `systemctl status larder`.
      # The other checks have alerts of their own.
      - alert: LarderUnhealthy
        expr: larder_health_problems{severity="error",check=~"server|fuse|state|writes|config"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A health check is failing. `larder doctor` says why.
      - alert: LarderNodesInconsistent
        expr: larder_health_problems{severity="error",check="node"} > ignoring (check, severity) larder_nodes_away
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Nodes share an ID, or differ in their mounts or clocks. `larder doctor` says which.
      - alert: LarderStoreFailing
        expr: larder_stores_failing > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Requests to a store are failing. `larder doctor` says which, and why.
      - alert: LarderRequestsFailing
        expr: sum by (instance, face) (rate(larder_request_duration_seconds_count{outcome="error"}[5m])) > 0.01 * sum by (instance, face) (rate(larder_request_duration_seconds_count[5m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 1% of a front end's requests fail. The log and `larder doctor` say why.
      # Reads and writes are left out, because their duration depends on their size.
      - alert: LarderRequestsSlow
        expr: histogram_quantile(0.99, sum by (instance, face, le) (rate(larder_request_duration_seconds_bucket{class=~"lookup|list"}[5m]))) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 1% of lookups and listings take over 5 seconds. `larder status` and the slow-request log say what they wait for.
      - alert: LarderDiskOut
        expr: larder_cache_directories_out > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A disk has failed. Replace it, then run `larder cache resume`.
      - alert: LarderDiskRots
        expr: increase(larder_pages_corrupt_total[1h]) + increase(larder_pages_rotten_total[1h]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A disk is returning corrupt data, none of which was served. Replace the disk.
      - alert: LarderNodeAway
        expr: max by (job) (larder_nodes_away) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node is away. `larder status` says which. Start it, or run `larder forget NODE` if it is gone for good.
      - alert: LarderJobFailed
        expr: max by (job) (larder_jobs_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A job has failures. `larder status` shows which, and `larder jobs ID --retry-failed` retries the failed files.
      - alert: LarderScheduleFailing
        expr: max by (job) (larder_schedules_failing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A scheduled job is failing or can't start. `larder status` says why.
      - alert: LarderUnsavedWrites
        expr: larder_not_uploaded{kind="kept"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Written files were set aside instead of uploaded. `larder status --verbose` says how to restore them.
      - alert: LarderWritesWait
        expr: larder_not_uploaded{kind="file"} > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: Written files are still waiting to be uploaded. `larder status --verbose` says why.
      - alert: LarderCacheUseless
        expr: sum by (mount) (rate(larder_reads_total{outcome=~"miss|part"}[1h])) > 1 + 0.9 * sum by (mount) (rate(larder_reads_total[1h]))
        for: 6h
        labels: {severity: info}
        annotations:
          summary: More than 90% of reads miss the cache. See `larder top` and `larder advise`.
      - alert: LarderReadersHeldBack
        expr: larder_store_waiting{class="foreground"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A request limit is delaying reads. Raise it, or ask the store's owner for a higher quota.
      - alert: LarderPagesNotKept
        expr: rate(larder_pages_not_kept_total[15m]) > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: Fetched pages are not being cached. Use faster disks or a larger cache.
      - alert: LarderIndexFull
        expr: rate(larder_evicted_for_memory_total[15m]) > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: The cache index has reached its memory limit while the disks still have space. Raise memory_budget.
      - alert: LarderStateDiskFailing
        expr: rate(larder_metadata_dropped_total[15m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of the state directory is full, failing or too slow. Check it.
