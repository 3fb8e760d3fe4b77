# promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: if all is well, nobody is woken
    interval: 1m
    input_series:
      - {series: 'up{job="mpreg", instance="a"}', values: 1x30}
      - {series: 'mpreg_ready{job="mpreg", instance="a"}', values: 1x30}
      - {series: 'mpreg_attached{job="mpreg", instance="a"}', values: 1x30}
      - {series: 'mpreg_check_healthy{job="mpreg", instance="a", check="hub"}', values: 1x30}
      - {series: 'federation_nodes_total{job="mpreg", instance="a"}', values: 9x30}
      - {series: 'federation_nodes_healthy{job="mpreg", instance="a"}', values: 9x30}
      - {series: 'mpreg_certificate_expiry_timestamp_seconds{instance="a"}', values: 9999999x30}
      - {series: 'mpreg_requests_total{outcome="ok"}', values: 0+1000x30}
      - {series: 'mpreg_requests_total{outcome="timeout"}', values: 0+1x30}
      - {series: 'mpreg_core_errors_total{instance="a"}', values: 3x30}
    alert_rule_test:
      - {eval_time: 30m, alertname: MpregNodeDown}
      - {eval_time: 30m, alertname: MpregNotReady}
      - {eval_time: 30m, alertname: MpregWithoutHub}
      - {eval_time: 30m, alertname: MpregCheckFails}
      - {eval_time: 30m, alertname: MpregNodesMissing}
      - {eval_time: 30m, alertname: MpregCertificateEnds}
      - {eval_time: 30m, alertname: MpregRequestsFail}
      - {eval_time: 30m, alertname: MpregBug}

  - name: all hubs of a pool report its queues, and each alert fires once
    interval: 1m
    input_series:
      - {series: 'mpreg_dead_letters{instance="a", pool="global"}', values: 2x10 0x10}
      - {series: 'mpreg_dead_letters{instance="b", pool="global"}', values: 2x10 0x10}
      - {series: 'mpreg_jobs_without_worker{instance="a", pool="global"}', values: 7x10 0x10}
    alert_rule_test:
      - {eval_time: 2m, alertname: MpregQueueWithoutWorker}
      - eval_time: 10m
        alertname: MpregDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, pool: global}
            exp_annotations: {summary: "pool global has 2 dead letters: `mpreg doctor` names the queues"}
      - eval_time: 10m
        alertname: MpregQueueWithoutWorker
        exp_alerts:
          - exp_labels: {severity: warning, pool: global}
            exp_annotations: {summary: "7 jobs in pool global have no worker: see `mpreg doctor`"}
      - {eval_time: 20m, alertname: MpregDeadLetters}

  - name: a node dies, and the others miss it
    interval: 1m
    input_series:
      - {series: 'up{job="mpreg", instance="a"}', values: 1x5 0x30}
      - {series: 'federation_nodes_total{job="mpreg", instance="b"}', values: 9x35}
      - {series: 'federation_nodes_healthy{job="mpreg", instance="b"}', values: 9x5 8x30}
    alert_rule_test:
      - {eval_time: 6m, alertname: MpregNodeDown}
      - eval_time: 8m
        alertname: MpregNodeDown
        exp_alerts:
          - exp_labels: {severity: critical, job: mpreg, instance: a}
            exp_annotations: {summary: "a: the process or the machine is down"}
      - {eval_time: 14m, alertname: MpregNodesMissing}
      - eval_time: 17m
        alertname: MpregNodesMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: mpreg}
            exp_annotations: {summary: "a node of the federation is dead or draining: `mpreg doctor` names it"}

  - name: a node is in trouble
    interval: 1m
    input_series:
      - {series: 'mpreg_ready{instance="a"}', values: 0x30}
      - {series: 'mpreg_attached{instance="a"}', values: 0x30}
      - {series: 'mpreg_check_healthy{instance="a", check="storage"}', values: 0x30}
      - {series: 'mpreg_certificate_expiry_timestamp_seconds{instance="a"}', values: 88200x30}
      - {series: 'mpreg_event_loop_lag_seconds{instance="a"}', values: 0.5x30}
      - {series: 'mpreg_core_errors_total{instance="a"}', values: 0x10 1x20}
      - {series: 'mpreg_plugin_errors_total{instance="a", plugin="swim"}', values: 0x10 1x20}
      - {series: 'mpreg_frames_out_dropped_total{instance="a"}', values: 0+5x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: MpregNotReady
        exp_alerts:
          - {exp_labels: {severity: critical, instance: a}, exp_annotations: {summary: "a is not ready for requests"}}
      - eval_time: 30m
        alertname: MpregWithoutHub
        exp_alerts:
          - {exp_labels: {severity: critical, instance: a}, exp_annotations: {summary: "a has no hub"}}
      - eval_time: 30m
        alertname: MpregCheckFails
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, check: storage}
            exp_annotations: {summary: "a: the health check storage is not healthy"}
      - eval_time: 30m
        alertname: MpregCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a: the certificate expires in 1d 0h 0m 0s"}
      - eval_time: 30m
        alertname: MpregBusy
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a has a lagging event loop: it is short of CPU"}
      - eval_time: 15m
        alertname: MpregBug
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a: mpreg has a bug, and the log has the details"}
      - eval_time: 15m
        alertname: MpregPluginErrors
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, plugin: swim}
            exp_annotations: {summary: "a: the plugin swim has a bug"}
      - eval_time: 30m
        alertname: MpregSlowPeer
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a: a peer reads too slowly, or is unreachable"}

  - name: requests fail, and are slow
    interval: 1m
    input_series:
      - {series: 'mpreg_requests_total{outcome="ok"}', values: 0+80x30}
      - {series: 'mpreg_requests_total{outcome="timeout"}', values: 0+20x30}
      - {series: 'mpreg_request_seconds_bucket{le="1.0"}', values: 0+50x30}
      - {series: 'mpreg_request_seconds_bucket{le="5.0"}', values: 0+100x30}
      - {series: 'mpreg_request_seconds_bucket{le="+Inf"}', values: 0+100x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: MpregRequestsFail
        exp_alerts:
          - {exp_labels: {severity: warning}, exp_annotations: {summary: "20% of the requests fail"}}
      - eval_time: 30m
        alertname: MpregRequestsSlow
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "p99 request latency is 4.92s"}

  - name: somebody knocks who does not belong here, and members are suspected
    interval: 1m
    input_series:
      - {series: 'mpreg_frames_dropped_total{instance="a", reason="certificate"}', values: 0+9x30}
      - {series: 'mpreg_frames_dropped_total{instance="a", reason="forged"}', values: 0+9x30}
      - {series: 'mpreg_frames_dropped_total{instance="a", reason="impostor"}', values: 0x10 1x20}
      - {series: 'mpreg_member_changes_total{instance="a", pool="global", change="refuted"}', values: 0+6x30}
    alert_rule_test:
      - eval_time: 15m
        alertname: MpregCertificateRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: certificate}
            exp_annotations: {summary: "a: a connection was refused because of a certificate or key"}
      - eval_time: 15m
        alertname: MpregOtherKey
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: forged}
            exp_annotations: {summary: "a receives traffic from a node with another gossip key, or none"}
      - eval_time: 15m
        alertname: MpregImpostor
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, reason: impostor}
            exp_annotations: {summary: "a: a node used the id of another node"}
      - eval_time: 30m
        alertname: MpregSuspicions
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, pool: global}
            exp_annotations: {summary: "a: live members of global are suspected"}

  - name: services are in trouble
    interval: 1m
    input_series:
      - {series: 'mpreg_service_instances{job="mpreg", scope="federation", service="pay", status="healthy"}', values: 1x5 0x30}
      - {series: 'mpreg_service_instances{job="mpreg", scope="federation", service="pay", status="degraded"}', values: 0x35}
      - {series: 'mpreg_service_instances{job="mpreg", scope="federation", service="pay", status="lost"}', values: 0x5 1x30}
      - {series: 'mpreg_service_instances{job="mpreg", scope="federation", service="drains", status="healthy"}', values: 0x35}
      - {series: 'mpreg_service_instances{job="mpreg", scope="federation", service="drains", status="degraded"}', values: 1x35}
      - {series: 'mpreg_service_instances{job="mpreg", scope="node", service="elsewhere", status="healthy"}', values: 0x35}
      - {series: 'mpreg_service_instances{job="mpreg", scope="federation", service="mpreg.other", status="healthy"}', values: 0x35}
      - {series: 'mpreg_services{job="mpreg", scope="federation", status="degraded"}', values: 0x5 2x30}
      - {series: 'mpreg_breakers_open{instance="a", reason="slow"}', values: 0x5 2x30}
      - {series: 'mpreg_service_requests_total{service="pay"}', values: 0+100x35}
      - {series: 'mpreg_service_shed_total{service="pay", outcome="refused"}', values: 0x5 0+60x20 1200x9}
      - {series: 'mpreg_service_shed_total{service="pay", outcome="cross_region"}', values: 0x5 0+120x20 2400x9}
      - {series: 'mpreg_service_shed_total{service="mail", outcome="moved"}', values: 0+600x35}
      - {series: 'mpreg_service_shed_total{service="mail", outcome="refused"}', values: 0x17 900x17}
      - {series: 'mpreg_service_errors_total{service="pay"}', values: 0x5 0+50x30}
      - {series: 'mpreg_service_requests_total{service="mail"}', values: 0+100x35}
      - {series: 'mpreg_service_errors_total{service="mail"}', values: 0+1x35}
      - {series: 'mpreg_request_retries_total{instance="a", outcome="sent"}', values: 0+9x35}
      - {series: 'mpreg_request_retries_total{instance="a", outcome="over_budget"}', values: 0x5 0+9x30}
    alert_rule_test:
      - {eval_time: 5m, alertname: MpregServiceDown}
      - {eval_time: 5m, alertname: MpregServicesDegraded}
      - {eval_time: 5m, alertname: MpregBreakerOpen}
      - {eval_time: 5m, alertname: MpregServiceErrors}
      - {eval_time: 5m, alertname: MpregRetryBudgetSpent}
      - eval_time: 30m
        alertname: MpregServiceDown
        exp_alerts:
          - exp_labels: {severity: critical, job: mpreg, service: pay}
            exp_annotations: {summary: "pay has no healthy instance"}
      - eval_time: 30m
        alertname: MpregServicesDegraded
        exp_alerts:
          - exp_labels: {severity: warning, job: mpreg}
            exp_annotations: {summary: "2 services have an instance that is not healthy: `mpreg doctor` names them"}
      - eval_time: 30m
        alertname: MpregBreakerOpen
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: slow}
            exp_annotations: {summary: "a: 2 circuit breakers are open (slow)"}
      - eval_time: 30m
        alertname: MpregServiceErrors
        exp_alerts:
          - exp_labels: {severity: warning, service: pay}
            exp_annotations: {summary: "50% of the requests to pay fail"}
      - eval_time: 30m
        alertname: MpregRetryBudgetSpent
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, outcome: over_budget}
            exp_annotations: {summary: "a refuses retries: too many requests fail"}
      - eval_time: 20m
        alertname: MpregServiceOverloaded
        exp_alerts:
          - exp_labels: {severity: warning, service: pay}
            exp_annotations: {summary: "pay is overloaded: 3 requests a second are refused or leave their region"}
      - {eval_time: 30m, alertname: MpregServiceOverloaded}

  - name: hub c stops and is removed later; a and b are only cut off from each other
    interval: 1m
    input_series:
      - {series: 'mpreg_hub_missing{job="mpreg", instance="a", hub="a"}', values: 0x30}
      - {series: 'mpreg_hub_missing{job="mpreg", instance="b", hub="b"}', values: 0x30}
      - {series: 'mpreg_hub_missing{job="mpreg", instance="a", hub="b", pool="global"}', values: 1x20 stale}
      - {series: 'mpreg_hub_missing{job="mpreg", instance="a", hub="c", pool="global"}', values: 1x20 stale}
      - {series: 'mpreg_failures_tolerated{job="mpreg", instance="a", domain="node", pool="global"}', values: 0x30}
      - {series: 'mpreg_failures_tolerated{job="mpreg", instance="b", domain="node", pool="local:b"}', values: 0x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: MpregHubMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: mpreg, hub: c}
            exp_annotations: {summary: "hub c is down: start it, or remove it with `mpreg force-leave`"}
      - eval_time: 20m
        alertname: MpregQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: critical, job: mpreg, pool: global}
            exp_annotations: {summary: "pool global misses a hub, and tolerates no further failure"}
      - {eval_time: 22m, alertname: MpregHubMissing}
      - {eval_time: 22m, alertname: MpregQuorumAtRisk}

  - name: nothing is scraped
    interval: 1m
    alert_rule_test:
      - eval_time: 6m
        alertname: MpregNoTargets
        exp_alerts:
          - exp_labels: {severity: critical, job: mpreg}
            exp_annotations: {summary: "Prometheus has no target in the job mpreg, so other alerts cannot fire"}

  - name: a burst of a minute, and a short-lived certificate that is renewed, fire nothing
    interval: 30s
    input_series:
      - {series: 'up{job="mpreg", instance="a"}', values: 1x60}
      - {series: 'mpreg_certificate_expiry_timestamp_seconds{instance="a"}', values: 50+30x60}
      - {series: 'mpreg_certificate_renewal_overdue{instance="a"}', values: 0x60}
      - {series: 'mpreg_frames_out_dropped_total{instance="a"}', values: 0x9 50 100 150x50}
      - {series: 'mpreg_frames_dropped_total{reason="certificate"}', values: 0x9 50 100 150x50}
      - {series: 'mpreg_frames_dropped_total{reason="forged"}', values: 0x9 50 100 150x50}
      - {series: 'mpreg_member_changes_total{change="refuted"}', values: 0x9 50 100 150x50}
      - {series: 'mpreg_requests_total{outcome="timeout"}', values: 0x9 50 100 150x50}
      - {series: 'mpreg_service_requests_total{service="pay"}', values: 0x9 50 100 150x50}
      - {series: 'mpreg_service_errors_total{service="pay"}', values: 0x9 50 100 150x50}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m}

  - name: a backup that is too old fires until there is a new one
    interval: 1m
    input_series:
      - {series: 'mpreg_backup_overdue{instance="a", pool="global"}', values: 0x4 1x10 0x10}
    alert_rule_test:
      - eval_time: 12m
        alertname: MpregBackupTooOld
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, pool: global}
            exp_annotations: {summary: "a: the newest backup of pool global is too old"}
      - {eval_time: 20m, alertname: MpregBackupTooOld}

  - name: a discovered target is down only until its node is removed
    interval: 1m
    input_series:
      - {series: 'up{job="mpreg", instance="a", node="a", hub_tier="global"}', values: 1x20}
      - {series: 'up{job="mpreg", instance="b", node="b", hub_tier="global"}', values: 0x20}
      - {series: 'federation_nodes_total{job="mpreg", instance="a"}', values: 2x9 1x10}
    alert_rule_test:
      - eval_time: 5m
        alertname: MpregNodeDown
        exp_alerts:
          - exp_labels: {severity: critical, job: mpreg, instance: b, node: b, hub_tier: global}
            exp_annotations: {summary: "b: the process or the machine is down"}
      - {eval_time: 15m, alertname: MpregNodeDown}
