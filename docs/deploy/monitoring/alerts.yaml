# Prometheus alerting rules. `severity: page` marks alerts that can't wait until morning. Each alert's `manual` annotation
# points to its runbook.
groups:
  - name: orbweb
    rules:
      - alert: OrbwebFindingCritical
        expr: 'max by (job, namespace, cluster, rule) (orbweb_findings{severity="critical"}) > 0'
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "the health rule {{ $labels.rule }} has {{ $value }} findings; `orbweb doctor` lists them"
          manual: docs/reference/alerts.md#orbwebfindingcritical
      - alert: OrbwebFindingWarning
        # A single loss is enough.
        expr: >
          max by (job, namespace, cluster, rule)
          (max_over_time(orbweb_findings{rule="data_loss"}[1h]) or orbweb_findings{severity="warning"}) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "the health rule {{ $labels.rule }} has {{ $value }} findings; `orbweb doctor` lists them"
          manual: docs/reference/alerts.md#orbwebfindingwarning
      - alert: OrbwebFindingAdvice
        expr: 'max by (job, namespace, cluster, rule) (orbweb_findings{severity="advice"}) > 0'
        for: 6h
        labels: { severity: ticket }
        annotations:
          summary: "the health rule {{ $labels.rule }} has {{ $value }} findings; `orbweb doctor` lists them"
          manual: docs/reference/alerts.md#orbwebfindingadvice
      - alert: OrbwebNodeDown
        expr: 'up{job="orbweb"} == 0'
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} doesn't respond to scrapes"
          manual: docs/reference/alerts.md#orbwebnodedown
      - alert: OrbwebNodeMissing
        # With service discovery, a dead node drops out of the targets and has no `up`. Its peers report it as missing.
        expr: max by (job, namespace, cluster) (orbweb_member_missing) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} nodes disappeared without a graceful shutdown; `orbweb status` lists them"
          manual: docs/reference/alerts.md#orbwebnodemissing
      - alert: OrbwebRefuses
        expr: orbweb_serving_full + orbweb_serving_standalone + orbweb_serving_degraded == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} sees too few peers and acknowledges nothing"
          manual: docs/reference/alerts.md#orbwebrefuses
      - alert: OrbwebDegraded
        expr: orbweb_serving_degraded == 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} acknowledges with fewer replicas than configured"
          manual: docs/reference/alerts.md#orbwebdegraded
      - alert: OrbwebCopiesMissing
        expr: orbweb_slot_under_replicated > 0 unless orbweb_serving_standalone == 1
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} slots of {{ $labels.instance }} are under-replicated"
          manual: docs/reference/alerts.md#orbwebcopiesmissing
      - alert: OrbwebOnlyCopy
        expr: orbweb_slot_astray > 0
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} may have the only replica of data in {{ $value }} slots: don't stop it"
          manual: docs/reference/alerts.md#orbwebonlycopy
      - alert: OrbwebValuesWaiting
        expr: sum by (job, namespace, cluster) (orbweb_slot_values_waiting) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "the values of {{ $value }} slots are unavailable: start the nodes that `orbweb status` lists, or run `orbweb give-up-values`"
          manual: docs/reference/alerts.md#orbwebvalueswaiting
      - alert: OrbwebValuesAbandoned
        expr: sum by (job, namespace, cluster) (orbweb_slot_values_abandoned) > 0
        for: 0m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} slots resumed without their latest values: start the nodes that `orbweb status` lists, or run `orbweb give-up-values`"
          manual: docs/reference/alerts.md#orbwebvaluesabandoned
      - alert: OrbwebClaimsStuck
        expr: orbweb_slot_claiming > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} can't finish claiming {{ $value }} slots: requests for their channels wait"
          manual: docs/reference/alerts.md#orbwebclaimsstuck
      - alert: OrbwebLinksMissing
        # Each cluster has its own job, namespace or `cluster` label.
        expr: >
          orbweb_link_up < on (job, namespace, cluster) group_left ()
          (count by (job, namespace, cluster) (orbweb_link_up) - 1)
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has links to only {{ $value }} nodes"
          manual: docs/reference/alerts.md#orbweblinksmissing
      - alert: OrbwebNodesComeAndGo
        expr: increase(orbweb_claim_begun_total[30m]) > 20
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "membership is flapping: {{ $labels.instance }} started {{ $value | humanize }} claims in 30 minutes"
          manual: docs/reference/alerts.md#orbwebnodescomeandgo
      - alert: OrbwebPublishSlow
        expr: >
          histogram_quantile(0.99, sum by (le, job, namespace, cluster) (rate(orbweb_gateway_publish_seconds_bucket[5m]))) > 0.5
          or histogram_quantile(0.99, sum by (le, job, namespace, cluster) (rate(orbweb_api_publish_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "p99 publish latency is {{ $value | humanizeDuration }}"
          manual: docs/reference/alerts.md#orbwebpublishslow
      - alert: OrbwebDeliverySlow
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(orbweb_gateway_delivery_seconds_bucket[5m]))) > 1
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "p99 delivery latency to the clients of {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          manual: docs/reference/alerts.md#orbwebdeliveryslow
      - alert: OrbwebThreadBehind
        expr: increase(orbweb_gateway_overflows_total[10m]) > 0
        for: 0m
        labels: { severity: page }
        annotations:
          summary: "a client thread of {{ $labels.instance }} fell behind and closed its connections"
          manual: docs/reference/alerts.md#orbwebthreadbehind
      - alert: OrbwebEngineBusy
        expr: rate(orbweb_engine_busy_seconds_total[5m]) > 0.6
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "the engine of {{ $labels.instance }} is busy {{ $value | humanizePercentage }} of the time"
          manual: docs/reference/alerts.md#orbwebenginebusy
      - alert: OrbwebMemoryShort
        expr: orbweb_memory_short == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is low on memory and refuses publications with error 507"
          manual: docs/reference/alerts.md#orbwebmemoryshort
      - alert: OrbwebMemoryHigh
        expr: orbweb_memory_resident / orbweb_memory_max > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of memory_max"
          manual: docs/reference/alerts.md#orbwebmemoryhigh
      - alert: OrbwebDiskBehind
        expr: orbweb_data_behind_seconds > 60
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has written nothing to data_dir for {{ $value | humanizeDuration }}"
          manual: docs/reference/alerts.md#orbwebdiskbehind
      - alert: OrbwebFilesFew
        expr: orbweb_files_open / orbweb_files_max > 0.9
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open file limit"
          manual: docs/reference/alerts.md#orbwebfilesfew
      - alert: OrbwebLogIncomplete
        expr: increase(orbweb_log_lines_lost_total[10m]) > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is dropping log lines"
          manual: docs/reference/alerts.md#orbweblogincomplete
      - alert: OrbwebFault
        expr: increase(orbweb_task_panics_total[1h]) > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "a task of {{ $labels.instance }} panicked because of a bug in Orbweb"
          manual: docs/reference/alerts.md#orbwebfault
      - alert: OrbwebHookFails
        expr: >
          sum by (instance, hook) (rate(orbweb_hook_calls_total{result!="answered"}[5m]))
          / sum by (instance, hook) (rate(orbweb_hook_calls_total[5m])) > 0.05
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls to your backend's hook {{ $labels.hook }} fail"
          manual: docs/reference/alerts.md#orbwebhookfails
      - alert: OrbwebBackendLockedOut
        # Wrong keys alone may be a stranger's. Here they have taken the place of the publications of an hour ago.
        expr: >
          2 * sum by (job, namespace, cluster) (rate(orbweb_api_calls_total{code="101"}[10m]))
          > (sum by (job, namespace, cluster) (rate(orbweb_api_calls_total{code="0", method=~"publish|broadcast|send"}[1h] offset 1h)) > 0.01)
          unless sum by (job, namespace, cluster) (rate(orbweb_api_calls_total{code="0", method=~"publish|broadcast|send"}[10m])) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "your backend has stopped publishing, and API calls with a wrong key arrive instead"
          manual: docs/reference/alerts.md#orbwebbackendlockedout
      - alert: OrbwebWrongPassword
        expr: 'rate(orbweb_port_refusals_total{reason="wrong_password"}[5m]) > 0.1'
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "processes keep sending {{ $labels.instance }} a wrong Redis password"
          manual: docs/reference/alerts.md#orbwebwrongpassword
      - alert: OrbwebClientsRefused
        # A client with an invalid token counts as an opened connection before it is refused.
        expr: >
          2 * (
            rate(orbweb_gateway_handshakes_refused_total[10m])
            + rate(orbweb_gateway_refused_no_token_total[10m])
            + rate(orbweb_gateway_refused_token_algorithm_total[10m])
            + rate(orbweb_gateway_refused_token_claim_total[10m])
            + rate(orbweb_gateway_refused_token_revoked_total[10m])
            + rate(orbweb_gateway_refused_token_secret_total[10m])
            + rate(orbweb_gateway_refused_token_time_total[10m])
          ) > rate(orbweb_gateway_handshakes_refused_total[10m]) + rate(orbweb_gateway_connections_opened_total[10m]) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} refuses more clients than it accepts"
          manual: docs/reference/alerts.md#orbwebclientsrefused
      - alert: OrbwebCertificateEnds
        # Only the node knows whether a certificate is short-lived.
        expr: >
          min by (instance) ({__name__=~"orbweb_(link|gateway)_certificate_seconds_left"}) < 7 * 86400
          unless on (instance) orbweb_findings{rule="certificates"} == 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "a certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          manual: docs/reference/alerts.md#orbwebcertificateends
      - alert: OrbwebVersionsDiffer
        expr: >
          count by (job, namespace, cluster)
          (count by (job, namespace, cluster, version, protocol) (orbweb_build_info)) > 1
        for: 6h
        labels: { severity: ticket }
        annotations:
          summary: "the cluster runs {{ $value }} different versions"
          manual: docs/reference/alerts.md#orbwebversionsdiffer
