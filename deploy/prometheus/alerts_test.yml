# What alerts.yml says of made-up data: promtool test rules alerts_test.yml. `zone` and `node` are the labels of the node that Prometheus asks;
# what that node itself tells under such a name comes as `exported_node`.
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: the clock of n2 is a day ahead, say n1 and n3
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
              summary: "the clock of n2 differs from the others' by 1d 0h 0m 0s"
              todo: "Mend its time synchronisation. Past 5 s the node leads nothing."

  - name: no node of us-east hears eu-west, one of them hears ap-south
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
              summary: "no node of us-east has heard eu-west for 1m 0s"
              todo: "Look at the link between the zones. kv status says who hears whom, and what waits."

  - name: orders were read in us-east an hour ago and in eu-west three days ago, carts three days ago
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
              summary: "the last whole backup of carts is 3d 0h 0m 0s old"
              todo: "journalctl -u meridian-backup says why there is no newer one. kv backup create DEST makes one now."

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
              summary: "the store of n1 holds damaged values"
              todo: "The node's log names the keys. Overwrite or delete them, or replace the node's disk."
      - eval_time: 4m
        alertname: MeridianDamagedValues
        exp_alerts: []
