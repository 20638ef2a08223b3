# Run with: promtool test rules alerts_test.yml
# Each alert is checked before it is due, while it fires, and after it has resolved.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'kagami_mirror_rpo_seconds{job="kagami", instance="b1", mirror="dr"}', values: 40x9 120x9 1x9}
      - {series: 'kagami_mirror_rpo_seconds{job="kagami", instance="b2", mirror="dr"}', values: 40x29}
    alert_rule_test:
      - {alertname: KagamiRecoveryPointExceeded, eval_time: 11m}
      - alertname: KagamiRecoveryPointExceeded
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, mirror: dr}
            exp_annotations:
              summary: A failover of mirror dr could lose 2m 0s of writes.
              runbook_url: docs/how-to/alerts.md#kagamirecoverypointexceeded
      - {alertname: KagamiRecoveryPointExceeded, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kagami_mirror_source_up{job="kagami", instance="b1", mirror="dr"}', values: 1x9 0x9 1x9}
      - {series: 'kagami_mirror_source_up{job="kagami", instance="b2", mirror="dr"}', values: 1x29}
    alert_rule_test:
      - {alertname: KagamiSourceDown, eval_time: 10m}
      - alertname: KagamiSourceDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, mirror: dr}
            exp_annotations:
              summary: Mirror dr cannot reach its source.
              runbook_url: docs/how-to/alerts.md#kagamisourcedown
      - {alertname: KagamiSourceDown, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kagami_mirror_stalled_partitions{job="kagami", instance="b1", mirror="dr"}', values: 0x9 2x9 0x9}
      - {series: 'kagami_mirror_stalled_partitions{job="kagami", instance="b2", mirror="dr"}', values: 0x9 1x9 0x9}
    alert_rule_test:
      - {alertname: KagamiPartitionsStalled, eval_time: 10m}
      - alertname: KagamiPartitionsStalled
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, mirror: dr}
            exp_annotations:
              summary: "Partitions of mirror dr that make no progress: 3."
              runbook_url: docs/how-to/alerts.md#kagamipartitionsstalled
      - {alertname: KagamiPartitionsStalled, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kafka_server_mirror_metadata_manager_failed_partition_state{job="kagami", instance="b1"}', values: 0x9 2x9 0x9}
    alert_rule_test:
      - {alertname: KagamiPartitionsFailed, eval_time: 14m}
      - alertname: KagamiPartitionsFailed
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami}
            exp_annotations:
              summary: "Mirror partitions that are FAILED: 2."
              runbook_url: docs/how-to/alerts.md#kagamipartitionsfailed
      - {alertname: KagamiPartitionsFailed, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kagami_mirror_status{job="kagami", instance="b1", mirror="dr", status="at risk"}', values: 0x9 1x19}
      - {series: 'kagami_mirror_source_up{job="kagami", instance="b1", mirror="dr"}', values: 1x19 0x9}
      - {series: 'kagami_mirror_rpo_seconds{job="kagami", instance="b1", mirror="dr"}', values: 1x9 Inf Inf Inf Inf}
    alert_rule_test:
      - {alertname: KagamiMirrorAtRisk, eval_time: 10m}
      - alertname: KagamiMirrorAtRisk
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, mirror: dr}
            exp_annotations:
              summary: Mirror dr is at risk. kagami status says why.
              runbook_url: docs/how-to/alerts.md#kagamimirroratrisk
      - alertname: KagamiRecoveryPointExceeded
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, mirror: dr}
            exp_annotations:
              summary: A failover of mirror dr could lose an unknown period of writes.
              runbook_url: docs/how-to/alerts.md#kagamirecoverypointexceeded
      - {alertname: KagamiMirrorAtRisk, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kafka_server_mirror_metadata_manager_log_truncation_partition_state{job="kagami", instance="b1"}', values: 0x9 1x9 0x9}
      - {series: 'kafka_server_mirror_metadata_manager_epoch_fencing_partition_state{job="kagami", instance="b1"}', values: 0x29}
      - {series: 'kafka_server_mirror_metadata_manager_stopping_partition_state{job="kagami", instance="b1"}', values: 0x9 2x9 0x9}
    alert_rule_test:
      - {alertname: KagamiTransitionStuck, eval_time: 14m}
      - alertname: KagamiTransitionStuck
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: kagami}
            exp_annotations:
              summary: "Mirror partitions that have not finished starting or stopping: 3."
              runbook_url: docs/how-to/alerts.md#kagamitransitionstuck
      - {alertname: KagamiTransitionStuck, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kagami_mirror_group_offset_sync_age_seconds{job="kagami", instance="b1", mirror="dr"}', values: 1x9 600x19}
      - {series: 'kagami_mirror_source_up{job="kagami", instance="b2", mirror="dr"}', values: 1x19 stale}
    alert_rule_test:
      - {alertname: KagamiGroupOffsetsStale, eval_time: 11m}
      - alertname: KagamiGroupOffsetsStale
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: warning, job: kagami, mirror: dr}
            exp_annotations:
              summary: The group offsets of mirror dr are 10m 0s old.
              runbook_url: docs/how-to/alerts.md#kagamigroupoffsetsstale
      - {alertname: KagamiGroupOffsetsStale, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kagami_mirror_findings{job="kagami", instance="b1", mirror="dr", kind="progress-held", severity="note"}', values: 1x4 stale}
      - {series: 'kagami_mirror_findings{job="kagami", instance="b1", mirror="dr", kind="progress-ahead", severity="risk"}', values: _x5 1x4 stale}
    alert_rule_test:
      - {alertname: KagamiProgressAheadOfResults, eval_time: 3m}
      - alertname: KagamiProgressAheadOfResults
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, mirror: dr}
            exp_annotations:
              summary: The group offsets of mirror dr are ahead of their results, so work may be skipped after a failover.
              runbook_url: docs/how-to/alerts.md#kagamiprogressaheadofresults
      - {alertname: KagamiProgressAheadOfResults, eval_time: 12m}
  - interval: 1m
    input_series:
      - {series: 'kagami_mirror_findings{job="kagami", instance="b1", mirror="dr", kind="deleted", severity="risk"}', values: 1x4 stale}
      - {series: 'kagami_mirror_findings{job="kagami", instance="b1", mirror="dr", kind="deleted", severity="note"}', values: _x5 1x4 stale}
    alert_rule_test:
      - {alertname: KagamiDeletedTopicsKept, eval_time: 3m}
      - alertname: KagamiDeletedTopicsKept
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: kagami, mirror: dr}
            exp_annotations:
              summary: Mirror dr keeps copies of topics that the source has deleted. They never expire, so use kagami retire or mirror.topics.ephemeral.
              runbook_url: docs/how-to/alerts.md#kagamideletedtopicskept
      - {alertname: KagamiDeletedTopicsKept, eval_time: 12m}
  - interval: 1m
    input_series:
      - {series: 'kagami_mirror_findings{job="kagami", instance="b1", mirror="dr", kind="target-access", severity="note"}', values: 1x14}
      - {series: 'kagami_mirror_findings{job="kagami", instance="b1", mirror="dr", kind="target-stalled", severity="risk"}', values: _x5 1x4 stale}
      - {series: 'kagami_mirror_source_up{job="kagami", instance="b1", mirror="dr"}', values: 0x14}
    alert_rule_test:
      - {alertname: KagamiTargetNotReady, eval_time: 4m}
      - alertname: KagamiTargetNotReady
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, mirror: dr, kind: target-stalled}
            exp_annotations:
              summary: The applications of mirror dr could not continue on its target (target-stalled). kagami status says why.
              runbook_url: docs/how-to/alerts.md#kagamitargetnotready
      - {alertname: KagamiTargetNotReady, eval_time: 12m}
  - interval: 1m
    input_series:
      - {series: 'kagami_mirror_findings{job="kagami", instance="b1", mirror="dr", kind="old-source-writes", severity="risk"}', values: _x5 2x4 stale}
      - {series: 'kagami_mirror_findings{job="kagami", instance="b1", mirror="dr", kind="old-source-commits", severity="note"}', values: 1x14}
    alert_rule_test:
      - {alertname: KagamiOldSourceInUse, eval_time: 4m}
      - alertname: KagamiOldSourceInUse
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, mirror: dr}
            exp_annotations:
              summary: Clients have used the old source of mirror dr since its topics moved.
              runbook_url: docs/how-to/alerts.md#kagamioldsourceinuse
      - {alertname: KagamiOldSourceInUse, eval_time: 12m}
  - interval: 1m
    input_series:
      - {series: 'kagami_quarantine_entries{job="kagami", instance="b1", reason="source-deleted"}', values: 0x59}
      - {series: 'kagami_quarantine_entries{job="kagami", instance="b1", reason="source-diverged"}', values: _x20 1x39}
      - {series: 'kagami_quarantine_entries{job="kagami", instance="b2", reason="source-diverged"}', values: 4x59}
    alert_rule_test:
      - {alertname: KagamiRecordsQuarantined, eval_time: 19m}
      - alertname: KagamiRecordsQuarantined
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, job: kagami, instance: b1}
            exp_annotations:
              summary: Mirroring removed records on b1.
              runbook_url: docs/how-to/alerts.md#kagamirecordsquarantined
      - {alertname: KagamiRecordsQuarantined, eval_time: 40m}
  - interval: 1m
    input_series:
      - {series: 'kagami_quarantine_evicted_bytes_total{job="kagami", instance="b1"}', values: 0x9 500x29}
    alert_rule_test:
      - {alertname: KagamiQuarantineEvicted, eval_time: 9m}
      - alertname: KagamiQuarantineEvicted
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: kagami, instance: b1}
            exp_annotations:
              summary: b1 deleted quarantined records before they expired.
              runbook_url: docs/how-to/alerts.md#kagamiquarantineevicted
      - {alertname: KagamiQuarantineEvicted, eval_time: 30m}
  - interval: 1m
    input_series:
      - {series: 'up{job="kagami", instance="b1"}', values: 1x9 0x9 1x9}
      - {series: 'up{job="other", instance="x"}', values: 0x29}
    alert_rule_test:
      - {alertname: KagamiNodeDown, eval_time: 11m}
      - alertname: KagamiNodeDown
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, instance: b1}
            exp_annotations:
              summary: Prometheus cannot scrape b1.
              runbook_url: docs/how-to/alerts.md#kagaminodedown
      - {alertname: KagamiNodeDown, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kagami_node_sick{job="kagami", instance="b1", node="3", reason="disk"}', values: _x9 1x9 stale}
      - {series: 'kagami_node_sick{job="kagami", instance="b2", node="3", reason="disk"}', values: _x9 1x9 stale}
    alert_rule_test:
      - {alertname: KagamiNodeSick, eval_time: 9m}
      - alertname: KagamiNodeSick
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, node: "3", reason: disk}
            exp_annotations:
              summary: Node 3 runs but cannot work because of its disk.
              runbook_url: docs/how-to/alerts.md#kagaminodesick
      - {alertname: KagamiNodeSick, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kagami_build_info{job="kagami", instance="b1"}', values: 1x9 stale _x9 1x9}
    alert_rule_test:
      - {alertname: KagamiMetricsAbsent, eval_time: 14m}
      - alertname: KagamiMetricsAbsent
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Prometheus has no metrics from any Kagami node.
              runbook_url: docs/how-to/alerts.md#kagamimetricsabsent
      - {alertname: KagamiMetricsAbsent, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kagami_cluster_offline_partitions{job="kagami", instance="b1"}', values: 0x9 2x9 0x9}
      - {series: 'kagami_cluster_offline_partitions{job="kagami", instance="b2"}', values: 0x9 2x9 0x9}
    alert_rule_test:
      - {alertname: KagamiPartitionsOffline, eval_time: 10m}
      - alertname: KagamiPartitionsOffline
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami}
            exp_annotations:
              summary: "Partitions that have no leader: 2."
              runbook_url: docs/how-to/alerts.md#kagamipartitionsoffline
      - {alertname: KagamiPartitionsOffline, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kagami_cluster_under_replicated_partitions{job="kagami", instance="b1"}', values: 0x9 4x14 0x9}
    alert_rule_test:
      - {alertname: KagamiPartitionsUnderReplicated, eval_time: 19m}
      - alertname: KagamiPartitionsUnderReplicated
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, job: kagami}
            exp_annotations:
              summary: "Partitions that have a replica that is not in sync: 4."
              runbook_url: docs/how-to/alerts.md#kagamipartitionsunderreplicated
      - {alertname: KagamiPartitionsUnderReplicated, eval_time: 26m}
  - interval: 1m
    input_series:
      - {series: 'kagami_disk_free_bytes{job="kagami", instance="b1"}', values: 20x9 10x9 20x9}
      - {series: 'kagami_disk_size_bytes{job="kagami", instance="b1"}', values: 100x29}
    alert_rule_test:
      - {alertname: KagamiDiskSpaceLow, eval_time: 14m}
      - alertname: KagamiDiskSpaceLow
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: kagami, instance: b1}
            exp_annotations:
              summary: The data disk of b1 has 10% free.
              runbook_url: docs/how-to/alerts.md#kagamidiskspacelow
      - {alertname: KagamiDiskSpaceLow, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kagami_disk_free_bytes{job="kagami", instance="b1"}', values: 20x9 10x9 20x9}
      - {series: 'kagami_disk_reserve_bytes{job="kagami", instance="b1", node="1", dir="/data", stops="mirroring"}', values: 12x29}
      - {series: 'kagami_disk_reserve_bytes{job="kagami", instance="b1", node="1", dir="/data", stops="producing"}', values: 4x29}
    alert_rule_test:
      - {alertname: KagamiDiskReserveReached, eval_time: 9m}
      - alertname: KagamiDiskReserveReached
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, instance: b1, node: "1", dir: /data, stops: mirroring}
            exp_annotations:
              summary: The disk of node 1 (/data on b1) has no room for mirroring.
              runbook_url: docs/how-to/alerts.md#kagamidiskreservereached
      - {alertname: KagamiDiskReserveReached, eval_time: 23m}
  - interval: 1m
    input_series:
      - {series: 'kagami_damaged_logs{job="kagami", instance="b1"}', values: 0x9 1x14 0x9}
    alert_rule_test:
      - {alertname: KagamiLogDamaged, eval_time: 19m}
      - alertname: KagamiLogDamaged
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, job: kagami, instance: b1}
            exp_annotations:
              summary: b1 has a damaged log that is not repaired.
              runbook_url: docs/how-to/alerts.md#kagamilogdamaged
      - {alertname: KagamiLogDamaged, eval_time: 26m}
  - interval: 1m
    input_series:
      - {series: 'kagami_damaged_segments_total{job="kagami", instance="b1"}', values: _x10 1x79}
      - {series: 'process_start_time_seconds{job="kagami", instance="b1"}', values: _x10 600x79}
    alert_rule_test:
      - {alertname: KagamiDamageDetected, eval_time: 9m}
      - alertname: KagamiDamageDetected
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: kagami, instance: b1}
            exp_annotations:
              summary: b1 found a damaged segment.
              runbook_url: docs/how-to/alerts.md#kagamidamagedetected
      - {alertname: KagamiDamageDetected, eval_time: 75m}
  - interval: 1m
    input_series:
      - {series: 'kafka_log_log_cleaner_manager_uncleanable_partitions_count{job="kagami", instance="b1"}', values: 0x9 1x19 0x9}
    alert_rule_test:
      - {alertname: KagamiCompactionFailing, eval_time: 24m}
      - alertname: KagamiCompactionFailing
        eval_time: 26m
        exp_alerts:
          - exp_labels: {severity: warning, job: kagami, instance: b1}
            exp_annotations:
              summary: Compaction fails on b1.
              runbook_url: docs/how-to/alerts.md#kagamicompactionfailing
      - {alertname: KagamiCompactionFailing, eval_time: 31m}
  - interval: 1m
    input_series:
      - {series: 'kagami_tls_certificate_not_after_seconds{job="kagami", instance="b1", listener="CLIENTS"}', values: 1210170x19 9000000x9}
    alert_rule_test:
      - {alertname: KagamiCertificateExpiring, eval_time: 14m}
      - alertname: KagamiCertificateExpiring
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: kagami, instance: b1, listener: CLIENTS}
            exp_annotations:
              summary: The certificate of CLIENTS on b1 expires within 14 days.
              runbook_url: docs/how-to/alerts.md#kagamicertificateexpiring
      - {alertname: KagamiCertificateExpiring, eval_time: 21m}
  - interval: 1m
    input_series:
      - {series: 'kafka_server_socket_server_metrics_failed_authentication_total{job="kagami", instance="b1", listener="CLIENTS"}', values: 0+1x9 70+60x14 910x9}
    alert_rule_test:
      - {alertname: KagamiAuthenticationFailing, eval_time: 19m}
      - alertname: KagamiAuthenticationFailing
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: warning, job: kagami, instance: b1, listener: CLIENTS}
            exp_annotations:
              summary: Clients keep failing to authenticate on listener CLIENTS of b1.
              runbook_url: docs/how-to/alerts.md#kagamiauthenticationfailing
      - {alertname: KagamiAuthenticationFailing, eval_time: 31m}
