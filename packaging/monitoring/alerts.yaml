# Alert rules for Prometheus, for clusters of Quorate and of etcd. They add to the rules of etcd's mixin, which work unchanged
# (contrib/mixin in etcd's repository). docs/troubleshooting.md says what to do after each alert.
groups:
  - name: quorate
    rules:
      # Members that are down have no metrics, so the clusters are those that had metrics within a day.
      - alert: QuorateNoQuorum
        expr: |
          max by (job) (present_over_time(etcd_server_has_leader[1d]))
            unless max by (job) (etcd_server_has_leader) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No member of {{ $labels.job }} reports a leader, so the cluster cannot serve.
          description: A majority of the members is down or cut off. Start them, or repair the network.

      - alert: QuorateMemberDown
        expr: |
          max by (job, instance) (etcd_server_has_leader == 0
            or up == 0 and on (job, instance) present_over_time(etcd_server_has_leader[1d]))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is down, or has no leader."
          description: The cluster tolerates one failure fewer. Start the member, repair its network, or replace it.

      - alert: QuorateRefusesWrites
        expr: max by (job) (etcd_debugging_server_alarms{alarm_type="NOSPACE"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The cluster refuses writes, because a member has no space.
          description: A database has reached its quota, or a disk is nearly full. Compact, or free the disk; a member of etcd also needs a defragmentation and a disarm. A compaction drops the history that undelete needs, so save a snapshot first.

      - alert: QuorateSteppedAside
        expr: quorate_server_stepped_aside == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} takes no part in its cluster, because its volume is nearly full."
          description: Free space on its volume, or enlarge it. The member then returns by itself.

      - alert: QuorateCorrupt
        expr: max by (job) (etcd_debugging_server_alarms{alarm_type="CORRUPT"}) > 0
        labels:
          severity: critical
        annotations:
          summary: A member has other data than the others.
          description: "`etcdctl alarm list` names the member. Replace it, unless --auto-repair=diverged does."

      # A repair begins within seconds if it can.
      - alert: QuorateDatabaseDamaged
        expr: quorate_database_damaged == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The database of {{ $labels.instance }} is damaged, and is not being repaired.
          description: A repair needs --auto-repair, and a sound majority among the other members. Without one, restore a backup.

      - alert: QuorateMendingTakesLong
        expr: max by (job, instance) (quorate_mending) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has been repairing its database, or waiting to join, for ten minutes."
          description: It needs a majority of the other members, or all initial members. Their answers are in its log, at "waiting for a majority".

      - alert: QuorateNotCompacted
        expr: |
          etcd_mvcc_db_total_size_in_use_in_bytes > 0.5 * etcd_server_quota_backend_bytes
            and changes(etcd_debugging_mvcc_compact_revision[1d]) == 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The database of {{ $labels.instance }} grows, and no old revision was removed for a day.
          description: "Set --auto-compaction-retention, or compact regularly. Without an archive, undelete reaches back only to the last compaction."

      - alert: QuoratePrefixNearLimit
        expr: max by (job, prefix) (quorate_prefix_bytes / quorate_prefix_limit_bytes) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The prefix {{ $labels.prefix }} has {{ $value | humanizePercentage }} of its limit.
          description: At the limit, its puts are refused. Delete keys and compact, or raise the limit in --prefix-limits-file.

      - alert: QuoratePrefixRulesInvalid
        expr: quorate_prefix_rules_invalid == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses its --prefix-limits-file, and would not start again with it."
          description: The old limits stay. The log of the member names the line.

      - alert: QuorateMemberBehind
        expr: |
          max by (job) (etcd_server_proposals_committed_total)
            - on (job) group_right () etcd_server_proposals_applied_total > 10000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind the others."
          description: Its disk, its processor or its network is too slow, or it cannot reach the leader.

      - alert: QuorateLateHeartbeats
        expr: rate(etcd_server_heartbeat_send_failures_total[5m]) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The leader {{ $labels.instance }} sends heartbeats too late.
          description: Its disk or its processor is overloaded. Elections may follow.

      - alert: QuorateRestarts
        expr: changes(process_start_time_seconds[1h]) > 3 and on (job, instance) etcd_server_id
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has been restarted {{ $value }} times within an hour."
          description: The last lines of its log before each start have the reason.

      - alert: QuorateFileDescriptors
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) etcd_server_id
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          description: It will refuse new connections. Raise LimitNOFILE, or find the clients that open so many.

      # Only members of Quorate have these metrics. A short-lived certificate counts only in the last fifth of its life.
      - alert: QuorateCertificateEnds
        expr: |
          quorate_tls_certificate_not_after_seconds - time()
            < clamp_max((quorate_tls_certificate_not_after_seconds - quorate_tls_certificate_not_before_seconds) / 5, 30 * 86400)
        labels:
          severity: warning
        annotations:
          summary: The certificate in --{{ $labels.flag }} of {{ $labels.instance }} ends soon, or has ended.
          description: Replace the file and its key. No restart is needed.

      # Members that do not write the archive learn of its progress only every few seconds, so the lowest lag counts. A member
      # without a leader gets no changes, and its lag says nothing about the others.
      - alert: QuorateArchiveBehind
        expr: |
          (min by (job) (quorate_archive_lag_seconds and on (job, instance) etcd_server_has_leader == 1)
            or min by (job) (quorate_archive_lag_seconds)) > 30
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The changes of {{ $labels.job }} do not reach the archive.
          description: The reason is in the log, at "cannot write to the archive".

      - alert: QuorateArchiveUnreachable
        expr: quorate_archive_lag_seconds > 120 and on (job) min by (job) (quorate_archive_lag_seconds) <= 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use the archive, although another member can."
          description: The reason is in its log, at "cannot write to the archive".

      - alert: QuorateArchiveLostStates
        expr: sum by (job) (increase(quorate_archive_losses_total[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: Some states of {{ $labels.job }} cannot be restored from the archive.
          description: "`quorateutl archive verify` names them. The members have begun a new series."

      - alert: QuorateAuditLogIncomplete
        expr: increase(quorate_audit_dropped_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: The audit log of {{ $labels.instance }} has lost lines.
          description: A client floods it, or its output is full, failing or too slow.

      - alert: QuorateHistoryConflict
        expr: quorate_history_conflict == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses peers that have another lineage."
          description: A volume may be missing or rolled back. The member's log output names the command that decides.

      - alert: QuorateLearnerWaits
        expr: etcd_server_is_learner == 1 unless on (job, instance) quorate_server_is_standby == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has been a learner for an hour."
          description: "It does not count for the majority. Promote it with `etcdctl member promote`, or remove it."

      # Releases of Quorate report the same version of etcd, and members of etcd have no release of Quorate.
      - alert: QuorateUpgradeUnfinished
        expr: |
          count by (job) (count by (job, server_version, quorate_version) (
            etcd_server_version * on (job, instance) group_left (quorate_version) quorate_build_info
              or on (job, instance) etcd_server_version)) > 1
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: The members have had different versions for a day.
          description: New features stay off until all members are upgraded.
