# Prometheus alerting rules for all services. Add this file to `rule_files`.
# Test them with `promtool test rules alerts_test.yaml`.
#
# Each service evaluates its own conditions, and exports the problems as `fastcore_problem`. The other rules cover what
# only an outsider can see. Instances that form one fleet must be in one scrape job.
groups:
  - name: fastcore
    rules:
      - alert: FastcoreProblem
        # FastcoreDown reports an instance that does not answer, so the same news from a console is left out.
        expr: |
          max by (job, namespace, service, problem, subject, severity, runbook)
            (fastcore_problem{problem!~"InstanceDown|ServiceDown"}) > 0
        annotations:
          summary: "{{ $labels.problem }}{{ with $labels.subject }}: {{ . }}{{ end }}"
          runbook_url: "{{ $labels.runbook }}"

      - alert: FastcoreDown
        # A target counts as ours if its job name starts with fastcore, or if it has checked for problems in the last day.
        expr: |
          up{job=~"fastcore.*"} == 0
            or (up == 0 and on (job, instance) last_over_time(fastcore_problem_checks_total[1d]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of the job {{ $labels.job }} is down"
          runbook_url: docs/deployment/runbooks/index.md#fastcoredown

      - alert: FastcoreNotChecking
        # The first part covers a service whose last target has vanished, as in service discovery.
        expr: |
          (max by (service) (last_over_time(fastcore_problem_checks_total[1h])) * 0
            unless on (service) rate(fastcore_problem_checks_total[2m]) > 0)
            or on () absent(last_over_time(fastcore_problem_checks_total[1h]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No instance {{ with $labels.service }}of {{ . }} {{ end }}is known to check for problems"
          runbook_url: docs/deployment/runbooks/index.md#fastcorenotchecking

      - alert: FastcoreGatewaysDiffer
        # Gateways that share a store notice this themselves. Those that are meant to differ must be in different jobs.
        expr: |
          max by (job, namespace) (fastcore_gateway_config_hash) != min by (job, namespace) (fastcore_gateway_config_hash)
            unless on (job, namespace) fastcore_problem{problem="GatewayConfigsDiffer"} > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The gateways of the job {{ $labels.job }} serve different configurations"
          runbook_url: docs/deployment/runbooks/index.md#fastcoregatewaysdiffer
