# Alerting rules. docs/MONITORING.md has the same list, with the first step for each.
# A range is shorter than its `for`, so that a short burst does not fire after it has ended.
groups:
  - name: mpreg
    rules:
      - alert: MpregNodeDown
        # Prometheus keeps the last targets of a hub that is gone. They do not count while all known nodes are up.
        expr: >-
          up{job="mpreg"} == 0 unless (up{hub_tier!=""} and on (job)
          count by (job) (max by (job, node) (up) == 1) >= max by (job) (federation_nodes_total))
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }}: the process or the machine is down"}
      - alert: MpregNoTargets
        expr: absent(up{job="mpreg"})
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "Prometheus has no target in the job mpreg, so other alerts cannot fire"}
      - alert: MpregHubMissing
        expr: min by (job, hub) (mpreg_hub_missing) == 1
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "hub {{ $labels.hub }} is down: start it, or remove it with `mpreg force-leave`"}
      - alert: MpregQuorumAtRisk
        expr: max by (job, pool) (mpreg_failures_tolerated{domain="node"}) == 0 and on (job, pool) mpreg_hub_missing == 1
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "pool {{ $labels.pool }} misses a hub, and tolerates no further failure"}
      - alert: MpregNotReady
        expr: mpreg_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} is not ready for requests"}
      - alert: MpregWithoutHub
        expr: mpreg_attached == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has no hub"}
      - alert: MpregNodesMissing
        expr: min by (job) (federation_nodes_healthy) < max by (job) (federation_nodes_total)
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "a node of the federation is dead or draining: `mpreg doctor` names it"}
      - alert: MpregCheckFails
        expr: mpreg_check_healthy == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }}: the health check {{ $labels.check }} is not healthy"}
      - alert: MpregBackupTooOld
        expr: mpreg_backup_overdue == 1
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }}: the newest backup of pool {{ $labels.pool }} is too old"}
      - alert: MpregCertificateEnds
        expr: mpreg_certificate_expiry_timestamp_seconds - time() < 14 * 86400 unless mpreg_certificate_renewal_overdue == 0
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }}: the certificate expires in {{ $value | humanizeDuration }}"}
      - alert: MpregSecurityWarning
        expr: mpreg_security_warning == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }}: mpreg doctor reports {{ $labels.kind }}"}
      - alert: MpregCertificateRefused
        expr: increase(mpreg_frames_dropped_total{reason="certificate"}[2m]) > 0
        for: 3m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }}: a connection was refused because of a certificate or key"}
      - alert: MpregOtherKey
        expr: increase(mpreg_frames_dropped_total{reason=~"forged|unsealed"}[2m]) > 0
        for: 3m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} receives traffic from a node with another gossip key, or none"}
      - alert: MpregImpostor
        expr: increase(mpreg_frames_dropped_total{reason="impostor"}[10m]) > 0
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }}: a node used the id of another node"}
      - alert: MpregSuspicions
        expr: sum without (change) (rate(mpreg_member_changes_total{change=~"refuted|recovered"}[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }}: live members of {{ $labels.pool }} are suspected"}
      - alert: MpregServiceDown
        expr: max by (job, service) (mpreg_service_instances{scope="federation", service!="mpreg.other", status=~"healthy|degraded"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.service }} has no healthy instance"}
      - alert: MpregServicesDegraded
        # An ejected instance counts as healthy for a moment whenever its breaker tries it again.
        expr: max by (job) (max_over_time(mpreg_services{scope="federation", status="degraded"}[1m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} services have an instance that is not healthy: `mpreg doctor` names them"}
      - alert: MpregBreakerOpen
        expr: mpreg_breakers_open > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }}: {{ $value }} circuit breakers are open ({{ $labels.reason }})"}
      - alert: MpregServiceErrors
        # `mpreg.other` also has the operations on keys, such as a read of an absent one.
        expr: >-
          sum by (service) (rate(mpreg_service_errors_total{service!="mpreg.other"}[2m]))
          / sum by (service) (rate(mpreg_service_requests_total[2m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.service }} fail"}
      - alert: MpregServiceOverloaded
        expr: sum by (service) (rate(mpreg_service_shed_total{outcome!="moved"}[2m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.service }} is overloaded: {{ $value | humanize }} requests a second are refused or leave their region"}
      - alert: MpregRetryBudgetSpent
        expr: rate(mpreg_request_retries_total{outcome="over_budget"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} refuses retries: too many requests fail"}
      - alert: MpregRequestsFail
        # An absent key and a conditional write that does not apply are answers.
        expr: sum(rate(mpreg_requests_total{outcome!~"ok|not_found|exists|conflict"}[2m])) / sum(rate(mpreg_requests_total[2m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $value | humanizePercentage }} of the requests fail"}
      - alert: MpregRequestsSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(mpreg_request_seconds_bucket[2m]))) > 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "p99 request latency is {{ $value | humanizeDuration }}"}
      - alert: MpregDeadLetters
        expr: max by (pool) (mpreg_dead_letters) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "pool {{ $labels.pool }} has {{ $value }} dead letters: `mpreg doctor` names the queues"}
      - alert: MpregQueueWithoutWorker
        expr: max by (pool) (mpreg_jobs_without_worker) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} jobs in pool {{ $labels.pool }} have no worker: see `mpreg doctor`"}
      - alert: MpregBusy
        expr: avg_over_time(mpreg_event_loop_lag_seconds[2m]) > 0.2
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has a lagging event loop: it is short of CPU"}
      - alert: MpregSlowPeer
        expr: increase(mpreg_frames_out_dropped_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }}: a peer reads too slowly, or is unreachable"}
      - alert: MpregPluginErrors
        expr: increase(mpreg_plugin_errors_total[10m]) > 0
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }}: the plugin {{ $labels.plugin }} has a bug"}
      - alert: MpregBug
        expr: increase(mpreg_core_errors_total[10m]) > 0
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }}: mpreg has a bug, and the log has the details"}
