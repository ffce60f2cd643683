listen: ["127.0.0.1:7419"]
password_file: clients.secret
control_token_file: control.secret
data: /var/lib/fastcore-tasks/data
