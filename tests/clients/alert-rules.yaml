# Cases for `promtool test rules`; run them with `scripts/soak alert-rules`. Each lists all alerts that fire after 30 minutes.
# `a` is a voter, with its API port as the job `api` and its kubelet port as the job `node`. `w` is a worker.
rule_files: [../../examples/monitoring/rules.yaml]
evaluation_interval: 1m

tests:
  - name: values just inside every threshold fire nothing
    interval: 1m
    input_series:
      - &voter {series: 'kubelet_running_pods{job="node", instance="a"}', values: 1x30}
      - &worker {series: 'kubelet_running_pods{job="node", instance="w"}', values: 1x30}
      - {series: 'shoal_quorum_has_leader{job="node", instance="a"}', values: 1x29 0}
      - {series: 'shoal_quorum_has_leader{job="node", instance="w"}', values: 1x28 0 0}
      - {series: 'shoal_quorum_voters{job="node", instance="a"}', values: 3x30}
      - {series: 'shoal_quorum_voters_alive{job="node", instance="a"}', values: 3x28 2 2}
      - {series: 'shoal_quorum_term{job="node", instance="a"}', values: 1x19 2 3 4x8}
      - {series: 'shoal_mesh_members{life="dead"}', values: 0x26 1x3}
      - {series: 'shoal_mesh_members{life="left"}', values: 1x30}
      - {series: shoal_store_alarms, values: 0x30}
      - {series: shoal_store_disk_full, values: 0x30}
      - {series: shoal_unreadable_objects, values: 0x30}
      - {series: shoal_backup_interval_seconds, values: 3600x30}
      - {series: shoal_backup_last_success_timestamp_seconds, values: -5000x30}
      - {series: shoal_backup_last_failure_timestamp_seconds, values: -6000x30}
      - {series: 'shoal_certificate_start_timestamp_seconds{job="node", instance="w", certificate="node"}', values: -57600x30}
      - {series: 'shoal_certificate_expiration_timestamp_seconds{job="node", instance="w", certificate="node"}', values: 28800x30}
      - {series: 'shoal_certificate_start_timestamp_seconds{job="node", instance="w", certificate="ca"}', values: -300000000x30}
      - {series: 'shoal_certificate_expiration_timestamp_seconds{job="node", instance="w", certificate="ca"}', values: 8000000x30}
      - {series: 'apiserver_request_total{verb="GET", code="404"}', values: 0+96x30}
      - {series: 'apiserver_request_total{verb="GET", code="500"}', values: 0+4x30}
      - {series: 'apiserver_request_sli_duration_seconds_bucket{verb="GET", le="1.0"}', values: 0+100x30}
      - {series: 'apiserver_request_sli_duration_seconds_bucket{verb="GET", le="+Inf"}', values: 0+100x30}
      - {series: 'apiserver_request_sli_duration_seconds_bucket{verb="LIST", le="5.0"}', values: 0+100x30}
      - {series: 'apiserver_request_sli_duration_seconds_bucket{verb="LIST", le="+Inf"}', values: 0+100x30}
      - {series: 'apiserver_request_sli_duration_seconds_bucket{verb="CONNECT", le="5.0"}', values: 0+100x30}
      - {series: 'apiserver_request_sli_duration_seconds_bucket{verb="CONNECT", le="+Inf"}', values: 0+100x30}
      - {series: 'aggregator_unavailable_apiservice{name="v1.example.com"}', values: 0x26 1x3}
      - {series: 'shoal_tasks_failing{job="node", instance="w"}', values: 0x26 1x3}
      - {series: 'shoal_edge_up{job="node", instance="w"}', values: 1x28 0 0}
      - {series: 'shoal_wireguard_peers{path="down"}', values: 0x26 1x3}
      - {series: shoal_wireguard_stage, values: 0x16 2x13}
      - {series: 'shoal_dns_failed_total{job="node", instance="w"}', values: 0+5x30}
      - {series: 'shoal_ingress_certificate_start_timestamp_seconds{instance="a", namespace="shop", secret="year"}', values: -30000000x30}
      - {series: 'shoal_ingress_certificate_expiration_timestamp_seconds{instance="a", namespace="shop", secret="year"}', values: 1213200x30}
      - {series: 'shoal_ingress_certificate_start_timestamp_seconds{instance="a", namespace="shop", secret="week"}', values: -400000x30}
      - {series: 'shoal_ingress_certificate_expiration_timestamp_seconds{instance="a", namespace="shop", secret="week"}', values: 118400x30}
      - {series: 'shoal_ingress_responses_total{namespace="shop", ingress="web", code="499"}', values: 0+96x30}
      - {series: 'shoal_ingress_responses_total{namespace="shop", ingress="web", code="503"}', values: 0+4x30}
      - {series: 'process_open_fds{job="node", instance="w"}', values: 79x30}
      - {series: 'process_max_fds{job="node", instance="w"}', values: 100x30}
      - {series: kubelet_volume_stats_available_bytes, values: 11x30}
      - {series: kubelet_volume_stats_capacity_bytes, values: 100x30}
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: a lost quorum is one alert and not one for each node
    interval: 1m
    input_series:
      - *voter
      - *worker
      - {series: 'shoal_quorum_has_leader{job="node", instance="a"}', values: 0x30}
      - {series: 'shoal_quorum_has_leader{job="node", instance="w"}', values: 0x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 30m, exp_samples: [{labels: '{alertname="ShoalNoLeader"}', value: 1}]}

  - name: an isolated worker does not make the voters count as down
    interval: 1m
    input_series:
      - *voter
      - *worker
      - {series: 'shoal_quorum_has_leader{job="node", instance="a"}', values: 1x30}
      - {series: 'shoal_quorum_voters{job="node", instance="a"}', values: 3x30}
      - {series: 'shoal_quorum_voters_alive{job="node", instance="a"}', values: 3x30}
      - {series: 'shoal_quorum_has_leader{job="node", instance="w"}', values: 0x30}
      - {series: 'shoal_quorum_voters{job="node", instance="w"}', values: 3x30}
      - {series: 'shoal_quorum_voters_alive{job="node", instance="w"}', values: 0x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 30m, exp_samples: [{labels: '{alertname="ShoalNodeWithoutLeader"}', value: 1}]}

  - name: backups that are turned off fire nothing, even after a failure
    interval: 1m
    input_series:
      - {series: shoal_backup_interval_seconds, values: 0x30}
      - {series: shoal_backup_last_success_timestamp_seconds, values: 0x30}
      - {series: shoal_backup_last_failure_timestamp_seconds, values: 1x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 30m, exp_samples: []}

  - name: volumes without a backup fire once, although backups of objects succeed
    interval: 1m
    input_series:
      - {series: shoal_backup_interval_seconds, values: 3600x30}
      - {series: shoal_backup_last_success_timestamp_seconds, values: 1x30}
      - {series: 'shoal_volume_backup_overdue_volumes{instance="a"}', values: 2x30}
      - {series: 'shoal_volume_backup_overdue_volumes{instance="b"}', values: 2x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - {expr: *firing, eval_time: 30m, exp_samples: [{labels: '{alertname="ShoalVolumesWithoutBackup"}', value: 1}]}

  - name: a new volume that waits for the schedule fires nothing
    interval: 1m
    input_series:
      - {series: shoal_volume_backup_missing_volumes, values: 1x30}
      - {series: shoal_volume_backup_overdue_volumes, values: 0x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 30m, exp_samples: []}

  - name: every other alert fires, and once for a voter with two targets
    interval: 1m
    input_series:
      - *voter
      - {series: 'shoal_quorum_voters{job="node", instance="a"}', values: 3x30}
      - {series: 'shoal_quorum_voters_alive{job="node", instance="a"}', values: 2x30}
      - {series: 'shoal_quorum_term{job="node", instance="a"}', values: 1+1x30}
      - {series: 'shoal_mesh_members{life="dead"}', values: 1x30}
      - {series: shoal_store_alarms, values: 1x30}
      - {series: shoal_store_disk_full, values: 1x30}
      - {series: shoal_unreadable_objects, values: 1x30}
      - {series: shoal_backup_interval_seconds, values: 3600x30}
      - {series: shoal_backup_last_success_timestamp_seconds, values: -7200x30}
      - {series: shoal_backup_last_failure_timestamp_seconds, values: 1x30}
      - {series: 'shoal_certificate_start_timestamp_seconds{job="node", instance="a", certificate="node"}', values: -72000x30}
      - {series: 'shoal_certificate_expiration_timestamp_seconds{job="node", instance="a", certificate="node"}', values: 14400x30}
      - {series: 'shoal_certificate_start_timestamp_seconds{job="api", instance="a", certificate="node"}', values: -72000x30}
      - {series: 'shoal_certificate_expiration_timestamp_seconds{job="api", instance="a", certificate="node"}', values: 14400x30}
      - {series: 'shoal_certificate_expiration_timestamp_seconds{job="node", instance="a", certificate="ca"}', values: 7000000x30}
      - {series: 'apiserver_request_total{verb="GET", code="200"}', values: 0+90x30}
      - {series: 'apiserver_request_total{verb="GET", code="500"}', values: 0+10x30}
      - {series: 'apiserver_request_sli_duration_seconds_bucket{verb="GET", le="1.0"}', values: 0x30}
      - {series: 'apiserver_request_sli_duration_seconds_bucket{verb="GET", le="2.0"}', values: 0+100x30}
      - {series: 'apiserver_request_sli_duration_seconds_bucket{verb="GET", le="+Inf"}', values: 0+100x30}
      - {series: 'aggregator_unavailable_apiservice{name="v1.example.com"}', values: 1x30}
      - {series: 'shoal_tasks_failing{job="node", instance="a"}', values: 1x30}
      - {series: 'shoal_tasks_failing{job="api", instance="a"}', values: 1x30}
      - {series: 'shoal_edge_up{job="node", instance="a"}', values: 0x30}
      - {series: 'shoal_wireguard_peers{path="down"}', values: 1x30}
      - {series: shoal_wireguard_stage, values: 2x30}
      - {series: 'shoal_dns_failed_total{job="node", instance="a"}', values: 0+60x30}
      - {series: 'shoal_dns_failed_total{job="api", instance="a"}', values: 0+60x30}
      - {series: 'shoal_ingress_certificate_start_timestamp_seconds{instance="a", namespace="shop", secret="web"}', values: -30000000x30}
      - {series: 'shoal_ingress_certificate_expiration_timestamp_seconds{instance="a", namespace="shop", secret="web"}', values: 1200000x30}
      - {series: 'shoal_ingress_certificate_start_timestamp_seconds{instance="b", namespace="shop", secret="web"}', values: -30000000x30}
      - {series: 'shoal_ingress_certificate_expiration_timestamp_seconds{instance="b", namespace="shop", secret="web"}', values: 1200000x30}
      - {series: 'shoal_ingress_responses_total{namespace="shop", ingress="web", code="200"}', values: 0+90x30}
      - {series: 'shoal_ingress_responses_total{namespace="shop", ingress="web", code="503"}', values: 0+10x30}
      - {series: 'process_open_fds{job="node", instance="a"}', values: 81x30}
      - {series: 'process_max_fds{job="node", instance="a"}', values: 100x30}
      - {series: 'process_open_fds{job="api", instance="a"}', values: 81x30}
      - {series: 'process_max_fds{job="api", instance="a"}', values: 100x30}
      - {series: kubelet_volume_stats_available_bytes, values: 9x30}
      - {series: kubelet_volume_stats_capacity_bytes, values: 100x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="ShoalVoterDown"}', value: 1}
          - {labels: '{alertname="ShoalFrequentElections"}', value: 1}
          - {labels: '{alertname="ShoalNodeDead"}', value: 1}
          - {labels: '{alertname="ShoalStoreAlarm"}', value: 1}
          - {labels: '{alertname="ShoalStoreDiskFull"}', value: 1}
          - {labels: '{alertname="ShoalUndecodableObjects"}', value: 1}
          - {labels: '{alertname="ShoalBackupOverdue"}', value: 1}
          - {labels: '{alertname="ShoalBackupFailing"}', value: 1}
          - {labels: '{alertname="ShoalCertificateNotRenewed"}', value: 1}
          - {labels: '{alertname="ShoalCaExpiring"}', value: 1}
          - {labels: '{alertname="ShoalApiErrors"}', value: 1}
          - {labels: '{alertname="ShoalApiSlow"}', value: 1}
          - {labels: '{alertname="ShoalApiServiceUnavailable"}', value: 1}
          - {labels: '{alertname="ShoalTaskFailing"}', value: 1}
          - {labels: '{alertname="ShoalEdgeDown"}', value: 1}
          - {labels: '{alertname="ShoalWireGuardPathDown"}', value: 1}
          - {labels: '{alertname="ShoalEncryptionSwitchUnfinished"}', value: 1}
          - {labels: '{alertname="ShoalDnsUpstreamFailing"}', value: 1}
          - {labels: '{alertname="ShoalIngressErrors"}', value: 1}
          - {labels: '{alertname="ShoalIngressCertificateExpiring"}', value: 1}
          - {labels: '{alertname="ShoalFileDescriptorsLow"}', value: 1}
          - {labels: '{alertname="VolumeAlmostFull"}', value: 1}
    alert_rule_test:
      - alertname: ShoalIngressErrors
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: shop, ingress: web}
            exp_annotations: {summary: 10% of the requests to the Ingress shop/web fail with a 5xx status.}
