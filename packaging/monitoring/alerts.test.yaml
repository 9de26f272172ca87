# `promtool test rules alerts.test.yaml` runs these tests. Each alert has a case in which it fires; the second member is healthy.
rule_files: [alerts.yaml]
evaluation_interval: 5m
tests:
  - name: one member stops, then a second one, and then the last
    interval: 5m
    input_series:
      - series: etcd_server_has_leader{job="etcd", instance="a"}
        values: 1 stale
      - series: up{job="etcd", instance="a"}
        values: 1 0x8
      - series: etcd_server_has_leader{job="etcd", instance="b"}
        values: 1 1 1 0 0 stale
      - series: up{job="other", instance="c"}
        values: 0x8
    alert_rule_test:
      - alertname: QuorateMemberDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: a}
            exp_annotations:
              summary: a is down, or has no leader.
              description: The cluster tolerates one failure fewer. Start the member, repair its network, or replace it.
      - alertname: QuorateNoQuorum
        eval_time: 10m
      - alertname: QuorateNoQuorum
        eval_time: 20m
        exp_alerts: &no_quorum
          - exp_labels: {severity: critical, job: etcd}
            exp_annotations:
              summary: No member of etcd reports a leader, so the cluster cannot serve.
              description: A majority of the members is down or cut off. Start them, or repair the network.
      - alertname: QuorateNoQuorum
        eval_time: 40m
        exp_alerts: *no_quorum

  - name: two releases of Quorate with the same version of etcd, and a cluster with one release
    interval: 5m
    input_series:
      - series: etcd_server_version{job="etcd", instance="a", server_version="3.7.1"}
        values: 1x330
      - series: quorate_build_info{job="etcd", instance="a", quorate_version="1.0.0"}
        values: 1x330
      - series: etcd_server_version{job="etcd", instance="b", server_version="3.7.1"}
        values: 1x330
      - series: quorate_build_info{job="etcd", instance="b", quorate_version="1.1.0"}
        values: 1x330
      - series: etcd_server_version{job="even", instance="a", server_version="3.7.1"}
        values: 1x330
      - series: quorate_build_info{job="even", instance="a", quorate_version="1.1.0"}
        values: 1x330
      - series: etcd_server_version{job="even", instance="b", server_version="3.7.1"}
        values: 1x330
      - series: quorate_build_info{job="even", instance="b", quorate_version="1.1.0"}
        values: 1x330
    alert_rule_test:
      - alertname: QuorateUpgradeUnfinished
        eval_time: 25h
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd}
            exp_annotations:
              summary: The members have had different versions for a day.
              description: New features stay off until all members are upgraded.

  - name: alarms
    interval: 5m
    input_series:
      - series: etcd_debugging_server_alarms{job="etcd", instance="a", server_id="1", alarm_type="NOSPACE"}
        values: 0 1 0 0
      - series: etcd_debugging_server_alarms{job="etcd", instance="a", server_id="1", alarm_type="CORRUPT"}
        values: 0 0 1 1
      - series: quorate_server_stepped_aside{job="etcd", instance="a"}
        values: 0 1 0 0
      - series: quorate_server_stepped_aside{job="etcd", instance="b"}
        values: 0 0 0 0
    alert_rule_test:
      - alertname: QuorateSteppedAside
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd, instance: a}
            exp_annotations:
              summary: a takes no part in its cluster, because its volume is nearly full.
              description: Free space on its volume, or enlarge it. The member then returns by itself.
      - alertname: QuorateRefusesWrites
        eval_time: 0m
      - alertname: QuorateRefusesWrites
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd}
            exp_annotations:
              summary: The cluster refuses writes, because a member has no space.
              description: A database has reached its quota, or a disk is nearly full. Compact, or free the disk; a member of etcd also needs a defragmentation and a disarm. A compaction drops the history that undelete needs, so save a snapshot first.
      - alertname: QuorateRefusesWrites
        eval_time: 10m
      - alertname: QuorateCorrupt
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd}
            exp_annotations:
              summary: A member has other data than the others.
              description: "`etcdctl alarm list` names the member. Replace it, unless --auto-repair=diverged does."

  - name: limits by prefix
    interval: 5m
    input_series:
      - series: quorate_prefix_bytes{job="etcd", instance="a", prefix="/full/"}
        values: 10 90 90
      - series: quorate_prefix_limit_bytes{job="etcd", instance="a", prefix="/full/"}
        values: 100x2
      - series: quorate_prefix_bytes{job="etcd", instance="a", prefix="/small/"}
        values: 79x2
      - series: quorate_prefix_limit_bytes{job="etcd", instance="a", prefix="/small/"}
        values: 100x2
      - series: quorate_prefix_rules_invalid{job="etcd", instance="a"}
        values: 0 1 1
      - series: quorate_prefix_rules_invalid{job="etcd", instance="b"}
        values: 0x2
    alert_rule_test:
      - alertname: QuoratePrefixNearLimit
        eval_time: 5m
      - alertname: QuoratePrefixNearLimit
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, prefix: /full/}
            exp_annotations:
              summary: The prefix /full/ has 90% of its limit.
              description: At the limit, its puts are refused. Delete keys and compact, or raise the limit in --prefix-limits-file.
      - alertname: QuoratePrefixRulesInvalid
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: a}
            exp_annotations:
              summary: a refuses its --prefix-limits-file, and would not start again with it.
              description: The old limits stay. The log of the member names the line.

  - name: what takes a day
    interval: 5m
    input_series:
      - series: etcd_server_quota_backend_bytes{job="etcd", instance="a"}
        values: 1000x330
      - series: etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="a"}
        values: 600x330
      - series: etcd_debugging_mvcc_compact_revision{job="etcd", instance="a"}
        values: 5x330
      - series: etcd_server_quota_backend_bytes{job="etcd", instance="b"}
        values: 1000x330
      - series: etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="b"}
        values: 600x330
      - series: etcd_debugging_mvcc_compact_revision{job="etcd", instance="b"}
        values: 5+5x330
      - series: etcd_server_version{job="etcd", instance="a", server_version="3.6.1"}
        values: 1x330
      - series: etcd_server_version{job="etcd", instance="b", server_version="3.7.1"}
        values: 1x330
    alert_rule_test:
      - alertname: QuorateNotCompacted
        eval_time: 26h
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: a}
            exp_annotations:
              summary: The database of a grows, and no old revision was removed for a day.
              description: "Set --auto-compaction-retention, or compact regularly. Without an archive, undelete reaches back only to the last compaction."
      - alertname: QuorateUpgradeUnfinished
        eval_time: 25h
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd}
            exp_annotations:
              summary: The members have had different versions for a day.
              description: New features stay off until all members are upgraded.

  - name: a member with many faults, and a healthy one
    interval: 1m
    input_series:
      - series: etcd_server_id{job="etcd", instance="a", server_id="1"}
        values: 1x130
      - series: etcd_server_id{job="etcd", instance="b", server_id="2"}
        values: 1x130
      - series: etcd_server_proposals_committed_total{job="etcd", instance="a"}
        values: 0+0x130
      - series: etcd_server_proposals_committed_total{job="etcd", instance="b"}
        values: 20000+0x130
      - series: etcd_server_proposals_applied_total{job="etcd", instance="a"}
        values: 0+0x130
      - series: etcd_server_proposals_applied_total{job="etcd", instance="b"}
        values: 20000+0x130
      - series: etcd_server_heartbeat_send_failures_total{job="etcd", instance="a"}
        values: 0+60x130
      - series: etcd_server_heartbeat_send_failures_total{job="etcd", instance="b"}
        values: 0+1x130
      - series: process_start_time_seconds{job="etcd", instance="a"}
        values: 0+1x130
      - series: process_start_time_seconds{job="etcd", instance="b"}
        values: 0+0x130
      - series: process_start_time_seconds{job="other", instance="c"}
        values: 0+1x130
      - series: process_open_fds{job="etcd", instance="a"}
        values: 900x130
      - series: process_open_fds{job="etcd", instance="b"}
        values: 100x130
      - series: process_max_fds{job="etcd", instance="a"}
        values: 1000x130
      - series: process_max_fds{job="etcd", instance="b"}
        values: 1000x130
      - series: etcd_server_is_learner{job="etcd", instance="a"}
        values: 1x130
      - series: etcd_server_is_learner{job="etcd", instance="b"}
        values: 0x130
      - series: etcd_server_is_learner{job="etcd", instance="standby"}
        values: 1x130
      - series: quorate_server_is_standby{job="etcd", instance="standby"}
        values: 1x130
      - series: quorate_audit_dropped_total{job="etcd", instance="a"}
        values: 0x25 7x105
    alert_rule_test:
      - alertname: QuorateAuditLogIncomplete
        eval_time: 2h
      - alertname: QuorateAuditLogIncomplete
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: a}
            exp_annotations:
              summary: The audit log of a has lost lines.
              description: A client floods it, or its output is full, failing or too slow.
      - alertname: QuorateMemberBehind
        eval_time: 5m
      - alertname: QuorateMemberBehind
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: a}
            exp_annotations:
              summary: a is 20000 entries behind the others.
              description: Its disk, its processor or its network is too slow, or it cannot reach the leader.
      - alertname: QuorateLateHeartbeats
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: a}
            exp_annotations:
              summary: The leader a sends heartbeats too late.
              description: Its disk or its processor is overloaded. Elections may follow.
      - alertname: QuorateRestarts
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: a}
            exp_annotations:
              summary: a has been restarted 30 times within an hour.
              description: The last lines of its log before each start have the reason.
      - alertname: QuorateFileDescriptors
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: a}
            exp_annotations:
              summary: a uses 90% of its file descriptors.
              description: It will refuse new connections. Raise LimitNOFILE, or find the clients that open so many.
      - alertname: QuorateLearnerWaits
        eval_time: 50m
      - alertname: QuorateLearnerWaits
        eval_time: 2h
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: a}
            exp_annotations:
              summary: a has been a learner for an hour.
              description: "It does not count for the majority. Promote it with `etcdctl member promote`, or remove it."

  - name: certificates of a year, with 20 and with 40 days left, and one of a day that has just begun
    interval: 5m
    input_series:
      - series: quorate_tls_certificate_not_before_seconds{job="etcd", instance="a", flag="cert-file"}
        values: -29808000x2
      - series: quorate_tls_certificate_not_after_seconds{job="etcd", instance="a", flag="cert-file"}
        values: 1728000x2
      - series: quorate_tls_certificate_not_before_seconds{job="etcd", instance="b", flag="cert-file"}
        values: -28080000x2
      - series: quorate_tls_certificate_not_after_seconds{job="etcd", instance="b", flag="cert-file"}
        values: 3456000x2
      - series: quorate_tls_certificate_not_before_seconds{job="etcd", instance="b", flag="peer-cert-file"}
        values: 0x2
      - series: quorate_tls_certificate_not_after_seconds{job="etcd", instance="b", flag="peer-cert-file"}
        values: 86400x2
    alert_rule_test:
      - alertname: QuorateCertificateEnds
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: a, flag: cert-file}
            exp_annotations:
              summary: The certificate in --cert-file of a ends soon, or has ended.
              description: Replace the file and its key. No restart is needed.

  - name: the archive is away
    interval: 5m
    input_series:
      - series: quorate_archive_lag_seconds{job="etcd", instance="a"}
        values: 0 0 60 120 180
      - series: quorate_archive_lag_seconds{job="etcd", instance="b"}
        values: 40 40 60 120 180
    alert_rule_test:
      - alertname: QuorateArchiveBehind
        eval_time: 5m
      - alertname: QuorateArchiveBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd}
            exp_annotations:
              summary: The changes of etcd do not reach the archive.
              description: The reason is in the log, at "cannot write to the archive".

  - name: the archive is away, and a member that is cut off has nothing to write
    interval: 5m
    input_series:
      - series: quorate_archive_lag_seconds{job="etcd", instance="a"}
        values: 0 300 600
      - series: etcd_server_has_leader{job="etcd", instance="a"}
        values: 1 1 1
      - series: quorate_archive_lag_seconds{job="etcd", instance="b"}
        values: 0 0 0
      - series: etcd_server_has_leader{job="etcd", instance="b"}
        values: 1 0 0
    alert_rule_test:
      - alertname: QuorateArchiveBehind
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd}
            exp_annotations:
              summary: The changes of etcd do not reach the archive.
              description: The reason is in the log, at "cannot write to the archive".

  - name: one member cannot use the archive, and the other one has found a loss
    interval: 5m
    input_series:
      - series: quorate_archive_lag_seconds{job="etcd", instance="a"}
        values: 0 300 600 900
      - series: quorate_archive_lag_seconds{job="etcd", instance="b"}
        values: 0 0 0 0
      - series: quorate_archive_losses_total{job="etcd", instance="b"}
        values: 0 0 0 1
    alert_rule_test:
      - alertname: QuorateArchiveBehind
        eval_time: 15m
      - alertname: QuorateArchiveUnreachable
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: a}
            exp_annotations:
              summary: a cannot use the archive, although another member can.
              description: The reason is in its log, at "cannot write to the archive".
      - alertname: QuorateArchiveLostStates
        eval_time: 10m
      - alertname: QuorateArchiveLostStates
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd}
            exp_annotations:
              summary: Some states of etcd cannot be restored from the archive.
              description: "`quorateutl archive verify` names them. The members have begun a new series."

  - name: one member cannot be repaired, and the other one is repaired soon
    interval: 5m
    input_series:
      - series: quorate_database_damaged{job="etcd", instance="a"}
        values: 0 1 1 1
      - series: quorate_database_damaged{job="etcd", instance="b"}
        values: 0 0 1 0
      - series: quorate_mending{job="etcd", instance="c", step="repairing"}
        values: 1 stale
      - series: quorate_mending{job="etcd", instance="c", step="joining"}
        values: _ 1 1
      - series: quorate_mending{job="etcd", instance="b", step="repairing"}
        values: _ _ 1
      - series: quorate_history_conflict{job="etcd", instance="a"}
        values: 1x30
    alert_rule_test:
      - alertname: QuorateHistoryConflict
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd, instance: a}
            exp_annotations:
              summary: a refuses peers that have another lineage.
              description: A volume may be missing or rolled back. The member's log output names the command that decides.
      - alertname: QuorateDatabaseDamaged
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd, instance: a}
            exp_annotations:
              summary: The database of a is damaged, and is not being repaired.
              description: A repair needs --auto-repair, and a sound majority among the other members. Without one, restore a backup.
      - alertname: QuorateMendingTakesLong
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd, instance: c}
            exp_annotations:
              summary: c has been repairing its database, or waiting to join, for ten minutes.
              description: It needs a majority of the other members, or all initial members. Their answers are in its log, at "waiting for a majority".
