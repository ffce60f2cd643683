listen: [":7419"]
password: ${TASKS_PASSWORD}
control: ":7420"
control_token: ${CONTROL_TOKEN}
metrics_token: ${METRICS_TOKEN}
data: /var/lib/fastcore/tasks
