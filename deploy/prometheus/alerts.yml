# What an operator of Meridian wants to be told, and what to do then. The times are for an interval of 15 s between scrapes.
groups:
  - name: meridian
    rules:
      - alert: MeridianZoneLost
        expr: max by (zone) (up{job="meridian"}) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "no node of {{ $labels.zone }} answers"
          todo: "Look at the zone's network and machines. Other zones go on. If it is lost for good: kv zone retire, which names what comes before it (docs/operations/disaster-recovery.md)."

      - alert: MeridianNodeDown
        expr: up{job="meridian"} == 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "node {{ $labels.node }} of {{ $labels.zone }} does not answer"
          todo: "Start it again; it catches up by itself. Its log says why it ended."

      - alert: MeridianNoQuorum
        expr: max by (zone, node) (meridian_shards_refusing) > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} shards at {{ $labels.node }} refuse writes"
          todo: "kv status names the reason: most often too few nodes of a zone run, or too few zones are reached."

      - alert: MeridianCopiesMissing
        expr: sum(meridian_copies_missing) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} copies of shards are missing"
          todo: "Stop no other node before kv node settle has ended: the next disk that is lost may take the last copy. kv node list names who lacks them."

      - alert: MeridianLag
        expr: max by (zone, to, keyspace) (meridian_lag_seconds) > 30
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.to }} lacks writes of {{ $labels.zone }} to {{ $labels.keyspace }} that are {{ $value | humanizeDuration }} old"
          todo: "Look at the link between the zones. Nothing is lost unless {{ $labels.zone }} is lost meanwhile; kv lag shows how much waits."

      - alert: MeridianLagNotTold
        expr: max by (zone, to, keyspace) (meridian_lag_untold_shards) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.to }} does not tell what it has of {{ $labels.zone }}'s writes to {{ $labels.keyspace }}"
          todo: "Look at the link between the zones. kv lag tells the most that may wait."

      - alert: MeridianCoresSilent
        expr: max by (zone, node) (meridian_cores_silent_seconds) > 30
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} has not told for {{ $value | humanizeDuration }} how its shards are"
          todo: "What is shown of them is that old. Look at the node's disk and log."

      - alert: MeridianCutOff
        expr: min by (zone, of_zone) (meridian_silence_seconds) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "no node of {{ $labels.zone }} has heard {{ $labels.of_zone }} for {{ $value | humanizeDuration }}"
          todo: "Look at the link between the zones. kv status says who hears whom, and what waits."

      - alert: MeridianBackupOld
        expr: min by (keyspace) (meridian_backup_age_seconds) > 2 * 86400
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "the last whole backup of {{ $labels.keyspace }} is {{ $value | humanizeDuration }} old"
          todo: "journalctl -u meridian-backup says why there is no newer one. kv backup create DEST makes one now."

      - alert: MeridianDiskNearlyFull
        expr: meridian_disk_free_bytes / meridian_disk_size_bytes < 0.1 or meridian_disk_full > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "the disk of {{ $labels.node }} is nearly full"
          todo: "Add room, or delete something. Puts are refused before deletes are."

      - alert: MeridianDamagedValues
        expr: meridian_damaged_records > 0
        labels: { severity: ticket }
        annotations:
          summary: "the store of {{ $labels.node }} holds damaged values"
          todo: "The node's log names the keys. Overwrite or delete them, or replace the node's disk."

      - alert: MeridianOldConflicts
        expr: increase(meridian_reads_in_conflict_total[10m]) > 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "clients of {{ $labels.node }} have read keys in conflict for an hour"
          todo: "kv conflicts lists them, kv resolve merges them."

      - alert: MeridianClocksDiffer
        expr: max by (of_node) (abs(meridian_clock_ahead_seconds)) > 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "the clock of {{ $labels.of_node }} differs from the others' by {{ $value | humanizeDuration }}"
          todo: "Mend its time synchronisation. Past 5 s the node leads nothing."

      - alert: MeridianCertificateEnds
        expr: 0 < meridian_certificate_ends_timestamp_seconds < time() + 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "the certificate of {{ $labels.node }} ends within two weeks"
          todo: "kv certs node {{ $labels.node }}, and put the new files in the place of the old ones; the node takes them by itself."
