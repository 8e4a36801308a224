# Alerts for Prometheus: name this file under `rule_files`. Each cluster must be a job of its own.
# The alerts of etcd's mixin work too, and add latencies and leader changes.
groups:
  - name: quoin
    rules:
      - alert: QuoinMemberDown
        expr: up == 0 and on (job, instance) last_over_time(quoin_build_info[7d])
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped.'
          description: 'Run `etcdctl diagnose`, and read `journalctl -u etcd` on its machine.'
      - alert: QuoinMemberWithdrawn
        expr: max by (job, member_id, reason) (quoin_member_withdrawn) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Member {{ $labels.member_id }} of {{ $labels.job }} refuses clients: {{ $labels.reason }}.'
          description: '`etcdctl diagnose` shows the remedy, if its endpoints include another member.'
      - alert: QuoinVoterImpaired
        expr: max by (job) (quoin_impaired_voters) > 0 or max by (job) (quoin_disk_stalled) == 1 or max by (job) (quoin_leader_unreachable) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} cannot count on all of its members.'
          description: '`etcdctl status` names them, and shows how many more failures the cluster survives.'
      - alert: QuoinCertificateExpiring
        expr: quoin_certificate_expiry_timestamp_seconds - time() < 21 * 24 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The certificate of --{{ $labels.flag }} on {{ $labels.instance }} expires within 21 days.'
          description: 'Renew it with `etcdutl tls renew`, or with the tool that issued it. For automatic TLS, delete `fixtures` in the data directory and restart the member.'
      - alert: QuoinNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has no leader.'
          description: 'Start the members that are down. See "Quorum lost" in docs/guides/operations.md.'
      - alert: QuoinAlarmRaised
        expr: max without (instance, pod) (etcd_debugging_server_alarms) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The alarm {{ $labels.alarm_type }} is raised, and writes are refused.'
          description: 'See "Alarms" in docs/guides/operations.md.'
      - alert: QuoinQuotaNearlyFull
        expr: quoin_quota_warning{percent="85"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} uses 85% of its quota.'
          description: '`etcdctl du` shows the keys and the history. Compact, delete, or raise --quota-backend-bytes.'
      - alert: QuoinDiskNearlyFull
        expr: quoin_disk_headroom_bytes < 128e6 + etcd_mvcc_db_total_size_in_bytes / 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} can write only {{ $value | humanize }}B more before its disk is full.'
          description: 'Enlarge the disk, remove other files, or compact. See "A full disk" in docs/guides/disk.md.'
      - alert: QuoinDiskFull
        expr: quoin_disk_pressure == 2 or (quoin_disk_pressure == 1 and quoin_disk_stalled == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is short of disk space, and rejects requests.'
          description: '`etcdctl diagnose` shows the cause. See "A full disk" in docs/guides/disk.md.'
      - alert: QuoinHistoryConflict
        expr: quoin_history_conflicts > 0 or quoin_history_conceded == 1 or quoin_v2_store_is_stale == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} and another node have the same cluster ID, but not the same data.'
          description: '`etcdctl diagnose` shows each history with its revision and key count, and the remedy.'
      - alert: QuoinCheckpointsFailing
        expr: quoin_checkpoints_failing == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot write checkpoints, so its WAL grows until it is short of space.'
          description: 'Its log line `failed to save snapshot` has the cause. The member retries automatically.'
      - alert: QuoinDatabaseFileLate
        expr: quoin_snap_db_is_late == 1
        labels: {severity: warning}
        annotations:
          summary: 'member/snap/db of {{ $labels.instance }} is over a minute old, so a copy of it lacks writes.'
          description: 'Look for the log line `failed to update member/snap`. Without it, the disk is too slow for the writes.'
      - alert: QuoinRequestQueueFilling
        expr: quoin_requests_waiting / quoin_requests_waiting_max > 0.5 or quoin_requests_waiting_bytes / quoin_requests_waiting_max_bytes > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Requests queue up on {{ $labels.instance }}.'
          description: '`etcdctl top` shows what is written, and `etcdctl diagnose` whether a disk is slow.'
      - alert: QuoinConnectionsNearLimit
        expr: quoin_client_connections / quoin_client_connections_max > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has 80% of the connections that it accepts.'
          description: 'Look for a client that leaks connections, or raise LimitNOFILE.'
      - alert: QuoinRefusingClients
        expr: rate(quoin_client_connections_refused_total[5m]) + rate(quoin_client_calls_refused_total[5m]) + rate(quoin_unfinished_requests_refused_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refuses connections or calls.'
          description: 'The panel "Limits in use" shows which limit is reached; docs/reference/metrics.md explains it.'
      - alert: QuoinCheckpointsTooSlow
        expr: rate(quoin_held_turns_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Writes on {{ $labels.instance }} wait for checkpoints.'
          description: 'Check that its disk has free space, and that nothing else keeps the disk busy.'
      - alert: QuoinWatchersBehind
        expr: etcd_debugging_mvcc_slow_watcher_total > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Watchers on {{ $labels.instance }} do not keep up.'
          description: 'Look for a client that does not read. `etcdctl top --watched` shows what is watched.'

  # Silent without a witness.
  - name: quoin-witness
    rules:
      # Only the leader's view counts: a member that is cut off may report an old record.
      - alert: QuoinRunningOnHalf
        expr: quoin_witness_excluded_voters > 0 and etcd_server_is_leader == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'New writes of {{ $labels.job }} are on only half of its voters.'
          description: '`etcdctl witness status` names the excluded members. Start or reconnect them.'
      - alert: QuoinWitnessUnusable
        expr: quoin_witness_needed == 1 and quoin_witness_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot use the witness, so a member failure may stop writes.'
          description: '`etcdctl witness status` on that member shows the error. Start the witness, or replace it with `etcdctl witness set`.'

  # Silent where backups were never on. One member ships them, so these look at the whole job.
  - name: quoin-backup
    rules:
      - alert: QuoinBackupFailing
        expr: sum by (job) (increase(quoin_backup_failures_total[15m])) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: 'Backups of {{ $labels.job }} keep failing.'
          description: 'The log of the member that ships them has the reason.'
      # The second half is for a gap that was counted at the start, before the first scrape.
      - alert: QuoinBackupGap
        expr: increase(quoin_backup_gaps_total[1h]) > 0 or (quoin_backup_gaps_total > 0 and time() - process_start_time_seconds < 3600)
        labels: {severity: warning}
        annotations:
          summary: 'Some revisions cannot be restored from the backups of {{ $labels.instance }}.'
          description: '`etcdutl backup verify` names what is damaged, and `etcdutl backup list` shows what other members have.'
      # An idle member advances this time too.
      - alert: QuoinBackupBehind
        expr: time() - max by (job) (quoin_backup_last_shipped_timestamp_seconds) > 10 * 60
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The backup of {{ $labels.job }} is more than 10 minutes behind.'
          description: 'Check that the cluster has a leader, and that the members can write to the backup location.'
      - alert: QuoinBackupSnapshotOld
        expr: time() - max by (job) (quoin_backup_last_snapshot_timestamp_seconds) > 12 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'The newest backup snapshot of {{ $labels.job }} is more than 12 hours old.'
          description: 'Read the log of the member that ships backups. Meanwhile use `etcdctl snapshot save`.'
      - alert: QuoinBackupNotVerified
        expr: time() - max by (job) (quoin_backup_last_verified_timestamp_seconds) > 24 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'No backup of {{ $labels.job }} was verified for a day.'
          description: 'Read the log of the member that ships backups, and try a restore.'
      # Each member prunes its own timeline. The metric is absent with --backup-retention=0.
      - alert: QuoinBackupNotPruned
        expr: time() - quoin_backup_last_pruned_timestamp_seconds > 24 * 3600
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has not pruned its backups for a day, so they keep growing.'
          description: 'Its log has the reason. Check that it may delete objects, and that its test restores pass.'
      - alert: QuoinBackupStopped
        expr: max by (job) (last_over_time(quoin_backup_shipped_revision[2d])) unless max by (job) (quoin_backup_shipped_revision)
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: 'No member of {{ $labels.job }} reports backups any more.'
          description: 'Give all members the same backup settings. If backups were turned off on purpose, silence this for two days.'
