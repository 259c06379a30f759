# Unit tests for alerts.yml. Run them with: promtool test rules alerts_test.yml
# `zone` and `node` are target labels of the scraped node. Prometheus renames a metric's own `node` label to `exported_node`.
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: n1 and n3 report that the clock of n2 is a day ahead
    interval: 15s
    input_series:
      - series: 'meridian_clock_ahead_seconds{zone="us-east", node="n1", exported_node="n2", of_node="n2", of_zone="eu-west"}'
        values: "86400+0x20"
      - series: 'meridian_clock_ahead_seconds{zone="ap-south", node="n3", exported_node="n2", of_node="n2", of_zone="eu-west"}'
        values: "86400+0x20"
      - series: 'meridian_clock_ahead_seconds{zone="us-east", node="n1", exported_node="n1", of_node="n1", of_zone="us-east"}'
        values: "0+0x20"
    alert_rule_test:
      - eval_time: 3m
        alertname: MeridianClocksDiffer
        exp_alerts:
          - exp_labels: { severity: ticket, of_node: n2 }
            exp_annotations:
              summary: "The clock of node n2 differs from the other nodes' clocks by 1d 0h 0m 0s"
              todo: "Fix time synchronization (NTP) on that machine. The cluster tolerates wrong clocks as long as a majority of nodes agree within 5 s."

  - name: no node in us-east reaches eu-west, but one reaches ap-south
    interval: 15s
    input_series:
      - series: 'meridian_silence_seconds{zone="us-east", node="n1", of_node="n2", of_zone="eu-west"}'
        values: "60+0x20"
      - series: 'meridian_silence_seconds{zone="us-east", node="n4", of_node="n2", of_zone="eu-west"}'
        values: "90+0x20"
      - series: 'meridian_silence_seconds{zone="us-east", node="n1", of_node="n3", of_zone="ap-south"}'
        values: "60+0x20"
      - series: 'meridian_silence_seconds{zone="us-east", node="n4", of_node="n3", of_zone="ap-south"}'
        values: "0+0x20"
    alert_rule_test:
      - eval_time: 3m
        alertname: MeridianCutOff
        exp_alerts:
          - exp_labels: { severity: ticket, zone: us-east, of_zone: eu-west }
            exp_annotations:
              summary: "No node in zone us-east has had contact with zone eu-west for 1m 0s"
              todo: "Check the network between the two zones. `kv status` shows which nodes are unreachable and the replication backlog."

  - name: a watch of orders is behind, and those of carts are not
    interval: 1m
    input_series:
      - series: 'meridian_watch_lag_seconds{zone="us-east", node="n1", keyspace="orders"}'
        values: "120+0x10"
      - series: 'meridian_watch_lag_seconds{zone="us-east", node="n1", keyspace="carts"}'
        values: "1+0x10"
    alert_rule_test:
      - eval_time: 8m
        alertname: MeridianWatchBehind
        exp_alerts:
          - exp_labels: { severity: ticket, zone: us-east, keyspace: orders }
            exp_annotations:
              summary: "A watch of keyspace orders in zone us-east is 2m 0s behind"
              todo: "Check the consumer. It fails with COMPACTED once it is further behind than the history in `kv keyspace show orders`, which `kv keyspace alter --history` extends."

  - name: the mirror of prices is stale in us-east and current in ap-south
    interval: 15s
    input_series:
      - series: 'meridian_mirror_stale_seconds{zone="us-east", node="n1", keyspace="prices"}'
        values: "120+0x20"
      - series: 'meridian_mirror_stale_seconds{zone="ap-south", node="n3", keyspace="prices"}'
        values: "0+0x20"
    alert_rule_test:
      - eval_time: 3m
        alertname: MeridianMirrorStale
        exp_alerts:
          - exp_labels: { severity: ticket, zone: us-east, keyspace: prices }
            exp_annotations:
              summary: "The mirror of keyspace prices in zone us-east serves data that is 2m 0s old"
              todo: "Run `kv status` to find unreachable nodes or zones, and `kv mirror status prices` to see whether a transfer is in progress."

  - name: carts was backed up three days ago, orders an hour ago in us-east and three days ago in eu-west
    interval: 15s
    input_series:
      - series: 'meridian_backup_age_seconds{zone="us-east", node="n1", keyspace="orders"}'
        values: "3600+15x60"
      - series: 'meridian_backup_age_seconds{zone="eu-west", node="n2", keyspace="orders"}'
        values: "259200+15x60"
      - series: 'meridian_backup_age_seconds{zone="us-east", node="n1", keyspace="carts"}'
        values: "258600+15x60"
    alert_rule_test:
      - eval_time: 10m
        alertname: MeridianBackupOld
        exp_alerts:
          - exp_labels: { severity: ticket, keyspace: carts }
            exp_annotations:
              summary: "The last complete backup of keyspace carts is 3d 0h 0m 0s old"
              todo: "Run `journalctl -u meridian-backup` to see why there is no newer backup. To take one now, run `kv backup create DEST`."

  - name: us-east is lost after a minute; it has an aging backup of carts, the newest one of orders, and one of a deleted keyspace
    interval: 15s
    input_series:
      - series: 'up{job="meridian", zone="us-east", node="n1"}'
        values: "1x4 0x120"
      - series: 'meridian_backup_age_seconds{zone="us-east", node="n1", keyspace="carts"}'
        values: "172200+15x4 stale"
      - series: 'meridian_backup_age_seconds{zone="us-east", node="n1", keyspace="deleted"}'
        values: "172200+15x2 stale"
      - series: 'meridian_backup_age_seconds{zone="us-east", node="n1", keyspace="orders"}'
        values: "3600+15x4 stale"
      - series: 'meridian_backup_age_seconds{zone="eu-west", node="n2", keyspace="orders"}'
        values: "259200+15x125"
      - series: 'meridian_keyspace_shards{zone="eu-west", node="n2", keyspace="carts"}'
        values: "4x125"
      - series: 'meridian_keyspace_shards{zone="eu-west", node="n2", keyspace="orders"}'
        values: "4x125"
      - series: 'meridian_keyspace_shards{zone="eu-west", node="n2", keyspace="deleted"}'
        values: "4x2 stale"
    alert_rule_test:
      - eval_time: 15m
        alertname: MeridianBackupOld
      - eval_time: 30m
        alertname: MeridianBackupOld
        exp_alerts:
          - exp_labels: { severity: ticket, keyspace: carts }
            exp_annotations:
              summary: "The last complete backup of keyspace carts is 2d 0h 20m 0s old"
              todo: "Run `journalctl -u meridian-backup` to see why there is no newer backup. To take one now, run `kv backup create DEST`."

  - name: the only node is lost after a minute; it has an aging backup of carts
    interval: 15s
    input_series:
      - series: 'up{job="meridian", zone="us-east", node="n1"}'
        values: "1x4 0x120"
      - series: 'meridian_backup_age_seconds{zone="us-east", node="n1", keyspace="carts"}'
        values: "172200+15x4 stale"
      - series: 'meridian_keyspace_shards{zone="us-east", node="n1", keyspace="carts"}'
        values: "4x4 stale"
    alert_rule_test:
      - eval_time: 30m
        alertname: MeridianBackupOld
        exp_alerts:
          - exp_labels: { severity: ticket, keyspace: carts }
            exp_annotations:
              summary: "The last complete backup of keyspace carts is 2d 0h 20m 0s old"
              todo: "Run `journalctl -u meridian-backup` to see why there is no newer backup. To take one now, run `kv backup create DEST`."

  - name: the cores of n1 stall after a minute, so the age that it reports for carts stops growing
    interval: 15s
    input_series:
      - series: 'meridian_cores_silent_seconds{zone="us-east", node="n1"}'
        values: "0x4 15+15x120"
      - series: 'meridian_backup_age_seconds{zone="us-east", node="n1", keyspace="carts"}'
        values: "172200+15x4 172260x120"
      - series: 'meridian_keyspace_shards{zone="us-east", node="n1", keyspace="carts"}'
        values: "4x125"
    alert_rule_test:
      - eval_time: 30m
        alertname: MeridianBackupOld
        exp_alerts:
          - exp_labels: { severity: ticket, keyspace: carts }
            exp_annotations:
              summary: "The last complete backup of keyspace carts is 2d 0h 20m 0s old"
              todo: "Run `journalctl -u meridian-backup` to see why there is no newer backup. To take one now, run `kv backup create DEST`."

  - name: n1 finds a damaged value, and the key is overwritten two minutes later
    interval: 15s
    input_series:
      - series: 'meridian_damaged_records{zone="us-east", node="n1"}'
        values: "0 1+0x8 0+0x10"
      - series: 'meridian_damaged_records{zone="us-east", node="n2"}'
        values: "0+0x20"
    alert_rule_test:
      - eval_time: 1m
        alertname: MeridianDamagedValues
        exp_alerts:
          - exp_labels: { severity: ticket, zone: us-east, node: n1 }
            exp_annotations:
              summary: "Node n1 has found corrupt values in its store"
              todo: "The node's log lists the affected keys. Overwrite or delete them, or replace the node's disk."
      - eval_time: 4m
        alertname: MeridianDamagedValues
        exp_alerts: []

  - name: one disk stays slow and another recovers
    interval: 15s
    input_series:
      - series: 'meridian_disk_slow{zone="us-east", node="n1"}'
        values: "1+0x12"
      - series: 'meridian_disk_slow{zone="us-east", node="n2"}'
        values: "1+0x2 0+0x9"
    alert_rule_test:
      - eval_time: 2m
        alertname: MeridianDiskSlow
        exp_alerts:
          - exp_labels: { severity: ticket, zone: us-east, node: n1 }
            exp_annotations:
              summary: "The disk of node n1 is slow or has stalled"
              todo: "Other nodes lead its shards where they can. Check the disk, and what else uses it."

  - name: one zone gains after a pause and another does not
    interval: 15s
    input_series:
      - series: 'meridian_catch_up_not_gaining{zone="us-east", node="n1", to="eu-west", keyspace="orders"}'
        values: "1+0x4 0+0x20"
      - series: 'meridian_catch_up_not_gaining{zone="us-east", node="n1", to="ap-south", keyspace="orders"}'
        values: "1+0x24"
    alert_rule_test:
      - eval_time: 2m
        alertname: MeridianCatchUpNotGaining
        exp_alerts: []
      - eval_time: 5m
        alertname: MeridianCatchUpNotGaining
        exp_alerts:
          - exp_labels: { severity: page, to: ap-south, keyspace: orders }
            exp_annotations:
              summary: "ap-south is not catching up in keyspace orders"
              todo: "Run `kv status` to see the rate. Lower the write rate, or check the link and the disk of the receiver."

  - name: a witness log fills while one site is down
    interval: 15s
    input_series:
      - series: 'meridian_witness_log_ratio{zone="us-east", node="n1"}'
        values: "0.4+0x8 0.75+0x12"
    alert_rule_test:
      - eval_time: 2m
        alertname: MeridianWitnessLogFilling
        exp_alerts: []
      - eval_time: 4m
        alertname: MeridianWitnessLogFilling
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: "A witness log is 75% full"
              todo: "Bring the missing site back, or raise `bounds.witness_log_bytes`. When the log is full, the shard rejects writes or degrades."

  - name: only the slow, failing, full or limited tenant is named
    interval: 15s
    input_series:
      - series: 'meridian_keyspace_latency_seconds_bucket{keyspace="logs", kind="put", le="0.8192"}'
        values: "0+50x60"
      - series: 'meridian_keyspace_latency_seconds_bucket{keyspace="logs", kind="put", le="1.6384"}'
        values: "0+100x60"
      - series: 'meridian_keyspace_latency_seconds_bucket{keyspace="logs", kind="put", le="+Inf"}'
        values: "0+100x60"
      - series: 'meridian_keyspace_latency_seconds_count{keyspace="logs", kind="put"}'
        values: "0+100x60"
      - series: 'meridian_keyspace_errors_total{keyspace="logs", class="unavailable"}'
        values: "0+10x60"
      - series: 'meridian_keyspace_quota_ratio{keyspace="logs"}'
        values: "0.95+0x60"
      - series: 'meridian_keyspace_latency_seconds_bucket{keyspace="orders", kind="put", le="0.8192"}'
        values: "0+100x60"
      - series: 'meridian_keyspace_latency_seconds_bucket{keyspace="orders", kind="put", le="1.6384"}'
        values: "0+100x60"
      - series: 'meridian_keyspace_latency_seconds_bucket{keyspace="orders", kind="put", le="+Inf"}'
        values: "0+100x60"
      - series: 'meridian_keyspace_latency_seconds_count{keyspace="orders", kind="put"}'
        values: "0+100x60"
      - series: 'meridian_keyspace_errors_total{keyspace="orders", class="rejected"}'
        values: "0+10x60"
      - series: 'meridian_keyspace_quota_ratio{keyspace="orders"}'
        values: "0.5+0x60"
      - series: 'meridian_rate_limited_total{user="batch"}'
        values: "0+10x60"
      - series: 'meridian_rate_limited_total{user="shop"}'
        values: "7+0x60"
    alert_rule_test:
      - eval_time: 14m
        alertname: MeridianLatencyHigh
        exp_alerts:
          - exp_labels: { severity: ticket, keyspace: logs }
            exp_annotations:
              summary: "1% of the requests to keyspace logs take more than a second"
              todo: "Run `kv status`, then `kv slowlog -k logs`."
      - eval_time: 14m
        alertname: MeridianErrorRateHigh
        exp_alerts:
          - exp_labels: { severity: page, keyspace: logs }
            exp_annotations:
              summary: "10% of the requests to keyspace logs fail"
              todo: "Run `kv status`, then `kv top`."
      - eval_time: 14m
        alertname: MeridianQuotaNearlyReached
        exp_alerts:
          - exp_labels: { severity: ticket, keyspace: logs }
            exp_annotations:
              summary: "Keyspace logs uses 95% of its size quota"
              todo: "Delete keys, or run `kv keyspace alter logs --max-size SIZE`."
      - eval_time: 14m
        alertname: MeridianUserRateLimited
        exp_alerts:
          - exp_labels: { severity: ticket, user: batch }
            exp_annotations:
              summary: "User batch keeps exceeding the rate limit"
              todo: "Find the client with `kv top`, or run `kv user limit batch RATE`."

  - name: the target of n2 vanishes, while another cluster has a zone and a node of the same names
    interval: 1m
    input_series:
      - series: 'up{job="meridian", cluster="shop", zone="a", node="n1", instance="n1"}'
        values: "1x130"
      - series: 'up{job="meridian", cluster="shop", zone="b", node="n2", instance="n2"}'
        values: "1 1 stale"
      - series: 'meridian_silence_seconds{cluster="shop", zone="a", node="n1", of_zone="b", of_node="n2"}'
        values: "0+60x130"
      - series: 'up{job="meridian", cluster="test", zone="b", node="n2", instance="n2"}'
        values: "1x130"
    alert_rule_test:
      - eval_time: 2h
        alertname: MeridianZoneLost
        exp_alerts:
          - exp_labels: { severity: page, cluster: shop, zone: b }
            exp_annotations:
              summary: "All nodes in zone b are down or unreachable from Prometheus"
              todo: "Check the zone's network and machines. The other zones keep serving. If the zone is permanently lost, follow docs/operations/lost-zone.md to replace its nodes or to remove it with `kv zone retire b`."
      - eval_time: 2h
        alertname: MeridianNodeDown
        exp_alerts:
          - exp_labels: { severity: ticket, job: meridian, cluster: shop, zone: b, node: n2 }
            exp_annotations:
              summary: "Node n2 in zone b is down or unreachable from Prometheus"
              todo: "Check the node's log (`journalctl -u meridian`) for the reason, and restart the node. It catches up automatically."

  - name: all targets of one cluster vanish
    interval: 1m
    input_series:
      - series: 'up{job="meridian", cluster="shop", zone="b", node="n2", instance="n2"}'
        values: "1 1 stale"
      - series: 'up{job="meridian", cluster="test", zone="b", node="n2", instance="n2"}'
        values: "1x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: MeridianZoneLost
        exp_alerts:
          - exp_labels: { severity: page, cluster: shop, zone: b }
            exp_annotations:
              summary: "All nodes in zone b are down or unreachable from Prometheus"
              todo: "Check the zone's network and machines. The other zones keep serving. If the zone is permanently lost, follow docs/operations/lost-zone.md to replace its nodes or to remove it with `kv zone retire b`."
      - eval_time: 10m
        alertname: MeridianNodeDown
        exp_alerts:
          - exp_labels: { severity: ticket, job: meridian, cluster: shop, zone: b, node: n2 }
            exp_annotations:
              summary: "Node n2 in zone b is down or unreachable from Prometheus"
              todo: "Check the node's log (`journalctl -u meridian`) for the reason, and restart the node. It catches up automatically."

  - name: n2 is removed from the cluster, and n1 returns at another address
    interval: 1m
    input_series:
      - series: 'up{job="meridian", cluster="shop", zone="a", node="n1", instance="n1"}'
        values: "1 1 1 1 stale"
      - series: 'up{job="meridian", cluster="shop", zone="a", node="n1", instance="n1-new"}'
        values: "_x4 1x10"
      - series: 'up{job="meridian", cluster="shop", zone="b", node="n2", instance="n2"}'
        values: "1 1 stale"
      - series: 'meridian_silence_seconds{cluster="shop", zone="a", node="n1", of_zone="b", of_node="n2"}'
        values: "0 0 stale"
    alert_rule_test:
      - { eval_time: 10m, alertname: MeridianZoneLost, exp_alerts: [] }
      - { eval_time: 10m, alertname: MeridianNodeDown, exp_alerts: [] }
