# Prometheus rules for Quire. Each cluster is one scrape job. docs/monitoring.md says what to do about each alert.
# Every rule keeps the label `namespace`, because the Prometheus Operator routes alerts by it.
groups:
  - name: quire
    rules:
      # A coordinator has the committed offsets, and other brokers have the logs: these rules join them.
      - record: partition:quire_high_watermark:max
        expr: max by (job, namespace, topic, partition) (quire_replica_high_watermark)
      - record: group_partition:quire_committed_offset:max
        expr: max by (job, namespace, group, topic, partition) (quire_group_committed_offset)
      - record: partition:quire_start_offset:max
        expr: max by (job, namespace, topic, partition) (quire_replica_start_offset)
      # A share group can have finished records after its start offset.
      - record: group_partition:quire_processed_offset:max
        expr: >-
          max by (job, namespace, group, topic, partition) (
          quire_group_committed_offset + quire_share_finished_records or quire_group_committed_offset)
      # Deleted records are no lag, so a group that is behind the log start counts from there.
      - record: group_partition:quire_lag_records:max
        expr: >-
          clamp_min(partition:quire_high_watermark:max - on (job, namespace, topic, partition) group_right () (
          (partition:quire_start_offset:max > on (job, namespace, topic, partition) group_right ()
          group_partition:quire_processed_offset:max) or group_partition:quire_processed_offset:max), 0)
      # How long producers take to write that many records. Absent while they write nothing.
      - record: group_partition:quire_lag_seconds:estimate
        expr: >-
          group_partition:quire_lag_records:max
          / on (job, namespace, topic, partition) group_left () (deriv(partition:quire_high_watermark:max[10m]) > 0)
      # A coordinator measures these itself, so they need no series of partitions. The rules hide its moves between brokers.
      - record: group_topic:quire_lag_seconds:max
        expr: max by (job, namespace, group, topic) (quire_group_lag_seconds)
      - record: group_topic:quire_unattended_seconds:max
        expr: max by (job, namespace, group, topic) (quire_group_unattended_seconds)
      # Below 0, retention has deleted records that the group did not process.
      - record: group_partition:quire_retention_margin_records:min
        expr: >-
          group_partition:quire_committed_offset:max
          - on (job, namespace, topic, partition) group_left () partition:quire_start_offset:max
      # Brokers are scraped at different moments, so this is exact only to the records of one scrape interval.
      - record: replica:quire_lag_records:max
        expr: >-
          clamp_min(partition:quire_high_watermark:max
          - on (job, namespace, topic, partition) group_right () quire_replica_end_offset, 0)
      # Absent while the disk does not fill.
      - record: instance:quire_disk_full_seconds:estimate
        expr: quire_disk_free_bytes / (-deriv(quire_disk_free_bytes[1h]) > 0)

      - alert: QuireRecordsMayBeLost
        expr: max by (job, namespace, check) (quire_findings{severity="event"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "Records may have been lost or skipped: {{ $labels.check }}."
          runbook: docs/monitoring.md#quirerecordsmaybelost

      # Every error that fails `quire cluster status`, except those whose own alerts below fire sooner.
      - alert: QuireNeedsAction
        expr: >-
          max by (job, namespace, check) (quire_findings{severity="error",
          check!~"broker-down|broker-slow|cannot-write|clock-wrong|partitions-offline|partitions-below-minimum|transaction-hanging"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The cluster needs an operator: {{ $labels.check }}."
          runbook: docs/monitoring.md#quireneedsaction

      - alert: QuireLogLinesDropped
        expr: increase(quire_log_lines_dropped_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dropped lines of its log."
          runbook: docs/monitoring.md#quireloglinesdropped

      - alert: QuireNoController
        expr: count by (job, namespace) (max_over_time(quire_ready[1d])) unless on (job, namespace) quire_controller_active == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no active controller."
          runbook: docs/monitoring.md#quirenocontroller

      - alert: QuirePartitionsOffline
        expr: count by (job, namespace, topic) (max by (job, namespace, topic, partition) (quire_partition_state{state="offline"}))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Partitions of {{ $labels.topic }} have no leader."
          runbook: docs/monitoring.md#quirepartitionsoffline

      - alert: QuirePartitionsBelowMinimum
        expr: >-
          count by (job, namespace, topic) (max by (job, namespace, topic, partition) (quire_partition_state{state="below_min_in_sync"}))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Partitions of {{ $labels.topic }} have too few in-sync replicas to accept records."
          runbook: docs/monitoring.md#quirepartitionsbelowminimum

      - alert: QuirePartitionsUnderReplicated
        expr: count by (job, namespace, topic) (max by (job, namespace, topic, partition) (quire_partition_state{state="under_replicated"}))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Partitions of {{ $labels.topic }} lack in-sync replicas."
          runbook: docs/monitoring.md#quirepartitionsunderreplicated

      - alert: QuireBrokerDown
        expr: max by (job, namespace, broker) (quire_broker_fenced) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.broker }} is fenced."
          runbook: docs/monitoring.md#quirebrokerdown

      # A broker that restarts quickly is never down for long enough to raise the other alerts.
      - alert: QuireBrokerRestarting
        expr: changes(quire_start_time_seconds[30m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted at least three times in 30 minutes."
          runbook: docs/monitoring.md#quirebrokerrestarting

      - alert: QuireBrokerNotReady
        expr: quire_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs but is not ready."
          runbook: docs/monitoring.md#quirebrokernotready

      # Its peers may find the broker healthy, while the network between it and the clients has failed.
      - alert: QuireBrokerNotScraped
        expr: up == 0 and on (job, namespace, instance) max_over_time(quire_ready[1d]) >= 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook: docs/monitoring.md#quirebrokernotscraped

      - alert: QuireBrokerCannotWrite
        expr: quire_cannot_write == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write records."
          runbook: docs/monitoring.md#quirebrokercannotwrite

      - alert: QuireBrokerSlow
        expr: quire_slow_seconds > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} is slow: it takes {{ $value | humanizeDuration }}, and its peers
            {{ range printf "quire_slow_peers_seconds{job=%q,instance=%q}" $labels.job $labels.instance | query }}
            {{- .Value | humanizeDuration }}{{ end }}.
          runbook: docs/monitoring.md#quirebrokerslow

      - alert: QuireReplicasDamaged
        expr: quire_partitions_corrupt > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged or missing logs."
          runbook: docs/monitoring.md#quirereplicasdamaged

      - alert: QuireRecordsUnreadable
        expr: quire_log_holes > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged records that no other replica has supplied."
          runbook: docs/monitoring.md#quirerecordsunreadable

      - alert: QuireDiskFilling
        expr: >-
          quire_disk_free_bytes / quire_disk_size_bytes < 0.1
          or (quire_disk_free_bytes / quire_disk_size_bytes < 0.4 and instance:quire_disk_full_seconds:estimate < 86400)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is 90% full, or will be full within a day."
          runbook: docs/monitoring.md#quirediskfilling

      - alert: QuireSegmentsRunningOut
        expr: quire_log_segments_max / quire_log_segments_limit >= 0.75
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A partition on {{ $labels.instance }} has used three quarters of its segments."
          runbook: docs/monitoring.md#quiresegmentsrunningout

      - alert: QuireOpenFilesRunningOut
        expr: quire_process_open_files / quire_process_open_files_limit > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses 80% of its file descriptors."
          runbook: docs/monitoring.md#quireopenfilesrunningout

      - alert: QuireClockWrong
        expr: quire_clock_wrong_by_seconds != 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the other brokers."
          runbook: docs/monitoring.md#quireclockwrong

      - alert: QuireRoundTripsTooSlow
        expr: max without (peer) (quire_peer_round_trip_seconds) > quire_peer_round_trip_limit_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Round trips from {{ $labels.instance }} to other brokers exceed the limit."
          runbook: docs/monitoring.md#quireroundtripstooslow

      - alert: QuireCertificateExpiring
        expr: min by (job, namespace, certificate) (quire_certificate_overdue_seconds) < time()
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate expires soon, or has expired."
          runbook: docs/monitoring.md#quirecertificateexpiring

      - alert: QuireUserExpiring
        expr: min by (job, namespace, principal) (quire_user_expiry_seconds) - time() < 30 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of user {{ $labels.principal }} expires within 30 days."
          runbook: docs/monitoring.md#quireuserexpiring

      - alert: QuireGroupStalled
        expr: >-
          count by (job, namespace, group, topic) (
          min_over_time(group_partition:quire_lag_records:max[10m]) > 0
          and changes(group_partition:quire_committed_offset:max[10m]) == 0
          and on (job, namespace, group) quire_group_members > 0
          unless on (job, namespace, group) quire_group_paused)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} has members but makes no progress in {{ $labels.topic }}."
          runbook: docs/monitoring.md#quiregroupstalled

      # Lag rises between commits, so this compares its minima. One jump, as after a reset, passes before the alert fires.
      - alert: QuireGroupLagGrowing
        expr: >-
          group_topic:quire_lag_seconds:max > 300
          and min_over_time(group_topic:quire_lag_seconds:max[5m]) > min_over_time(group_topic:quire_lag_seconds:max[5m] offset 10m) + 10
          unless group_topic:quire_unattended_seconds:max > 600
          unless on (job, namespace, group) quire_group_paused
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} falls further and further behind in {{ $labels.topic }}."
          runbook: docs/monitoring.md#quiregrouplaggrowing

      - alert: QuireGroupWithoutMembers
        expr: group_topic:quire_unattended_seconds:max > 600 unless on (job, namespace, group) quire_group_paused
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} has a backlog in {{ $labels.topic }} and no members."
          runbook: docs/monitoring.md#quiregroupwithoutmembers

      # It stands in for the three alerts above while a group is paused.
      - alert: QuireGroupPaused
        expr: >-
          group_topic:quire_lag_seconds:max
          * on (job, namespace, group) group_left (principal) topk by (job, namespace, group) (1, quire_group_paused) > 300
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} falls behind in {{ $labels.topic }}, because {{ $labels.principal }} has paused it."
          runbook: docs/monitoring.md#quiregrouppaused

      # The counter's first sample can already include the records, so its increase would miss them.
      - alert: QuireShareGroupGivingUp
        expr: min by (job, namespace, group, topic) (quire_share_given_up_age_seconds) < 3600
        labels: {severity: warning}
        annotations:
          summary: "Records of {{ $labels.topic }} have reached the delivery limit of group {{ $labels.group }}."
          runbook: docs/monitoring.md#quiresharegroupgivingup

      # A series with a group belongs to a topic that only its name GROUP.dead marks, so that group must exist.
      - alert: QuireDeadLettersOutstanding
        expr: >-
          max by (job, namespace, topic) (
          quire_dead_letters_outstanding{group=""}
          or (quire_dead_letters_outstanding and on (job, namespace, group) quire_group_members)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Topic {{ $labels.topic }} has dead letters that wait for quire group retry."
          runbook: docs/monitoring.md#quiredeadlettersoutstanding

      - alert: QuireTransactionHanging
        expr: max by (job, namespace, topic, partition, producer_id, group) (quire_transaction_hanging) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A transaction of producer {{ $labels.producer_id }} hangs in {{ $labels.topic }}-{{ $labels.partition }}."
          runbook: docs/monitoring.md#quiretransactionhanging

      - alert: QuireTransactionOpenTooLong
        expr: quire_open_transaction_age_seconds_max > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A partition led by {{ $labels.instance }} has a transaction that is older than the longest timeout."
          runbook: docs/monitoring.md#quiretransactionopentoolong

      - alert: QuireRetentionOvertakingGroup
        expr: >-
          count by (job, namespace, group, topic) (
          predict_linear(group_partition:quire_retention_margin_records:min[1h], 4 * 3600) < 0
          and group_partition:quire_lag_records:max > group_partition:quire_retention_margin_records:min)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Retention deletes records of {{ $labels.topic }} within four hours that group {{ $labels.group }} has not processed."
          runbook: docs/monitoring.md#quireretentionovertakinggroup

      - alert: QuireSeriesDropped
        expr: quire_series_dropped > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} leaves series out of its metrics."
          runbook: docs/monitoring.md#quireseriesdropped

      - alert: QuireAuditEventsDropped
        expr: increase(quire_audit_events_dropped_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has dropped audit events."
          runbook: docs/monitoring.md#quireauditeventsdropped

      - alert: QuireArchiveStalled
        expr: quire_archive_bucket_failing > 0 or quire_archive_overdue_seconds > 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the archive's bucket, or its uploads are late."
          runbook: docs/monitoring.md#quirearchivestalled

      - alert: QuireRestorePointOld
        expr: quire_archive_restore_point_overdue_seconds > 900
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A topic's restore point is late, so a restore would lose more records."
          runbook: docs/monitoring.md#quirerestorepointold

      - alert: QuireArchiveDamaged
        expr: quire_archive_blocked_partitions{cause="damaged"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The bucket lacks objects that {{ $labels.instance }} cannot upload again."
          runbook: docs/monitoring.md#quirearchivedamaged

      - alert: QuireArchiveShared
        expr: quire_archive_other_clusters > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Another cluster uses this cluster's archive, so no objects are deleted."
          runbook: docs/monitoring.md#quirearchiveshared

      - alert: QuireMirrorHalted
        expr: sum by (job, namespace, source) (quire_mirror_halted_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The mirror of {{ $labels.source }} has halted partitions."
          runbook: docs/monitoring.md#quiremirrorhalted

      - alert: QuireMirrorIncomplete
        expr: max by (job, namespace, source) (quire_mirror_omissions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The mirror of {{ $labels.source }} lacks topics, groups or settings."
          runbook: docs/monitoring.md#quiremirrorincomplete

      - alert: QuireMirrorLagging
        expr: max by (job, namespace, source) (quire_mirror_lag_seconds) > 60
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The mirror of {{ $labels.source }} is more than a minute behind."
          runbook: docs/monitoring.md#quiremirrorlagging

      - alert: QuireFailoverLossHigh
        expr: max by (job, namespace, source) (quire_mirror_failover_loss_seconds) > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A failover from {{ $labels.source }} would lose more than 30 seconds."
          runbook: docs/monitoring.md#quirefailoverlosshigh

      - alert: QuireMirrorOffsetsStale
        expr: max by (job, namespace, source) (quire_mirror_group_offsets_age_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The group offsets from {{ $labels.source }} are more than five minutes old."
          runbook: docs/monitoring.md#quiremirroroffsetsstale
