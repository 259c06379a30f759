# Prometheus alerting rules for Meridian. The `todo` annotation of each alert gives the next step. The durations assume a scrape
# interval of 15 s. The optional target labels `cluster` and `namespace` keep clusters apart.
groups:
  - name: meridian
    rules:
      # Like `up`, but 0 for a node whose target has vanished from service discovery. That lasts while other nodes list it as a
      # member, so a removed node does not count. If no node is left to say so, it lasts for a day.
      - record: meridian:node_up
        expr: |
          up{job="meridian"} or on (cluster, namespace, node)
            0 * max by (cluster, namespace, job, zone, node) (
                last_over_time(meridian:node_up[1h]) and on (cluster, namespace, node)
                  label_replace(max by (cluster, namespace, of_node) (meridian_silence_seconds), "node", "$1", "of_node", "(.+)")
              or
                last_over_time(up{job="meridian"}[1d]) unless on (cluster, namespace) up{job="meridian"} == 1
            )

      - alert: MeridianZoneLost
        expr: max by (cluster, namespace, zone) (meridian:node_up) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "All nodes in zone {{ $labels.zone }} are down or unreachable from Prometheus"
          todo: "Check the zone's network and machines. The other zones keep serving. If the zone is permanently lost, follow docs/operations/lost-zone.md to replace its nodes or to remove it with `kv zone retire {{ $labels.zone }}`."

      - alert: MeridianNodeDown
        expr: meridian:node_up == 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "Node {{ $labels.node }} in zone {{ $labels.zone }} is down or unreachable from Prometheus"
          todo: "Check the node's log (`journalctl -u meridian`) for the reason, and restart the node. It catches up automatically."

      - alert: MeridianNoQuorum
        expr: max by (cluster, namespace, zone, node) (meridian_shards_refusing) > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} shards are rejecting writes from node {{ $labels.node }}"
          todo: "Run `kv status` to see the reason. Usually the shards have lost their quorum because too few nodes of a zone are running or too few zones are reachable."

      - alert: MeridianCopiesMissing
        expr: sum by (cluster, namespace) (meridian_copies_missing) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} shard replicas are missing or incomplete"
          todo: "Do not stop another node until `kv node settle` has finished, because one more lost disk could destroy the last replica of a shard. `kv node list` shows which nodes are missing replicas."

      - alert: MeridianNodeDead
        expr: max by (cluster, namespace) (meridian_dead_nodes) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} nodes are marked as dead"
          todo: "`kv status` names the nodes and shows the progress of their replacement. Start each node again, or drain and remove it."

      - alert: MeridianReplacementBlocked
        expr: max by (cluster, namespace) (meridian_unreplaceable_replicas) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} replicas on dead nodes cannot be replaced"
          todo: "Run `kv status` to see the reason. Start the dead node, or add a node to its zone."

      - alert: MeridianWitnessLogFilling
        expr: max by (cluster, namespace) (meridian_witness_log_ratio) > 0.5
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "A witness log is {{ $value | humanizePercentage }} full"
          todo: "Bring the missing site back, or raise `bounds.witness_log_bytes`. When the log is full, the shard rejects writes or degrades."

      - alert: MeridianCatchUpNotGaining
        expr: max by (cluster, namespace, to, keyspace) (avg_over_time(meridian_catch_up_not_gaining[2m])) > 0.5
        for: 3m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.to }} is not catching up in keyspace {{ $labels.keyspace }}"
          todo: "Run `kv status` to see the rate. Lower the write rate, or check the link and the disk of the receiver."

      - alert: MeridianLag
        expr: max by (cluster, namespace, zone, to, keyspace) (meridian_lag_seconds) > 30
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Replication of keyspace {{ $labels.keyspace }} from {{ $labels.zone }} to {{ $labels.to }} is {{ $value | humanizeDuration }} behind"
          todo: "Check the network between the two zones, and run `kv lag` to see the backlog. No data is lost unless {{ $labels.zone }} is lost before replication catches up."

      - alert: MeridianLagNotTold
        expr: max by (cluster, namespace, zone, to, keyspace) (meridian_lag_untold_shards) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Replication lag of keyspace {{ $labels.keyspace }} from {{ $labels.zone }} to {{ $labels.to }} is unknown, because {{ $labels.to }} has not reported its progress"
          todo: "Check the network between the two zones. `kv lag` shows an upper bound for the backlog."

      - alert: MeridianWatchBehind
        expr: max by (cluster, namespace, zone, keyspace) (meridian_watch_lag_seconds) > 60
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A watch of keyspace {{ $labels.keyspace }} in zone {{ $labels.zone }} is {{ $value | humanizeDuration }} behind"
          todo: "Check the consumer. It fails with COMPACTED once it is further behind than the history in `kv keyspace show {{ $labels.keyspace }}`, which `kv keyspace alter --history` extends."

      - alert: MeridianMirrorStale
        expr: max by (cluster, namespace, zone, keyspace) (meridian_mirror_stale_seconds) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The mirror of keyspace {{ $labels.keyspace }} in zone {{ $labels.zone }} serves data that is {{ $value | humanizeDuration }} old"
          todo: "Run `kv status` to find unreachable nodes or zones, and `kv mirror status {{ $labels.keyspace }}` to see whether a transfer is in progress."

      - alert: MeridianCoresSilent
        expr: max by (cluster, namespace, zone, node) (meridian_cores_silent_seconds) > 30
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The core threads of node {{ $labels.node }}, which run its shards, have not responded for {{ $value | humanizeDuration }}"
          todo: "Check the node's disk and log. Its shard and replication metrics are stale until the threads respond."

      - alert: MeridianCutOff
        expr: min by (cluster, namespace, zone, of_zone) (meridian_silence_seconds) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "No node in zone {{ $labels.zone }} has had contact with zone {{ $labels.of_zone }} for {{ $value | humanizeDuration }}"
          todo: "Check the network between the two zones. `kv status` shows which nodes are unreachable and the replication backlog."

      # No node exports the age of a backup while the zones that recorded it are down, nor after the keyspace was split or altered.
      # This rule retains the backup's time for as long as the keyspace exists, or no node is left to report that. It ignores
      # a node whose cores are stalled, because that node repeats the last age that it knew.
      - record: meridian:last_backup_timestamp_seconds
        expr: |
          max by (cluster, namespace, keyspace) (
              timestamp(meridian_backup_age_seconds) - meridian_backup_age_seconds unless on (cluster, namespace, zone, node) meridian_cores_silent_seconds > 0
            or
              last_over_time(meridian:last_backup_timestamp_seconds[1d]) and on (cluster, namespace, keyspace) meridian_keyspace_shards
            or
              last_over_time(meridian:last_backup_timestamp_seconds[1d]) and on (cluster, namespace) (meridian:node_up == 0) unless on (cluster, namespace) meridian_keyspace_shards
          )

      - alert: MeridianBackupOld
        expr: time() - meridian:last_backup_timestamp_seconds > 2 * 86400
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The last complete backup of keyspace {{ $labels.keyspace }} is {{ $value | humanizeDuration }} old"
          todo: "Run `journalctl -u meridian-backup` to see why there is no newer backup. To take one now, run `kv backup create DEST`."

      - alert: MeridianDiskNearlyFull
        expr: meridian_disk_free_bytes / meridian_disk_size_bytes < 0.1 or meridian_disk_full > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of node {{ $labels.node }} is nearly full"
          todo: "Enlarge the disk or delete data. As the disk fills up, the node first rejects puts and then also deletes."

      - alert: MeridianDiskSlow
        expr: meridian_disk_slow > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of node {{ $labels.node }} is slow or has stalled"
          todo: "Other nodes lead its shards where they can. Check the disk, and what else uses it."

      - alert: MeridianDamagedValues
        expr: meridian_damaged_records > 0
        labels: { severity: ticket }
        annotations:
          summary: "Node {{ $labels.node }} has found corrupt values in its store"
          todo: "The node's log lists the affected keys. Overwrite or delete them, or replace the node's disk."

      - alert: MeridianStoreDamaged
        expr: meridian_store_damaged > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The store of node {{ $labels.node }} is damaged, and has not been rebuilt"
          todo: "`kv status` shows what keeps the node from being rebuilt from its peers."

      - alert: MeridianReplicasDiffer
        expr: meridian_scrub_mismatched_shards > 0
        labels: { severity: page }
        annotations:
          summary: "A replica on node {{ $labels.node }} differs from another replica"
          todo: "Run `kv scrub` to find the node that differs from both others. Keep a copy of its data directory, then run `kv node rebuild`."

      - alert: MeridianScrubOverdue
        expr: meridian_scrub_overdue > 0
        labels: { severity: ticket }
        annotations:
          summary: "The data of node {{ $labels.node }} has not been verified for two scrub intervals"
          todo: "`kv scrub --status` shows the progress. If passes take too long, raise scrub.bytes_per_s."

      - alert: MeridianOldConflicts
        expr: increase(meridian_reads_in_conflict_total[10m]) > 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "Clients of node {{ $labels.node }} have been reading keys with unresolved conflicts for an hour"
          todo: "List the keys with `kv conflicts`, and resolve each with `kv resolve KEY`."

      - alert: MeridianClocksDiffer
        expr: max by (cluster, namespace, of_node) (abs(meridian_clock_ahead_seconds)) > 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The clock of node {{ $labels.of_node }} differs from the other nodes' clocks by {{ $value | humanizeDuration }}"
          todo: "Fix time synchronization (NTP) on that machine. The cluster tolerates wrong clocks as long as a majority of nodes agree within 5 s."

      - alert: MeridianCertificateEnds
        expr: 0 < meridian_certificate_ends_timestamp_seconds < time() + 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "The TLS certificate of node {{ $labels.node }}, or one of its CAs, expires in less than 14 days"
          todo: "Run `kv certs node {{ $labels.node }}` and replace the node's certificate and key with the new files. The node reloads them without a restart."

      - alert: MeridianLatencyHigh
        expr: histogram_quantile(0.99, sum by (cluster, namespace, keyspace, le) (rate(meridian_keyspace_latency_seconds_bucket{kind=~"get|put|delete|add|fields|transact"}[5m]))) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "1% of the requests to keyspace {{ $labels.keyspace }} take more than a second"
          todo: "Run `kv status`, then `kv slowlog -k {{ $labels.keyspace }}`."

      - alert: MeridianErrorRateHigh
        expr: sum by (cluster, namespace, keyspace) (rate(meridian_keyspace_errors_total{class="unavailable"}[5m])) / sum by (cluster, namespace, keyspace) (rate(meridian_keyspace_latency_seconds_count[5m])) > 0.05
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to keyspace {{ $labels.keyspace }} fail"
          todo: "Run `kv status`, then `kv top`."

      - alert: MeridianQuotaNearlyReached
        expr: max by (cluster, namespace, keyspace) (meridian_keyspace_quota_ratio) > 0.9
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} uses {{ $value | humanizePercentage }} of its size quota"
          todo: "Delete keys, or run `kv keyspace alter {{ $labels.keyspace }} --max-size SIZE`."

      - alert: MeridianUserRateLimited
        expr: sum by (cluster, namespace, user) (rate(meridian_rate_limited_total[1m])) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "User {{ $labels.user }} keeps exceeding the rate limit"
          todo: "Find the client with `kv top`, or run `kv user limit {{ $labels.user }} RATE`."
