# Alert rules for Kagami. Scrape each cluster as one job whose name contains "kagami".
# runbook_url is relative to the repository. docs/how-to/monitor.md shows how to make it absolute.
groups:
  - name: kagami-mirrors
    rules:
      # The second term excludes an outage that KagamiSourceDown already reports.
      - alert: KagamiMirrorAtRisk
        expr: max by (job, mirror) (kagami_mirror_status{status="at risk"}) == 1 unless on (job, mirror) kagami_mirror_source_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Mirror {{ $labels.mirror }} is at risk. kagami status says why."
          runbook_url: docs/how-to/alerts.md#kagamimirroratrisk
      # Replace 60 with your recovery point objective in seconds.
      - alert: KagamiRecoveryPointExceeded
        expr: max by (job, mirror) (kagami_mirror_rpo_seconds) > 60
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'A failover of mirror {{ $labels.mirror }} could lose {{ if eq (print $value) "+Inf" }}an unknown period{{ else }}{{ $value | humanizeDuration }}{{ end }} of writes.'
          runbook_url: docs/how-to/alerts.md#kagamirecoverypointexceeded
      - alert: KagamiSourceDown
        expr: min by (job, mirror) (kagami_mirror_source_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Mirror {{ $labels.mirror }} cannot reach its source."
          runbook_url: docs/how-to/alerts.md#kagamisourcedown
      - alert: KagamiPartitionsStalled
        expr: sum by (job, mirror) (kagami_mirror_stalled_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Partitions of mirror {{ $labels.mirror }} that make no progress: {{ $value }}."
          runbook_url: docs/how-to/alerts.md#kagamipartitionsstalled
      - alert: KagamiPartitionsFailed
        expr: sum by (job) (kafka_server_mirror_metadata_manager_failed_partition_state) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Mirror partitions that are FAILED: {{ $value }}."
          runbook_url: docs/how-to/alerts.md#kagamipartitionsfailed
      - alert: KagamiTransitionStuck
        expr: sum by (job) (kafka_server_mirror_metadata_manager_log_truncation_partition_state + kafka_server_mirror_metadata_manager_epoch_fencing_partition_state + kafka_server_mirror_metadata_manager_stopping_partition_state) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror partitions that have not finished starting or stopping: {{ $value }}."
          runbook_url: docs/how-to/alerts.md#kagamitransitionstuck
      # The second term excludes a paused mirror, and an outage that KagamiSourceDown already reports.
      - alert: KagamiGroupOffsetsStale
        expr: max by (job, mirror) (kagami_mirror_group_offset_sync_age_seconds) > 300 and on (job, mirror) kagami_mirror_source_up == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The group offsets of mirror {{ $labels.mirror }} are {{ $value | humanizeDuration }} old."
          runbook_url: docs/how-to/alerts.md#kagamigroupoffsetsstale
      # Unlike KagamiMirrorAtRisk, it also fires while the source is down, when a failover is being considered.
      - alert: KagamiTargetNotReady
        expr: max by (job, mirror, kind) (kagami_mirror_findings{kind=~"target-.*", severity="risk"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The applications of mirror {{ $labels.mirror }} could not continue on its target ({{ $labels.kind }}). kagami status says why."
          runbook_url: docs/how-to/alerts.md#kagamitargetnotready
      - alert: KagamiOldSourceInUse
        expr: max by (job, mirror) (kagami_mirror_findings{kind=~"old-source-.*", severity="risk"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "Clients have used the old source of mirror {{ $labels.mirror }} since its topics moved."
          runbook_url: docs/how-to/alerts.md#kagamioldsourceinuse
      - alert: KagamiProgressAheadOfResults
        expr: max by (job, mirror) (kagami_mirror_findings{kind="progress-ahead"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "The group offsets of mirror {{ $labels.mirror }} are ahead of their results, so work may be skipped after a failover."
          runbook_url: docs/how-to/alerts.md#kagamiprogressaheadofresults
      - alert: KagamiDeletedTopicsKept
        expr: max by (job, mirror) (kagami_mirror_findings{kind="deleted", severity="note"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} keeps copies of topics that the source has deleted. They never expire, so use kagami retire or mirror.topics.ephemeral."
          runbook_url: docs/how-to/alerts.md#kagamideletedtopicskept
      - alert: KagamiRecordsQuarantined
        expr: sum by (job, instance) (kagami_quarantine_entries) > sum by (job, instance) (kagami_quarantine_entries offset 15m)
        labels: {severity: warning}
        annotations:
          summary: "Mirroring removed records on {{ $labels.instance }}."
          runbook_url: docs/how-to/alerts.md#kagamirecordsquarantined
      - alert: KagamiQuarantineEvicted
        expr: sum by (job, instance) (increase(kagami_quarantine_evicted_bytes_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} deleted quarantined records before they expired."
          runbook_url: docs/how-to/alerts.md#kagamiquarantineevicted
  - name: kagami-nodes
    rules:
      - alert: KagamiNodeDown
        expr: up{job=~".*kagami.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook_url: docs/how-to/alerts.md#kagaminodedown
      - alert: KagamiNodeSick
        expr: max by (job, node, reason) (kagami_node_sick) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} runs but cannot work because of its {{ $labels.reason }}."
          runbook_url: docs/how-to/alerts.md#kagaminodesick
      - alert: KagamiMetricsAbsent
        expr: absent(kagami_build_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no metrics from any Kagami node."
          runbook_url: docs/how-to/alerts.md#kagamimetricsabsent
      - alert: KagamiPartitionsOffline
        expr: max by (job) (kagami_cluster_offline_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Partitions that have no leader: {{ $value }}."
          runbook_url: docs/how-to/alerts.md#kagamipartitionsoffline
      - alert: KagamiPartitionsUnderReplicated
        expr: max by (job) (kagami_cluster_under_replicated_partitions) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Partitions that have a replica that is not in sync: {{ $value }}."
          runbook_url: docs/how-to/alerts.md#kagamipartitionsunderreplicated
      - alert: KagamiDiskSpaceLow
        expr: kagami_disk_free_bytes / kagami_disk_size_bytes < 0.15
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The data disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free."
          runbook_url: docs/how-to/alerts.md#kagamidiskspacelow
      - alert: KagamiDiskReserveReached
        # The minimum bridges the moments in which retention or the journal frees a little space.
        expr: kagami_disk_reserve_bytes >= on (job, instance) group_left () min_over_time(kagami_disk_free_bytes[2m])
        labels: {severity: critical}
        annotations:
          summary: "The disk of node {{ $labels.node }} ({{ $labels.dir }} on {{ $labels.instance }}) has no room for {{ $labels.stops }}."
          runbook_url: docs/how-to/alerts.md#kagamidiskreservereached
      - alert: KagamiLogDamaged
        expr: kagami_damaged_logs > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a damaged log that is not repaired."
          runbook_url: docs/how-to/alerts.md#kagamilogdamaged
      # The second term covers damage that a node found during startup, before the first scrape.
      - alert: KagamiDamageDetected
        expr: increase(kagami_damaged_segments_total[1h]) > 0 or (kagami_damaged_segments_total > 0 and time() - process_start_time_seconds < 3600)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found a damaged segment."
          runbook_url: docs/how-to/alerts.md#kagamidamagedetected
      - alert: KagamiCompactionFailing
        expr: kafka_log_log_cleaner_manager_uncleanable_partitions_count > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Compaction fails on {{ $labels.instance }}."
          runbook_url: docs/how-to/alerts.md#kagamicompactionfailing
      - alert: KagamiCertificateExpiring
        expr: kagami_tls_certificate_not_after_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.listener }} on {{ $labels.instance }} expires within 14 days."
          runbook_url: docs/how-to/alerts.md#kagamicertificateexpiring
      - alert: KagamiAuthenticationFailing
        expr: rate(kafka_server_socket_server_metrics_failed_authentication_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clients keep failing to authenticate on listener {{ $labels.listener }} of {{ $labels.instance }}."
          runbook_url: docs/how-to/alerts.md#kagamiauthenticationfailing
