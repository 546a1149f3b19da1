# Unit tests of the alert rules, for `promtool test rules`. Each case has healthy series beside the
# faulty ones, and lists all alerts that fire: none at first, and later only those for the fault.

rule_files:
  - ../../../examples/monitoring/alerts.yml

tests:
  - name: KeepfsNoQuorum
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_has_quorum{job="keepfs", instance="a"}
        values: 0x60
      - series: keepfs_has_quorum{job="keepfs", instance="b"}
        values: 0x60
      - series: keepfs_has_quorum{job="keepfs-other", instance="a"}
        values: 1x60
    promql_expr_test:
      - expr: &firing sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 0m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsNoQuorum", job="keepfs"}'
            value: 1

  - name: KeepfsCritical and KeepfsWarning
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_problems{job="keepfs", instance="a", severity="critical"}
        values: 1x60
      - series: keepfs_problems{job="keepfs", instance="a", severity="warning"}
        values: 0x60
      - series: keepfs_problems{job="keepfs-2", instance="a", severity="critical"}
        values: 0x60
      - series: keepfs_problems{job="keepfs-2", instance="a", severity="warning"}
        values: 2x60
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsCritical", job="keepfs", instance="a"}'
            value: 1
          - labels: '{alertname="KeepfsWarning", job="keepfs-2"}'
            value: 1

  - name: KeepfsClusterDown
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 0x60
      - series: up{job="keepfs-2", instance="a"}
        values: 1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsClusterDown", job="keepfs"}'
            value: 1
          - labels: '{alertname="KeepfsHostDown", job="keepfs", instance="a"}'
            value: 1

  - name: KeepfsClusterDown without a job
    interval: 1m
    input_series:
      - series: up{job="postgres", instance="a"}
        values: 1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsClusterDown"}'
            value: 1

  - name: KeepfsHostDown
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: up{job="keepfs", instance="b"}
        values: 0x60
      - series: up{job="postgres", instance="a"}
        values: 0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsHostDown", job="keepfs", instance="b"}'
            value: 1

  - name: KeepfsHostCutOff
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_has_quorum{job="keepfs", instance="a"}
        values: 1x60
      - series: keepfs_has_quorum{job="keepfs", instance="b"}
        values: 0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsHostCutOff", job="keepfs", instance="b"}'
            value: 1

  - name: KeepfsMemberDown
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_is_leader{job="keepfs", instance="a"}
        values: 1x60
      - series: keepfs_is_leader{job="keepfs", instance="b"}
        values: 0x60
      - series: keepfs_member_up{job="keepfs", instance="a", member="a"}
        values: 1x60
      - series: keepfs_member_up{job="keepfs", instance="a", member="b"}
        values: 0x60
      - series: keepfs_member_up{job="keepfs", instance="b", member="a"}
        values: 0x60
      - series: keepfs_member_up{job="keepfs", instance="b", member="b"}
        values: 1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsMemberDown", job="keepfs", member="b"}'
            value: 1

  - name: KeepfsMemberLagging
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_member_up{job="keepfs", instance="a", member="b"}
        values: 1x60
      - series: keepfs_member_lag_entries{job="keepfs", instance="a", member="b"}
        values: 20000x60
      - series: keepfs_member_up{job="keepfs", instance="a", member="c"}
        values: 1x60
      - series: keepfs_member_lag_entries{job="keepfs", instance="a", member="c"}
        values: 50x60
      - series: keepfs_member_up{job="keepfs", instance="a", member="d"}
        values: 0x60
      - series: keepfs_member_lag_entries{job="keepfs", instance="a", member="d"}
        values: 20000x60
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsMemberLagging", job="keepfs", member="b"}'
            value: 1

  - name: KeepfsFrequentElections
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_term{job="keepfs", instance="a"}
        values: 1+1x60
      - series: keepfs_term{job="keepfs-restarted", instance="a"}
        values: 1x20 2 3 4x40
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsFrequentElections", job="keepfs"}'
            value: 1

  - name: KeepfsClockSkew
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_member_clock_offset_seconds{job="keepfs", instance="a", member="a"}
        values: 0.01x60
      - series: keepfs_member_clock_offset_seconds{job="keepfs", instance="a", member="b"}
        values: -5x60
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsClockSkew", job="keepfs", member="b"}'
            value: 1

  - name: KeepfsMixedVersions
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_build_info{job="keepfs", instance="a", kind="replica", version="1"}
        values: 1x300
      - series: keepfs_build_info{job="keepfs", instance="b", kind="replica", version="2"}
        values: 1x300
      - series: keepfs_build_info{job="keepfs-2", instance="a", kind="replica", version="2"}
        values: 1x300
      - series: keepfs_build_info{job="keepfs-2", instance="b", kind="observer", version="1"}
        values: 1x300
    promql_expr_test:
      - expr: *firing
        eval_time: 239m
      - expr: *firing
        eval_time: 250m
        exp_samples:
          - labels: '{alertname="KeepfsMixedVersions", job="keepfs"}'
            value: 1

  - name: KeepfsTreeNearlyFull
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_tree_bytes{job="keepfs", instance="a"}
        values: 90x60
      - series: keepfs_tree_bytes_max{job="keepfs", instance="a"}
        values: 100x60
      - series: keepfs_tree_inodes{job="keepfs-2", instance="a"}
        values: 90x60
      - series: keepfs_tree_inodes_max{job="keepfs-2", instance="a"}
        values: 100x60
      - series: keepfs_tree_bytes{job="keepfs-3", instance="a"}
        values: 80x60
      - series: keepfs_tree_bytes_max{job="keepfs-3", instance="a"}
        values: 100x60
      - series: keepfs_tree_inodes{job="keepfs-3", instance="a"}
        values: 80x60
      - series: keepfs_tree_inodes_max{job="keepfs-3", instance="a"}
        values: 100x60
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsTreeNearlyFull", job="keepfs"}'
            value: 1
          - labels: '{alertname="KeepfsTreeNearlyFull", job="keepfs-2"}'
            value: 1

  - name: KeepfsLockWaitTooLong
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_has_quorum{job="keepfs", instance="a"}
        values: 1x60
      - series: keepfs_oldest_lock_waiter_age_seconds{job="keepfs", instance="a"}
        values: 4000+60x60
      - series: keepfs_has_quorum{job="keepfs-2", instance="a"}
        values: 1x60
      - series: keepfs_oldest_lock_waiter_age_seconds{job="keepfs-2", instance="a"}
        values: 0+60x60
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsLockWaitTooLong", job="keepfs"}'
            value: 1

  - name: KeepfsRestarting
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_start_time_seconds{job="keepfs", instance="a"}
        values: 1x10 2x50
      - series: keepfs_start_time_seconds{job="keepfs", instance="b"}
        values: 1+60x60
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsRestarting", job="keepfs", instance="b"}'
            value: 1

  - name: KeepfsChangesFailing
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_has_quorum{job="keepfs", instance="a"}
        values: 1x60
      - series: keepfs_has_quorum{job="keepfs", instance="b"}
        values: 1x60
      - series: keepfs_failures_total{job="keepfs", instance="a"}
        values: 0x25 9x35
      - series: keepfs_failures_total{job="keepfs", instance="b"}
        values: 0+1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsChangesFailing", job="keepfs", instance="b"}'
            value: 1

  - name: KeepfsSlowChanges
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_change_duration_seconds_bucket{job="keepfs", instance="a", le="0.5"}
        values: 0+100x60
      - series: keepfs_change_duration_seconds_bucket{job="keepfs", instance="a", le="+Inf"}
        values: 0+100x60
      - series: keepfs_change_duration_seconds_bucket{job="keepfs", instance="b", le="0.5"}
        values: 0+1x60
      - series: keepfs_change_duration_seconds_bucket{job="keepfs", instance="b", le="1"}
        values: 0+100x60
      - series: keepfs_change_duration_seconds_bucket{job="keepfs", instance="b", le="+Inf"}
        values: 0+100x60
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsSlowChanges", job="keepfs", instance="b"}'
            value: 1

  - name: KeepfsDiskStalled
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_disk_stalled_seconds{job="keepfs", instance="a", data="/data"}
        values: 1+60x60
      - series: keepfs_disk_stalled_seconds{job="keepfs", instance="b", data="/data"}
        values: 0x29 2 0x29
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsDiskStalled", job="keepfs", instance="a", data="/data"}'
            value: 1

  - name: KeepfsSlowDisk
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_log_sync_seconds_bucket{job="keepfs", instance="a", le="0.2"}
        values: 0+100x60
      - series: keepfs_log_sync_seconds_bucket{job="keepfs", instance="a", le="+Inf"}
        values: 0+100x60
      - series: keepfs_log_sync_seconds_bucket{job="keepfs", instance="b", le="0.2"}
        values: 0+1x60
      - series: keepfs_log_sync_seconds_bucket{job="keepfs", instance="b", le="1"}
        values: 0+100x60
      - series: keepfs_log_sync_seconds_bucket{job="keepfs", instance="b", le="+Inf"}
        values: 0+100x60
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsSlowDisk", job="keepfs", instance="b"}'
            value: 1

  - name: KeepfsSlowNetwork
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_peer_round_trip_seconds{job="keepfs", instance="a", member="b"}
        values: 0.002x60
      - series: keepfs_peer_round_trip_seconds{job="keepfs", instance="b", member="c"}
        values: 0.3x60
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsSlowNetwork", job="keepfs", instance="b", member="c"}'
            value: 1

  - name: KeepfsZooKeeperNearlyFull
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_zookeeper_connections{job="keepfs", instance="a"}
        values: 80x60
      - series: keepfs_zookeeper_connections_max{job="keepfs", instance="a"}
        values: 100x60
      - series: keepfs_zookeeper_connections{job="keepfs", instance="b"}
        values: 90x60
      - series: keepfs_zookeeper_connections_max{job="keepfs", instance="b"}
        values: 100x60
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsZooKeeperNearlyFull", job="keepfs", instance="b"}'
            value: 1

  - name: KeepfsBackupAlarm
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_backup_alarms{job="keepfs", instance="a", node="web"}
        values: 0x60
      - series: keepfs_backup_alarms{job="keepfs", instance="a", node="db"}
        values: 1x60
      - series: keepfs_backup_alarms{job="keepfs", instance="b", node="db"}
        values: 1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsBackupAlarm", job="keepfs", node="db"}'
            value: 1

  - name: KeepfsBackupFailing
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_backup_failing{job="keepfs", instance="a", node="web"}
        values: 0x20 1x10 0x30
      - series: keepfs_backup_failing{job="keepfs", instance="a", node="db"}
        values: 1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsBackupFailing", job="keepfs", node="db"}'
            value: 1

  - name: KeepfsBackupSuspect
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_backup_failures{job="keepfs", instance="a", node="web"}
        values: 0x60
      - series: keepfs_backup_failures{job="keepfs", instance="a", node="db"}
        values: 1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsBackupSuspect", job="keepfs", node="db"}'
            value: 1

  - name: KeepfsBackupFilesMissing
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_backup_missing_files{job="keepfs", instance="a"}
        values: 0x100 9x40 0x100
      - series: keepfs_backup_missing_files{job="keepfs", instance="b"}
        values: 9x300
    promql_expr_test:
      - expr: *firing
        eval_time: 119m
      - expr: *firing
        eval_time: 130m
        exp_samples:
          - labels: '{alertname="KeepfsBackupFilesMissing", job="keepfs", instance="b"}'
            value: 1

  - name: KeepfsBackupFilesLost
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_backup_lost_files{job="keepfs", instance="a"}
        values: 2x60
      - series: keepfs_backup_lost_files{job="keepfs-2", instance="a"}
        values: 0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsBackupFilesLost", job="keepfs"}'
            value: 1

  - name: KeepfsBackupDiskDamaged
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_backup_damaged_files_total{job="keepfs", instance="a"}
        values: 3x60
      - series: keepfs_backup_damaged_files_total{job="keepfs", instance="b"}
        values: 0x10 1x50
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsBackupDiskDamaged", job="keepfs", instance="b"}'
            value: 1

  - name: KeepfsOldEnsembleServing
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_old_ensemble_serving{job="keepfs", instance="a"}
        values: 1x60
      - series: keepfs_old_ensemble_serving{job="keepfs-2", instance="a"}
        values: 0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsOldEnsembleServing", job="keepfs"}'
            value: 1

  - name: KeepfsKeyFileWrong
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_wrong_key_files{job="keepfs", instance="a"}
        values: 1x60
      - series: keepfs_wrong_key_files{job="keepfs-2", instance="a"}
        values: 0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsKeyFileWrong", job="keepfs"}'
            value: 1

  - name: KeepfsMountLost
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_mount_lost{job="keepfs", instance="a", host="b"}
        values: 1x60
      - series: keepfs_mount_lost{job="keepfs-2", instance="a", host="c"}
        values: 0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsMountLost", job="keepfs", host="b"}'
            value: 1

  - name: KeepfsObserverMissing
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_observer_missing{job="keepfs", instance="a", host="b"}
        values: 1x60
      - series: keepfs_observer_missing{job="keepfs-2", instance="a", host="c"}
        values: 0x60
      - series: keepfs_has_quorum{job="keepfs", instance="a"}
        values: 1x60
      - series: keepfs_has_quorum{job="keepfs-2", instance="a"}
        values: 1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsObserverMissing", job="keepfs", host="b"}'
            value: 1

  - name: KeepfsJobFailed
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_failed_jobs{job="keepfs", instance="a"}
        values: 1x60
      - series: keepfs_failed_jobs{job="keepfs-2", instance="a"}
        values: 0x60
      - series: keepfs_has_quorum{job="keepfs", instance="a"}
        values: 1x60
      - series: keepfs_has_quorum{job="keepfs-2", instance="a"}
        values: 1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsJobFailed", job="keepfs"}'
            value: 1

  - name: KeepfsDiskFilling
    interval: 1m
    input_series:
      - series: up{job="keepfs", instance="a"}
        values: 1x300
      - series: keepfs_disk_filling{job="keepfs", instance="a", member="b"}
        values: 1x60
      - series: keepfs_disk_filling{job="keepfs-2", instance="a", member="c"}
        values: 0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="KeepfsDiskFilling", job="keepfs", member="b"}'
            value: 1
