# For `promtool test rules`: which alerts fire for which series, and that no other does.
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  - name: half an hour without trouble, then all of it
    interval: 1m
    input_series:
      - {series: 'up{job="etcd",instance="a"}', values: '1x30 0x30'}
      - {series: 'up{job="etcd",instance="not-quoin"}', values: '0x60'}
      - {series: 'quoin_build_info{job="etcd",instance="a"}', values: '1x30 stale'}
      - {series: 'etcd_server_has_leader{job="etcd",instance="a"}', values: '1x30 0x30'}
      - {series: 'etcd_debugging_server_alarms{job="etcd",instance="a"}', values: '0x30 1x30'}
      - {series: 'quoin_quota_warning{job="etcd",percent="75"}', values: '1x60'}
      - {series: 'quoin_quota_warning{job="etcd",percent="85"}', values: '0x30 1x30'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd",instance="a"}', values: '1000000000x60'}
      - {series: 'quoin_disk_headroom_bytes{job="etcd",instance="a"}', values: '380000000x30 370000000x30'}
      - {series: 'quoin_member_withdrawn{job="etcd",member_id="1",reason="diverged"}', values: '_x31 1x30'}
      - {series: 'quoin_history_conflicts{job="etcd",instance="a"}', values: '0x30 1x30'}
      - {series: 'quoin_checkpoints_failing{job="etcd",instance="a"}', values: '0x29 1x31'}
      - {series: 'quoin_snap_db_is_late{job="etcd",instance="a"}', values: '0x30 1x30'}
      - {series: 'quoin_requests_waiting{job="etcd",instance="a"}', values: '40x30 60x30'}
      - {series: 'quoin_requests_waiting_max{job="etcd",instance="a"}', values: '100x60'}
      - {series: 'quoin_client_connections{job="etcd",instance="a"}', values: '70x30 90x30'}
      - {series: 'quoin_client_connections_max{job="etcd",instance="a"}', values: '100x60'}
      - {series: 'quoin_client_connections_refused_total{job="etcd",instance="a"}', values: '3x60'}
      - {series: 'quoin_client_calls_refused_total{job="etcd",instance="a"}', values: '0x30 1+1x30'}
      - {series: 'quoin_unfinished_requests_refused_total{job="etcd",instance="a"}', values: '0x60'}
      - {series: 'quoin_disk_pressure{job="etcd",instance="a"}', values: '1x30 2x30'}
      - {series: 'quoin_held_turns_total{job="etcd",instance="a"}', values: '5x30 6+1x30'}
      - {series: 'etcd_debugging_mvcc_slow_watcher_total{job="etcd",instance="a"}', values: '0x30 1x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="QuoinMemberDown"}', value: 1}
          - {labels: '{alertname="QuoinMemberWithdrawn"}', value: 1}
          - {labels: '{alertname="QuoinNoLeader"}', value: 1}
          - {labels: '{alertname="QuoinAlarmRaised"}', value: 1}
          - {labels: '{alertname="QuoinQuotaNearlyFull"}', value: 1}
          - {labels: '{alertname="QuoinDiskNearlyFull"}', value: 1}
          - {labels: '{alertname="QuoinDiskFull"}', value: 1}
          - {labels: '{alertname="QuoinHistoryConflict"}', value: 1}
          - {labels: '{alertname="QuoinCheckpointsFailing"}', value: 1}
          - {labels: '{alertname="QuoinDatabaseFileLate"}', value: 1}
          - {labels: '{alertname="QuoinRequestQueueFilling"}', value: 1}
          - {labels: '{alertname="QuoinConnectionsNearLimit"}', value: 1}
          - {labels: '{alertname="QuoinRefusingClients"}', value: 1}
          - {labels: '{alertname="QuoinCheckpointsTooSlow"}', value: 1}
          - {labels: '{alertname="QuoinWatchersBehind"}', value: 1}
  - name: another member takes over the backups, then none ships
    interval: 1m
    input_series:
      - {series: 'quoin_backup_last_shipped_timestamp_seconds{job="etcd",instance="a"}', values: '0+60x30 1800x40 stale'}
      - {series: 'quoin_backup_last_shipped_timestamp_seconds{job="etcd",instance="b"}', values: '_x32 1920+60x40 stale'}
      - {series: 'quoin_backup_shipped_revision{job="etcd",instance="a"}', values: '0+1x30 stale'}
      - {series: 'quoin_backup_shipped_revision{job="etcd",instance="b"}', values: '_x32 32+1x40 stale'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 110m
        exp_samples:
          - {labels: '{alertname="QuoinBackupStopped"}', value: 1}
  - name: one failure, then nothing can be shipped
    interval: 1m
    input_series:
      - {series: 'quoin_backup_last_shipped_timestamp_seconds{job="etcd",instance="a"}', values: '0+60x60 3600x60'}
      - {series: 'quoin_backup_shipped_revision{job="etcd",instance="a"}', values: '7x120'}
      - {series: 'quoin_backup_failures_total{job="etcd",instance="a"}', values: '0x10 1x49 2+1x60'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 100m
        exp_samples:
          - {labels: '{alertname="QuoinBackupFailing"}', value: 1}
          - {labels: '{alertname="QuoinBackupBehind"}', value: 1}
  - name: a gap while running, and one at the start
    interval: 1m
    input_series:
      - {series: 'quoin_backup_gaps_total{job="etcd",instance="a"}', values: '0x10 1x100'}
      - {series: 'quoin_backup_gaps_total{job="etcd",instance="b"}', values: '1x110'}
      - {series: 'process_start_time_seconds{job="etcd",instance="b"}', values: '0x110'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuoinBackupGap"}', value: 2}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 100m
        exp_samples: []
  - name: backups grow old
    interval: 5m
    input_series:
      - {series: 'quoin_backup_last_snapshot_timestamp_seconds{job="etcd",instance="a"}', values: '1x320'}
      - {series: 'quoin_backup_last_verified_timestamp_seconds{job="etcd",instance="a"}', values: '1x320'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 11h
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14h
        exp_samples:
          - {labels: '{alertname="QuoinBackupSnapshotOld"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 26h
        exp_samples:
          - {labels: '{alertname="QuoinBackupSnapshotOld"}', value: 1}
          - {labels: '{alertname="QuoinBackupNotVerified"}', value: 1}
  - name: one member stops pruning
    interval: 5m
    input_series:
      - {series: 'quoin_backup_last_pruned_timestamp_seconds{job="etcd",instance="a"}', values: '1x330'}
      - {series: 'quoin_backup_last_pruned_timestamp_seconds{job="etcd",instance="b"}', values: '0+300x330'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 23h
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 27h
        exp_samples:
          - {labels: '{alertname="QuoinBackupNotPruned"}', value: 1}
  - name: a witness is ready, then fails while one of two voters is excluded
    interval: 1m
    input_series:
      - {series: 'etcd_server_is_leader{job="etcd",instance="a"}', values: '1x60'}
      - {series: 'quoin_witness_needed{job="etcd",instance="a"}', values: '1x60'}
      - {series: 'quoin_witness_ready{job="etcd",instance="a"}', values: '1x30 0x30'}
      - {series: 'quoin_witness_excluded_voters{job="etcd",instance="a"}', values: '0x30 1x30'}
      - {series: 'etcd_server_is_leader{job="etcd",instance="stale"}', values: '0x60'}
      - {series: 'quoin_witness_excluded_voters{job="etcd",instance="stale"}', values: '1x60'}
      - {series: 'quoin_witness_needed{job="etcd",instance="learner"}', values: '0x60'}
      - {series: 'quoin_witness_ready{job="etcd",instance="learner"}', values: '0x60'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="QuoinRunningOnHalf"}', value: 1}
          - {labels: '{alertname="QuoinWitnessUnusable"}', value: 1}

  - name: a voter stays impaired across a leader change
    interval: 1m
    input_series:
      - {series: 'quoin_impaired_voters{job="etcd",instance="a"}', values: '0x30 1x6 0x22'}
      - {series: 'quoin_impaired_voters{job="etcd",instance="b"}', values: '0x37 1x22'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="QuoinVoterImpaired"}', value: 1}

  - name: the disk of a member hangs, and no leader reports it
    interval: 1m
    input_series:
      - {series: 'quoin_impaired_voters{job="etcd",instance="a"}', values: '0x60'}
      - {series: 'quoin_disk_stalled{job="etcd",instance="a"}', values: '0x30 1x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="QuoinVoterImpaired"}', value: 1}

  - name: a read replica cannot reach the leader
    interval: 1m
    input_series:
      - {series: 'quoin_impaired_voters{job="etcd",instance="a"}', values: '0x60'}
      - {series: 'quoin_leader_unreachable{job="etcd",instance="r"}', values: '0x30 1x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="QuoinVoterImpaired"}', value: 1}

  - name: one certificate is renewed in time, and one is not
    interval: 1m
    input_series:
      - {series: 'quoin_certificate_expiry_timestamp_seconds{flag="cert-file"}', values: '1816200x35 33000000x25'}
      - {series: 'quoin_certificate_expiry_timestamp_seconds{flag="peer-cert-file"}', values: '1816200x60'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="QuoinCertificateExpiring"}', value: 1}
