apiVersion: 1
providers:
  - name: fastcore
    folder: fastcore
    type: file
    options: {path: /etc/dashboards}
