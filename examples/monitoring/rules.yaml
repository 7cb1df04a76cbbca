# Prometheus recording and alerting rules for Shoal. See docs/operate/monitoring.md.
#
# They need two kinds of targets, under any job names: /metrics of each voter's API port, and /metrics of each node's
# kubelet port. A voter reports some series on both. `and on (job, instance) kubelet_running_pods` selects the second.
groups:
  - name: shoal.records
    rules:
      - record: shoal:api_requests:rate5m
        expr: sum by (verb, code) (rate(apiserver_request_total[5m]))
      - record: shoal:api_errors:ratio5m
        expr: >
          (sum(rate(apiserver_request_total{code=~"5.."}[5m])) or vector(0))
          / sum(rate(apiserver_request_total[5m]))
      - record: shoal:api_duration_seconds:p99
        expr: >
          histogram_quantile(0.99, sum by (verb, le) (
          rate(apiserver_request_sli_duration_seconds_bucket{verb!~"WATCH|CONNECT"}[5m])))
      - record: shoal:certificate_validity:ratio
        expr: >
          (shoal_certificate_expiration_timestamp_seconds - time())
          / (shoal_certificate_expiration_timestamp_seconds - shoal_certificate_start_timestamp_seconds)
          and on (job, instance) kubelet_running_pods
      - record: shoal:dns_queries:rate5m
        expr: >
          rate(shoal_dns_cluster_total[5m]) + rate(shoal_dns_forwarded_total[5m])
          and on (job, instance) kubelet_running_pods
      - record: shoal:ingress_responses:rate5m
        expr: sum by (namespace, ingress, host, code) (rate(shoal_ingress_responses_total[5m]))
      - record: shoal:ingress_duration_seconds:p99
        expr: >
          histogram_quantile(0.99, sum by (namespace, ingress, host, le) (
          rate(shoal_ingress_response_duration_seconds_bucket[5m])))

  - name: shoal.cluster
    rules:
      - alert: ShoalNoLeader
        expr: max(shoal_quorum_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No node has a leader, so the cluster accepts no writes. Run `shoal status`.
      - alert: ShoalNodeWithoutLeader
        expr: >
          shoal_quorum_has_leader == 0
          and on (job, instance) kubelet_running_pods
          and on () max(shoal_quorum_has_leader) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is cut off from the quorum."
      # A node that is cut off considers all other voters down, so the minimum counts.
      - alert: ShoalVoterDown
        expr: min(shoal_quorum_voters - shoal_quorum_voters_alive) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} voters are down or unreachable."
      - alert: ShoalFrequentElections
        expr: max(changes(shoal_quorum_term[15m])) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The voters hold elections frequently. Check their disks and the network between them.
      - alert: ShoalNodeDead
        expr: max(shoal_mesh_members{life="dead"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes are dead. Run `shoal members`."
      - alert: ShoalStoreAlarm
        expr: shoal_store_alarms > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports lost or diverged data. Run `shoal status` there."
      - alert: ShoalStoreDiskFull
        expr: shoal_store_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of the store on {{ $labels.instance }} is full."
      - alert: ShoalUndecodableObjects
        expr: max(shoal_unreadable_objects) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} stored objects cannot be decoded. `shoal status` names them."
      - alert: ShoalBackupOverdue
        expr: >
          time() - max(shoal_backup_last_success_timestamp_seconds) > 2 * max(shoal_backup_interval_seconds)
          and max(shoal_backup_interval_seconds) > 0
          or time() - max(shoal_volume_backup_last_success_timestamp_seconds) > 2 * max(shoal_volume_backup_interval_seconds)
          and max(shoal_volume_backup_interval_seconds) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The newest scheduled backup is older than two intervals.
      - alert: ShoalBackupFailing
        expr: >
          max(shoal_backup_last_failure_timestamp_seconds) > max(shoal_backup_last_success_timestamp_seconds)
          and max(shoal_backup_interval_seconds) > 0
          or max(shoal_volume_backup_last_failure_timestamp_seconds) > max(shoal_volume_backup_last_success_timestamp_seconds)
          and max(shoal_volume_backup_interval_seconds) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The last scheduled backup failed. `shoal status` shows the cause.
      - alert: ShoalVolumesWithoutBackup
        expr: max(shoal_volume_backup_overdue_volumes) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} local volumes have no backup, or only an old one. `shoal status` names them."
      # A node renews its certificates when a third of their validity is left.
      - alert: ShoalCertificateNotRenewed
        expr: shoal:certificate_validity:ratio{certificate!="ca"} < 0.2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires soon."
      - alert: ShoalCaExpiring
        expr: min(shoal_certificate_expiration_timestamp_seconds{certificate="ca"}) - time() < 90 * 86400
        labels: {severity: warning}
        annotations:
          summary: The cluster's CA expires within 90 days. Rotate it.

  - name: shoal.api
    rules:
      - alert: ShoalApiErrors
        expr: shoal:api_errors:ratio5m > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of API requests fail with a 5xx status."
      - alert: ShoalApiSlow
        expr: shoal:api_duration_seconds:p99{verb!="LIST"} > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of {{ $labels.verb }} requests is {{ $value | humanizeDuration }}."
      - alert: ShoalApiServiceUnavailable
        expr: max by (name) (aggregator_unavailable_apiservice) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The APIService {{ $labels.name }} is unavailable."

  - name: shoal.node
    rules:
      - alert: ShoalTaskFailing
        expr: shoal_tasks_failing > 0 and on (job, instance) kubelet_running_pods
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} tasks fail on {{ $labels.instance }}. Run `shoal status` there."
      - alert: ShoalEdgeDown
        expr: shoal_edge_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The edge process on {{ $labels.instance }}, which serves DNS and Ingress, does not report."
      - alert: ShoalWireGuardPathDown
        expr: max(shoal_wireguard_peers{path="down"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A node has no WireGuard path to {{ $value }} others. Run `shoal status`."
      - alert: ShoalEncryptionSwitchUnfinished
        expr: count(shoal_wireguard_stage > 0 < 3) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A change of network.encryption has not finished, and plain text is accepted. Run `shoal status`."
      - alert: ShoalDnsUpstreamFailing
        expr: rate(shoal_dns_failed_total[5m]) > 0.1 and on (job, instance) kubelet_running_pods
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The upstream DNS servers of {{ $labels.instance }} do not answer."
      - alert: ShoalIngressErrors
        expr: >
          sum by (namespace, ingress, host) (shoal:ingress_responses:rate5m{code=~"5.."})
          / sum by (namespace, ingress, host) (shoal:ingress_responses:rate5m) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the requests to the Ingress
            {{ $labels.namespace }}/{{ $labels.ingress }} fail with a 5xx status.
      # As for the event CertificateExpiresSoon: the last sixth of the validity, but at most 14 days.
      - alert: ShoalIngressCertificateExpiring
        expr: >
          min by (namespace, secret) (
          shoal_ingress_certificate_expiration_timestamp_seconds - time() < clamp_max(
          (shoal_ingress_certificate_expiration_timestamp_seconds - shoal_ingress_certificate_start_timestamp_seconds) / 6,
          14 * 86400))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate in the Secret {{ $labels.namespace }}/{{ $labels.secret }} expires soon or has expired."
      - alert: ShoalFileDescriptorsLow
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) kubelet_running_pods
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The node process on {{ $labels.instance }} uses most of its file descriptors."
      - alert: VolumeAlmostFull
        expr: kubelet_volume_stats_available_bytes / kubelet_volume_stats_capacity_bytes < 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The PersistentVolumeClaim {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} is over 90 % full."
