# Add an `alerting` section to send the alerts to your Alertmanager.
global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files: [/etc/alerts/*.yaml]

scrape_configs:
  - job_name: fastcore-gateway
    authorization: {credentials_file: /run/secrets/metrics_token}
    static_configs: [{targets: ["gateway-1:8081", "gateway-2:8081"]}]
  - job_name: fastcore-tasks
    authorization: {credentials_file: /run/secrets/metrics_token}
    static_configs: [{targets: ["tasks-1:7420", "tasks-2:7420"]}]
  - job_name: fastcore-realtime
    authorization: {credentials_file: /run/secrets/metrics_token}
    static_configs: [{targets: ["realtime-1:8001", "realtime-2:8001"]}]
  - job_name: fastcore-kv
    authorization: {credentials_file: /run/secrets/metrics_token}
    static_configs: [{targets: ["kv-1:6381", "kv-2:6381", "kv-3:6381"]}]
