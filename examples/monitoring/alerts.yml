# Prometheus alert rules for keepfs. Each job is one cluster, and its name contains `keepfs`.
# The thresholds suit a LAN and the default timeouts. See docs/operations/monitoring.md.

groups:
  # The verdict of `keepfs status`. These two rules also cover the problems that have no rule below.
  - name: keepfs-verdict
    rules:
      - alert: KeepfsCritical
        expr: max by (job, instance) (keepfs_problems{severity="critical"}) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} critical problems"
          description: "`keepfs status` on that host gives the causes and the remedies."

      - alert: KeepfsWarning
        expr: max by (job) (keepfs_problems{severity="warning"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A host of {{ $labels.job }} has {{ $value }} warnings"
          description: >-
            `keepfs_problems` names the host, and `keepfs status` there gives the remedies.

  - name: keepfs-cluster
    rules:
      - alert: KeepfsNoQuorum
        expr: max by (job) (keepfs_has_quorum) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.job }} has no quorum"
          description: >-
            Writes fail and locks are lost. Run `keepfs status`, and start or reconnect the replicas
            that it names.

      - alert: KeepfsClusterDown
        expr: |-
          max by (job) (up{job=~".*keepfs.*"}) == 0
          or absent(up{job=~".*keepfs.*"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No host of a keepfs cluster can be scraped"
          description: >-
            Check the daemons, the network, and the targets and name of the Prometheus job.

      - alert: KeepfsHostDown
        expr: up{job=~".*keepfs.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "Run `systemctl status keepfs` on the host, and read its log."

      - alert: KeepfsHostCutOff
        expr: keepfs_has_quorum == 0 and on (job) keepfs_has_quorum == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no quorum, although other hosts have one"
          description: >-
            The host cannot write, and serves an outdated tree. Run `keepfs doctor` on it.

      - alert: KeepfsMemberDown
        expr: |-
          max by (job, member) (keepfs_member_up and on (job, instance) keepfs_is_leader == 1) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The leader of {{ $labels.job }} does not hear from {{ $labels.member }}"
          description: >-
            The cluster tolerates one failure fewer. Start the replica, or use `keepfs member
            replace`.

      - alert: KeepfsMemberLagging
        expr: max by (job, member) (keepfs_member_lag_entries and keepfs_member_up == 1) > 10000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.member }} lacks {{ $value }} log entries"
          description: "Check the member's disk and its network."

      - alert: KeepfsFrequentElections
        expr: max by (job) (changes(keepfs_term[15m])) > 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }} keeps changing its leader"
          description: "Look for an overloaded host or packet loss, or raise `election_timeout`."

      - alert: KeepfsClockSkew
        expr: min by (job, member) (abs(keepfs_member_clock_offset_seconds)) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.member }} is off by {{ $value | humanizeDuration }}"
          description: "Repair the member's time synchronization."

      - alert: KeepfsMixedVersions
        expr: count by (job) (count by (job, version) (keepfs_build_info{kind="replica"})) > 1
        for: 4h
        labels:
          severity: warning
        annotations:
          summary: "The replicas of {{ $labels.job }} run different versions"
          description: "Finish the upgrade: restart the remaining replicas, one at a time."

      - alert: KeepfsTreeNearlyFull
        expr: |-
          max by (job) (keepfs_tree_bytes / keepfs_tree_bytes_max) >= 0.90
          or max by (job) (keepfs_tree_inodes / keepfs_tree_inodes_max) >= 0.90
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The tree of {{ $labels.job }} is {{ $value | humanizePercentage }} full"
          description: >-
            Writes fail with ENOSPC at the limit. Remove files, or raise it with `keepfs limits`.

      - alert: KeepfsLockWaitTooLong
        expr: |-
          max by (job) (keepfs_oldest_lock_waiter_age_seconds and keepfs_has_quorum == 1) > 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            A process has waited {{ $value | humanizeDuration }} for a lock in {{ $labels.job }}
          description: >-
            Find the holder with `keepfs locks`. If it hangs, stop it or use `keepfs unlock`.

      - alert: KeepfsOldEnsembleServing
        expr: max by (job) (keepfs_old_ensemble_serving) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The ZooKeeper ensemble from before the cut-over serves again"
          description: >-
            Stop and disable its members. Their clients do not share locks with keepfs's.

      - alert: KeepfsKeyFileWrong
        expr: max by (job) (keepfs_wrong_key_files) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A replica's key file lacks the cluster's key"
          description: >-
            Read `keepfs status`, and put the cluster's key back.

      - alert: KeepfsMountLost
        expr: max by (job, host) (keepfs_mount_lost) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.host }} has lost its mount"
          description: >-
            Programs there may use the bare directory. Mount the tree again.

      - alert: KeepfsObserverMissing
        expr: |-
          max by (job, host) (
            keepfs_observer_missing and on (job, instance) keepfs_has_quorum == 1
          ) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The observer {{ $labels.host }} has no session"
          description: >-
            Start or reconnect it. If it is retired, remove its file in /backup/.observers.

      - alert: KeepfsJobFailed
        expr: |-
          max by (job) (
            keepfs_failed_jobs and on (job, instance) keepfs_has_quorum == 1
          ) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} jobs of `keepfs once` have failed in {{ $labels.job }}"
          description: >-
            `keepfs status` names the job. Correct it, and run it again with `--retry`.

      - alert: KeepfsDiskFilling
        expr: max by (job, member) (keepfs_disk_filling) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.member }} is filling up"
          description: >-
            A replica stops when its disk is full. Free some space, or keep fewer backups.

  - name: keepfs-hosts
    rules:
      - alert: KeepfsRestarting
        expr: changes(keepfs_start_time_seconds[30m]) > 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps restarting"
          description: >-
            Look for a panic or a full disk in its log, and for an OOM kill in the kernel log.

      - alert: KeepfsChangesFailing
        expr: rate(keepfs_failures_total[5m]) > 0 and keepfs_has_quorum == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Changes on {{ $labels.instance }} keep failing although it has a quorum"
          description: "Look for timeouts and lost sessions in its log."

      - alert: KeepfsSlowChanges
        expr: histogram_quantile(0.99, rate(keepfs_change_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            1% of the changes on {{ $labels.instance }} take over {{ $value | humanizeDuration }}
          description: >-
            Compare the log sync and round-trip times. If both are low, look for an overloaded host
            with a mount.

      - alert: KeepfsDiskStalled
        expr: keepfs_disk_stalled_seconds > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk under {{ $labels.data }} on {{ $labels.instance }} is stalled"
          description: >-
            The cluster tolerates one failure fewer. Check the device and the kernel log.

      - alert: KeepfsSlowDisk
        expr: histogram_quantile(0.99, rate(keepfs_log_sync_seconds_bucket[5m])) > 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            1% of the log syncs on {{ $labels.instance }} take over {{ $value | humanizeDuration }}
          description: "Move the data directory to a faster or less busy disk."

      - alert: KeepfsSlowNetwork
        expr: keepfs_peer_round_trip_seconds > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            A round trip from {{ $labels.instance }} to {{ $labels.member }} takes {{ $value |
            humanizeDuration }}
          description: >-
            Look for a saturated link. If the hosts are far apart, raise this threshold and
            `election_timeout`.

      - alert: KeepfsZooKeeperNearlyFull
        expr: keepfs_zookeeper_connections / keepfs_zookeeper_connections_max > 0.85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its ZooKeeper
            connections
          description: >-
            Look for a client that leaks connections, or spread the clients over more hosts.

  - name: keepfs-backups
    rules:
      - alert: KeepfsBackupAlarm
        expr: max by (job, node) (keepfs_backup_alarms) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The backup of {{ $labels.node }} is overdue, lacks copies or cannot run"
          description: >-
            `keepfs backup status` gives the reason. Correct it, and run the backup again.

      - alert: KeepfsBackupFailing
        expr: max by (job, node) (keepfs_backup_failing) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The backup of {{ $labels.node }} has failed, or has never been made"
          description: >-
            `keepfs backup status` gives the reason. Correct it, and run the backup again.

      - alert: KeepfsBackupSuspect
        expr: max by (job, node) (keepfs_backup_failures) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The newest snapshot of {{ $labels.node }} is suspect or bad"
          description: >-
            Read `keepfs backup status`, check the program that writes the backup, and run it again.

      - alert: KeepfsBackupFilesMissing
        expr: keepfs_backup_missing_files > 0
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has lacked backup files for two hours"
          description: >-
            Check its free disk space and its log. A new replica may still be copying.

      - alert: KeepfsBackupFilesLost
        expr: max by (job) (keepfs_backup_lost_files) > 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: "No replica of {{ $labels.job }} has some backup files"
          description: >-
            Start any replica that is down. Find the damaged snapshots with `keepfs backup verify`,
            and back up again.

      - alert: KeepfsBackupDiskDamaged
        expr: increase(keepfs_backup_damaged_files_total[1h]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found damaged backup files"
          description: >-
            keepfs repairs them from other copies. Check the disk, or the bucket, that its log
            names.
