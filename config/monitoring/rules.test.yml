# promtool test rules rules.test.yml
# In each test all is well for an hour, and then the trouble begins.
rule_files: [rules.yml]
tests:
  - interval: 1m
    input_series:
      - series: 'quire_ready{job="quire",instance="one"}'
        values: 1x59 stale
      - series: 'up{job="quire",instance="one"}'
        values: 1x59 0x60
      - series: 'up{job="other",instance="two"}'
        values: 1x59 0x60
    alert_rule_test:
      - {alertname: QuireBrokerNotScraped, eval_time: 62m}
      - alertname: QuireBrokerNotScraped
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: "one"}
            exp_annotations:
              summary: Prometheus cannot scrape one.
              runbook: docs/monitoring.md#quirebrokernotscraped

  # Broker one is killed every five minutes, and broker two is restarted twice.
  - interval: 1m
    input_series:
      - series: 'quire_start_time_seconds{job="quire",instance="one"}'
        values: 0x59 stale 3660x3 stale 3960x3 stale 4260x60
      - series: 'quire_start_time_seconds{job="quire",instance="two"}'
        values: 0x59 stale 3660x3 stale 3960x65
    alert_rule_test:
      - {alertname: QuireBrokerRestarting, eval_time: 69m}
      - {alertname: QuireBrokerRestarting, eval_time: 2h}
      - alertname: QuireBrokerRestarting
        eval_time: 72m
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: "one"}
            exp_annotations:
              summary: one has restarted at least three times in 30 minutes.
              runbook: docs/monitoring.md#quirebrokerrestarting

  # Alerts keep the namespace through aggregations, joins and recording rules.
  - interval: 1m
    input_series:
      - series: 'quire_ready{job="quire",namespace="shop",instance="one"}'
        values: 1x120
      - series: 'quire_controller_active{job="quire",namespace="shop",instance="one"}'
        values: 1x59 0x60
      - series: 'quire_replica_high_watermark{job="quire",namespace="shop",instance="one",topic="t",partition="0"}'
        values: 5x59 9x60
      - series: 'quire_group_committed_offset{job="quire",namespace="shop",instance="two",group="g",topic="t",partition="0"}'
        values: 5x120
      - series: 'quire_group_members{job="quire",namespace="shop",instance="two",group="g"}'
        values: 1x120
    promql_expr_test:
      - {expr: ALERTS, eval_time: 59m}
      - expr: count by (alertname, namespace) (ALERTS)
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="QuireNoController",namespace="shop"}', value: 1}
          - {labels: '{alertname="QuireGroupStalled",namespace="shop"}', value: 1}

  - interval: 1m
    input_series:
      - series: 'quire_findings{job="quire",instance="one",check="unclean-election",severity="event"}'
        values: 0x59 1x60
      - series: 'quire_findings{job="quire",instance="one",check="link-broken",severity="error"}'
        values: 0x59 2x60
      - series: 'quire_findings{job="quire",instance="one",check="broker-down",severity="error"}'
        values: 0x59 1x60
      - series: 'quire_findings{job="quire",instance="one",check="single-replica",severity="info"}'
        values: 1x120
      - series: 'quire_log_lines_dropped_total{job="quire",instance="one"}'
        values: 0x59 0+10x60
    alert_rule_test:
      - {alertname: QuireRecordsMayBeLost, eval_time: 59m}
      - {alertname: QuireNeedsAction, eval_time: 62m}
      - {alertname: QuireLogLinesDropped, eval_time: 59m}
      - alertname: QuireRecordsMayBeLost
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, check: unclean-election}
            exp_annotations:
              summary: "Records may have been lost or skipped: unclean-election."
              runbook: docs/monitoring.md#quirerecordsmaybelost
      - alertname: QuireNeedsAction
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, check: link-broken}
            exp_annotations:
              summary: "The cluster needs an operator: link-broken."
              runbook: docs/monitoring.md#quireneedsaction
      - alertname: QuireLogLinesDropped
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: "one"}
            exp_annotations:
              summary: one has dropped lines of its log.
              runbook: docs/monitoring.md#quireloglinesdropped

  - interval: 1m
    input_series:
      - series: 'quire_ready{job="quire",instance="one"}'
        values: 1x59 stale
      - series: 'quire_controller_active{job="quire",instance="one"}'
        values: 1x59 stale
    alert_rule_test:
      - {alertname: QuireNoController, eval_time: 59m}
      - alertname: QuireNoController
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: critical}
            exp_annotations:
              summary: The cluster has no active controller.
              runbook: docs/monitoring.md#quirenocontroller

  - interval: 1m
    input_series:
      - series: 'quire_partition_state{job="quire",instance="one",topic="orders",partition="0",state="offline"}'
        values: _x60 1x60
    alert_rule_test:
      - {alertname: QuirePartitionsOffline, eval_time: 59m}
      - alertname: QuirePartitionsOffline
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, topic: "orders"}
            exp_annotations:
              summary: Partitions of orders have no leader.
              runbook: docs/monitoring.md#quirepartitionsoffline

  - interval: 1m
    input_series:
      - series: 'quire_partition_state{job="quire",instance="one",topic="orders",partition="0",state="below_min_in_sync"}'
        values: _x60 1x60
    alert_rule_test:
      - {alertname: QuirePartitionsBelowMinimum, eval_time: 59m}
      - alertname: QuirePartitionsBelowMinimum
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, topic: "orders"}
            exp_annotations:
              summary: Partitions of orders have too few in-sync replicas to accept records.
              runbook: docs/monitoring.md#quirepartitionsbelowminimum

  - interval: 1m
    input_series:
      - series: 'quire_partition_state{job="quire",instance="one",topic="orders",partition="0",state="under_replicated"}'
        values: _x60 1x60
    alert_rule_test:
      - {alertname: QuirePartitionsUnderReplicated, eval_time: 59m}
      - alertname: QuirePartitionsUnderReplicated
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, topic: "orders"}
            exp_annotations:
              summary: Partitions of orders lack in-sync replicas.
              runbook: docs/monitoring.md#quirepartitionsunderreplicated

  - interval: 1m
    input_series:
      - series: 'quire_broker_fenced{job="quire",instance="one",broker="3"}'
        values: 0x59 1x60
    alert_rule_test:
      - {alertname: QuireBrokerDown, eval_time: 59m}
      - alertname: QuireBrokerDown
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, broker: "3"}
            exp_annotations:
              summary: Broker 3 is fenced.
              runbook: docs/monitoring.md#quirebrokerdown

  - interval: 1m
    input_series:
      - series: 'quire_ready{job="quire",instance="one"}'
        values: 1x59 0x60
    alert_rule_test:
      - {alertname: QuireBrokerNotReady, eval_time: 59m}
      - alertname: QuireBrokerNotReady
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: "one"}
            exp_annotations:
              summary: one runs but is not ready.
              runbook: docs/monitoring.md#quirebrokernotready

  - interval: 1m
    input_series:
      - series: 'quire_cannot_write{job="quire",instance="one"}'
        values: 0x59 1x60
    alert_rule_test:
      - {alertname: QuireBrokerCannotWrite, eval_time: 59m}
      - alertname: QuireBrokerCannotWrite
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, instance: "one"}
            exp_annotations:
              summary: one cannot write records.
              runbook: docs/monitoring.md#quirebrokercannotwrite

  - interval: 1m
    input_series:
      - series: 'quire_slow_seconds{job="quire",instance="one"}'
        values: 0x59 0.3x60
      - series: 'quire_slow_peers_seconds{job="quire",instance="one"}'
        values: 0x59 0.002x60
    alert_rule_test:
      - {alertname: QuireBrokerSlow, eval_time: 59m}
      - alertname: QuireBrokerSlow
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: "one"}
            exp_annotations:
              summary: "one is slow: it takes 300ms, and its peers 2ms."
              runbook: docs/monitoring.md#quirebrokerslow

  - interval: 1m
    input_series:
      - series: 'quire_partitions_corrupt{job="quire",instance="one"}'
        values: 0x59 2x60
    alert_rule_test:
      - {alertname: QuireReplicasDamaged, eval_time: 59m}
      - alertname: QuireReplicasDamaged
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, instance: "one"}
            exp_annotations:
              summary: one has damaged or missing logs.
              runbook: docs/monitoring.md#quirereplicasdamaged

  - interval: 1m
    input_series:
      - series: 'quire_log_holes{job="quire",instance="one"}'
        values: 0x55 1 1 1 0 3x60
    alert_rule_test:
      - {alertname: QuireRecordsUnreadable, eval_time: 58m}
      - alertname: QuireRecordsUnreadable
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, instance: "one"}
            exp_annotations:
              summary: one has damaged records that no other replica has supplied.
              runbook: docs/monitoring.md#quirerecordsunreadable

  - interval: 1m
    input_series:
      - series: 'quire_disk_free_bytes{job="quire",instance="one"}'
        values: 350x59 350-2x60
      - series: 'quire_disk_size_bytes{job="quire",instance="one"}'
        values: 1000x120
    alert_rule_test:
      - {alertname: QuireDiskFilling, eval_time: 59m}
      - alertname: QuireDiskFilling
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: "one"}
            exp_annotations:
              summary: The disk of one is 90% full, or will be full within a day.
              runbook: docs/monitoring.md#quirediskfilling

  - interval: 1m
    input_series:
      - series: 'quire_log_segments_max{job="quire",instance="one"}'
        values: 49151x59 49152x60
      - series: 'quire_log_segments_limit{job="quire",instance="one"}'
        values: 65536x120
    alert_rule_test:
      - {alertname: QuireSegmentsRunningOut, eval_time: 59m}
      - alertname: QuireSegmentsRunningOut
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: "one"}
            exp_annotations:
              summary: A partition on one has used three quarters of its segments.
              runbook: docs/monitoring.md#quiresegmentsrunningout

  - interval: 1m
    input_series:
      - series: 'quire_process_open_files{job="quire",instance="one"}'
        values: 700x59 900x60
      - series: 'quire_process_open_files_limit{job="quire",instance="one"}'
        values: 1024x120
    alert_rule_test:
      - {alertname: QuireOpenFilesRunningOut, eval_time: 59m}
      - alertname: QuireOpenFilesRunningOut
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: "one"}
            exp_annotations:
              summary: one uses 80% of its file descriptors.
              runbook: docs/monitoring.md#quireopenfilesrunningout

  - interval: 1m
    input_series:
      - series: 'quire_clock_wrong_by_seconds{job="quire",instance="one"}'
        values: 0x59 -90x60
    alert_rule_test:
      - {alertname: QuireClockWrong, eval_time: 59m}
      - alertname: QuireClockWrong
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: "one"}
            exp_annotations:
              summary: The clock of one differs from the other brokers.
              runbook: docs/monitoring.md#quireclockwrong

  - interval: 1m
    input_series:
      - series: 'quire_peer_round_trip_seconds{job="quire",instance="one",peer="2"}'
        values: 0.01x59 0.15x60
      - series: 'quire_peer_round_trip_limit_seconds{job="quire",instance="one"}'
        values: 0.075x120
    alert_rule_test:
      - {alertname: QuireRoundTripsTooSlow, eval_time: 59m}
      - alertname: QuireRoundTripsTooSlow
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: "one"}
            exp_annotations:
              summary: Round trips from one to other brokers exceed the limit.
              runbook: docs/monitoring.md#quireroundtripstooslow

  - interval: 1m
    input_series:
      - series: 'quire_certificate_overdue_seconds{job="quire",namespace="shop",instance="one",certificate="issuer"}'
        values: 3600x120
      # A new certificate of 30 days raises no alert.
      - series: 'quire_certificate_expiry_seconds{job="quire",namespace="shop",instance="one",certificate="broker"}'
        values: 2592000x120
      - series: 'quire_certificate_overdue_seconds{job="quire",namespace="shop",instance="one",certificate="broker"}'
        values: 2332800x120
    alert_rule_test:
      - {alertname: QuireCertificateExpiring, eval_time: 59m}
      - alertname: QuireCertificateExpiring
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, namespace: shop, severity: warning, certificate: "issuer"}
            exp_annotations:
              summary: The issuer certificate expires soon, or has expired.
              runbook: docs/monitoring.md#quirecertificateexpiring

  - interval: 1m
    input_series:
      - series: 'quire_user_expiry_seconds{job="quire",namespace="shop",instance="one",principal="billing"}'
        values: 2595600x120
    alert_rule_test:
      - {alertname: QuireUserExpiring, eval_time: 59m}
      - alertname: QuireUserExpiring
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, namespace: shop, severity: warning, principal: "billing"}
            exp_annotations:
              summary: The certificate of user billing expires within 30 days.
              runbook: docs/monitoring.md#quireuserexpiring

  - interval: 1m
    input_series:
      - series: 'quire_replica_high_watermark{job="quire",instance="one",topic="orders",partition="0"}'
        values: 50+100x120
      - series: 'quire_group_committed_offset{job="quire",instance="one",group="billing",topic="orders",partition="0"}'
        values: 0+100x59 6000x60
      - series: 'quire_group_members{job="quire",instance="one",group="billing"}'
        values: 1x120
    alert_rule_test:
      - {alertname: QuireGroupStalled, eval_time: 59m}
      - alertname: QuireGroupStalled
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, group: "billing", topic: "orders"}
            exp_annotations:
              summary: Group billing has members but makes no progress in orders.
              runbook: docs/monitoring.md#quiregroupstalled

  - interval: 1m
    input_series:
      - series: 'quire_group_lag_seconds{job="quire",instance="one",group="billing",topic="orders"}'
        values: 0+60x60
      - series: 'quire_group_paused{job="quire",instance="one",group="billing",principal="ada"}'
        values: 1x60
    alert_rule_test:
      - {alertname: QuireGroupPaused, eval_time: 15m}
      - {alertname: QuireGroupLagGrowing, eval_time: 1h}
      - alertname: QuireGroupPaused
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, group: "billing", topic: "orders", principal: "ada"}
            exp_annotations:
              summary: Group billing falls behind in orders, because ada has paused it.
              runbook: docs/monitoring.md#quiregrouppaused

  # One job is open, and 1,500 later ones are finished.
  - interval: 1m
    input_series:
      - series: 'quire_replica_high_watermark{job="quire",instance="one",topic="mails",partition="0"}'
        values: 1501x5
      - series: 'quire_group_committed_offset{job="quire",instance="two",group="mailers",topic="mails",partition="0"}'
        values: 0x5
      - series: 'quire_share_finished_records{job="quire",instance="two",group="mailers",topic="mails",partition="0"}'
        values: 1500x5
    promql_expr_test:
      - expr: sum(group_partition:quire_lag_records:max)
        eval_time: 4m
        exp_samples: [{labels: "{}", value: 1}]

  # Retention has deleted records that one of two groups has not processed.
  - interval: 1m
    input_series:
      - series: 'quire_replica_high_watermark{job="quire",instance="one",topic="mails",partition="0"}'
        values: 1000x5
      - series: 'quire_replica_start_offset{job="quire",instance="one",topic="mails",partition="0"}'
        values: 700x5
      - series: 'quire_group_committed_offset{job="quire",instance="two",group="mailers",topic="mails",partition="0"}'
        values: 100x5
      - series: 'quire_group_committed_offset{job="quire",instance="two",group="billing",topic="mails",partition="0"}'
        values: 900x5
    promql_expr_test:
      - expr: sum by (group) (group_partition:quire_lag_records:max)
        eval_time: 4m
        exp_samples: [{labels: '{group="mailers"}', value: 300}, {labels: '{group="billing"}', value: 100}]

  - interval: 1m
    input_series:
      - series: 'quire_share_given_up_age_seconds{job="quire",instance="one",group="mailers",topic="mails"}'
        values: _x10 0+60x110
    alert_rule_test:
      - {alertname: QuireShareGroupGivingUp, eval_time: 5m}
      - alertname: QuireShareGroupGivingUp
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, group: mailers, topic: mails}
            exp_annotations:
              summary: Records of mails have reached the delivery limit of group mailers.
              runbook: docs/monitoring.md#quiresharegroupgivingup
      - {alertname: QuireShareGroupGivingUp, eval_time: 80m}

  # The letters are retried after 20 minutes. No group has the name "walking".
  - interval: 1m
    input_series:
      - series: 'quire_dead_letters_outstanding{job="quire",instance="one",topic="dlq.mailers"}'
        values: 3x20 0x10
      - series: 'quire_dead_letters_outstanding{job="quire",instance="one",topic="billing.dead",group="billing"}'
        values: 1x20 0x10
      - series: 'quire_dead_letters_outstanding{job="quire",instance="one",topic="walking.dead",group="walking"}'
        values: 9x30
      - series: 'quire_group_members{job="quire",instance="two",group="billing"}'
        values: 0x30
    alert_rule_test:
      - {alertname: QuireDeadLettersOutstanding, eval_time: 4m}
      - alertname: QuireDeadLettersOutstanding
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, topic: billing.dead}
            exp_annotations:
              summary: Topic billing.dead has dead letters that wait for quire group retry.
              runbook: docs/monitoring.md#quiredeadlettersoutstanding
          - exp_labels: {job: quire, severity: warning, topic: dlq.mailers}
            exp_annotations:
              summary: Topic dlq.mailers has dead letters that wait for quire group retry.
              runbook: docs/monitoring.md#quiredeadlettersoutstanding
      - {alertname: QuireDeadLettersOutstanding, eval_time: 25m}

  # One group's coordinator moves, and the other commits only every five minutes.
  - interval: 1m
    input_series:
      - series: 'quire_group_lag_seconds{job="quire",instance="one",group="billing",topic="orders"}'
        values: 1x59 30+30x24 stale
      - series: 'quire_group_lag_seconds{job="quire",instance="two",group="billing",topic="orders"}'
        values: _x85 780+30x20 1380-60x20
      - series: 'quire_group_lag_seconds{job="quire",instance="one",group="checkpoints",topic="orders"}'
        values: 400x59 430+60x4 460+60x4 490+60x4 520+60x4 550+60x4 580+60x4 610+60x4 640+60x4 0x20
    alert_rule_test:
      - {alertname: QuireGroupLagGrowing, eval_time: 70m}
      - alertname: QuireGroupLagGrowing
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, group: billing, topic: orders}
            exp_annotations:
              summary: Group billing falls further and further behind in orders.
              runbook: docs/monitoring.md#quiregrouplaggrowing
          - exp_labels: {job: quire, severity: critical, group: checkpoints, topic: orders}
            exp_annotations:
              summary: Group checkpoints falls further and further behind in orders.
              runbook: docs/monitoring.md#quiregrouplaggrowing
      - {alertname: QuireGroupLagGrowing, eval_time: 2h}

  # Only the group that has stopped fires, and only one alert.
  - interval: 1m
    input_series:
      - series: 'quire_group_lag_seconds{job="quire",instance="one",group="stopped",topic="orders"}'
        values: 0x59 60+60x60
      - series: 'quire_group_unattended_seconds{job="quire",instance="one",group="stopped",topic="orders"}'
        values: _x60 60+60x60
      - series: 'quire_group_lag_seconds{job="quire",instance="one",group="replaying",topic="orders"}'
        values: 0x59 86400-600x60
      - series: 'quire_group_lag_seconds{job="quire",instance="one",group="delayed",topic="orders"}'
        values: 0x59 3600x60
      - series: 'quire_group_lag_seconds{job="quire",instance="one",group="slightly",topic="orders"}'
        values: 0x59 0+4x60
      - series: 'quire_group_lag_seconds{job="quire",instance="one",group="assigning",topic="orders"}'
        values: 900x120
      - series: 'quire_group_unattended_seconds{job="quire",instance="one",group="assigning",topic="orders"}'
        values: 5x120
    alert_rule_test:
      - {alertname: QuireGroupWithoutMembers, eval_time: 74m}
      - alertname: QuireGroupWithoutMembers
        eval_time: 76m
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, group: stopped, topic: orders}
            exp_annotations:
              summary: Group stopped has a backlog in orders and no members.
              runbook: docs/monitoring.md#quiregroupwithoutmembers
    promql_expr_test:
      - expr: count(count_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 2h
        exp_samples: [{labels: "{}", value: 1}]

  - interval: 1m
    input_series:
      - series: 'quire_transaction_hanging{job="quire",instance="one",topic="accounts",partition="2",producer_id="7004"}'
        values: _x4 1x10 stale
    alert_rule_test:
      - {alertname: QuireTransactionHanging, eval_time: 3m}
      - alertname: QuireTransactionHanging
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, topic: accounts, partition: "2", producer_id: "7004"}
            exp_annotations:
              summary: A transaction of producer 7004 hangs in accounts-2.
              runbook: docs/monitoring.md#quiretransactionhanging
      - {alertname: QuireTransactionHanging, eval_time: 17m}

  - interval: 1m
    input_series:
      - series: 'quire_open_transaction_age_seconds_max{job="quire",instance="one"}'
        values: 0+60x120
    alert_rule_test:
      - {alertname: QuireTransactionOpenTooLong, eval_time: 59m}
      - alertname: QuireTransactionOpenTooLong
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, instance: one, severity: warning}
            exp_annotations:
              summary: A partition led by one has a transaction that is older than the longest timeout.
              runbook: docs/monitoring.md#quiretransactionopentoolong

  - interval: 1m
    input_series:
      - series: 'quire_replica_high_watermark{job="quire",instance="one",topic="orders",partition="0"}'
        values: 20000+100x120
      - series: 'quire_replica_start_offset{job="quire",instance="one",topic="orders",partition="0"}'
        values: 0+100x120
      - series: 'quire_group_committed_offset{job="quire",instance="one",group="billing",topic="orders",partition="0"}'
        values: 9000+100x59 15000x60
    alert_rule_test:
      - {alertname: QuireRetentionOvertakingGroup, eval_time: 59m}
      - alertname: QuireRetentionOvertakingGroup
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, group: "billing", topic: "orders"}
            exp_annotations:
              summary: Retention deletes records of orders within four hours that group billing has not processed.
              runbook: docs/monitoring.md#quireretentionovertakinggroup

  - interval: 1m
    input_series:
      - series: 'quire_series_dropped{job="quire",instance="one"}'
        values: 0x59 5x60
    alert_rule_test:
      - {alertname: QuireSeriesDropped, eval_time: 59m}
      - alertname: QuireSeriesDropped
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: "one"}
            exp_annotations:
              summary: one leaves series out of its metrics.
              runbook: docs/monitoring.md#quireseriesdropped

  - interval: 1m
    input_series:
      - series: 'quire_audit_events_dropped_total{job="quire",instance="one"}'
        values: 0x59 5x90
    alert_rule_test:
      - {alertname: QuireAuditEventsDropped, eval_time: 59m}
      - alertname: QuireAuditEventsDropped
        eval_time: 65m
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, instance: "one"}
            exp_annotations:
              summary: one has dropped audit events.
              runbook: docs/monitoring.md#quireauditeventsdropped
      - {alertname: QuireAuditEventsDropped, eval_time: 130m}

  - interval: 1m
    input_series:
      - series: 'quire_mirror_halted_partitions{job="quire",instance="one",source="kafka"}'
        values: 0x59 1x60
      - series: 'quire_mirror_halted_partitions{job="quire",instance="two",source="kafka"}'
        values: 0x120
    alert_rule_test:
      - {alertname: QuireMirrorHalted, eval_time: 60m}
      - alertname: QuireMirrorHalted
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, source: "kafka"}
            exp_annotations:
              summary: The mirror of kafka has halted partitions.
              runbook: docs/monitoring.md#quiremirrorhalted

  - interval: 1m
    input_series:
      - series: 'quire_mirror_omissions{job="quire",instance="one",source="primary"}'
        values: 0x59 1x60
    alert_rule_test:
      - {alertname: QuireMirrorIncomplete, eval_time: 60m}
      - alertname: QuireMirrorIncomplete
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, source: "primary"}
            exp_annotations:
              summary: The mirror of primary lacks topics, groups or settings.
              runbook: docs/monitoring.md#quiremirrorincomplete

  - interval: 1m
    input_series:
      - series: 'quire_mirror_lag_seconds{job="quire",instance="one",source="kafka"}'
        values: 50x59 90x60
      - series: 'quire_mirror_lag_seconds{job="quire",instance="two",source="kafka"}'
        values: 50x120
    alert_rule_test:
      - {alertname: QuireMirrorLagging, eval_time: 60m}
      - alertname: QuireMirrorLagging
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, source: "kafka"}
            exp_annotations:
              summary: The mirror of kafka is more than a minute behind.
              runbook: docs/monitoring.md#quiremirrorlagging

  - interval: 1m
    input_series:
      - series: 'quire_mirror_failover_loss_seconds{job="quire",instance="one",source="primary"}'
        values: 2x59 45x60
      - series: 'quire_mirror_failover_loss_seconds{job="quire",instance="two",source="primary"}'
        values: 0x120
    alert_rule_test:
      - {alertname: QuireFailoverLossHigh, eval_time: 60m}
      - alertname: QuireFailoverLossHigh
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, source: "primary"}
            exp_annotations:
              summary: A failover from primary would lose more than 30 seconds.
              runbook: docs/monitoring.md#quirefailoverlosshigh

  - interval: 1m
    input_series:
      - series: 'quire_mirror_group_offsets_age_seconds{job="quire",instance="one",source="kafka"}'
        values: 60x59 400x60
      - series: 'quire_mirror_group_offsets_age_seconds{job="quire",instance="two",source="kafka"}'
        values: 60x120
    alert_rule_test:
      - {alertname: QuireMirrorOffsetsStale, eval_time: 60m}
      - alertname: QuireMirrorOffsetsStale
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, source: "kafka"}
            exp_annotations:
              summary: The group offsets from kafka are more than five minutes old.
              runbook: docs/monitoring.md#quiremirroroffsetsstale

  - interval: 1m
    input_series:
      - series: 'quire_archive_bucket_failing{job="quire",instance="one"}'
        values: 0x59 1x60
      - series: 'quire_archive_overdue_seconds{job="quire",instance="two"}'
        values: 200x59 400x60
    alert_rule_test:
      - {alertname: QuireArchiveStalled, eval_time: 60m}
      - alertname: QuireArchiveStalled
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: one}
            exp_annotations:
              summary: one cannot use the archive's bucket, or its uploads are late.
              runbook: docs/monitoring.md#quirearchivestalled
          - exp_labels: {job: quire, severity: warning, instance: two}
            exp_annotations:
              summary: two cannot use the archive's bucket, or its uploads are late.
              runbook: docs/monitoring.md#quirearchivestalled

  - interval: 1m
    input_series:
      - series: 'quire_archive_restore_point_overdue_seconds{job="quire",instance="one"}'
        values: 600x59 1000x60
      - series: 'quire_archive_blocked_partitions{job="quire",instance="one",cause="damaged"}'
        values: 0x59 1x60
      - series: 'quire_archive_other_clusters{job="quire",instance="one"}'
        values: 0x59 1x60
    alert_rule_test:
      - {alertname: QuireRestorePointOld, eval_time: 60m}
      - {alertname: QuireArchiveDamaged, eval_time: 60m}
      - {alertname: QuireArchiveShared, eval_time: 60m}
      - alertname: QuireRestorePointOld
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: one}
            exp_annotations:
              summary: A topic's restore point is late, so a restore would lose more records.
              runbook: docs/monitoring.md#quirerestorepointold
      - alertname: QuireArchiveDamaged
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: quire, severity: critical, instance: one, cause: damaged}
            exp_annotations:
              summary: The bucket lacks objects that one cannot upload again.
              runbook: docs/monitoring.md#quirearchivedamaged
      - alertname: QuireArchiveShared
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: quire, severity: warning, instance: one}
            exp_annotations:
              summary: Another cluster uses this cluster's archive, so no objects are deleted.
              runbook: docs/monitoring.md#quirearchiveshared
