listen: ["127.0.0.1:7419"]
password: ${file:clients.secret}
control_token: ${file:control.secret}
data: /var/lib/fastcore-tasks/data
