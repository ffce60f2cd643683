listen: [":7419"]
password: ${TASKS_PASSWORD}
control: ":7420"
control_token: ${CONTROL_TOKEN}
metrics_token: ${METRICS_TOKEN}
store: postgresql://fastcore@postgres/fastcore  # Name your database here. The password comes from PGPASSWORD.
