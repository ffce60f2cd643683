# Add this job to your Prometheus, which must be allowed to list pods, and mount METRICS_TOKEN at the path below.
scrape_configs:
  - job_name: fastcore
    scrape_interval: 15s
    authorization: {credentials_file: /run/secrets/fastcore/METRICS_TOKEN}
    kubernetes_sd_configs:
      - role: pod
        namespaces: {names: [fastcore]}
        selectors:
          - {role: pod, label: "app.kubernetes.io/part-of=fastcore", field: "status.phase=Running"}
    relabel_configs:
      # Workers have no port of this name. They run application code, so they must not receive the token.
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: control, action: keep}
      # The alerts expect one job for each service, and the autoscaler needs the namespace.
      - {source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name], target_label: job, replacement: fastcore-$1}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
