# Two of each service, three key-value nodes, PostgreSQL and monitoring. See docs/deployment/compose.md.
name: fastcore-ha

x-container: &container
  restart: unless-stopped
  logging: {driver: json-file, options: {max-size: 20m, max-file: "5"}}  # By default, logs grow without a limit.

x-fastcore: &fastcore
  <<: *container
  image: fastcore  # Build it with `docker build -t fastcore .` in the repository.
  pull_policy: never  # No registry has this image, so a download could only fetch an unrelated one.
  stop_grace_period: 40s  # The services drain for up to 30 seconds.
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {nofile: 65536}

x-ready: &ready
  test: [CMD, python, -c, "import os, urllib.request; urllib.request.urlopen(os.environ['READY_URL'])"]
  interval: 10s
  timeout: 5s
  start_period: 5m

x-shared-secrets: &shared-secrets
  CONTROL_TOKEN: ${CONTROL_TOKEN:?run ../create-secrets first}
  METRICS_TOKEN: ${METRICS_TOKEN:?}
  KV_PASSWORD: ${KV_PASSWORD:?}

x-gateway: &gateway
  <<: *fastcore
  command: [gateway]
  # Large bodies are buffered in /var/tmp. Without a volume there, clients could fill the memory through /tmp.
  # A gateway that stops while PostgreSQL is away keeps its unsent usage in /var/lib/fastcore.
  volumes: ["./gateway.yaml:/etc/fastcore/gateway.yaml:ro", "buffers:/var/tmp", "gateways:/var/lib/fastcore"]
  shm_size: 256mb  # The workers share a copy of the consumers and revocations in /dev/shm.
  healthcheck: *ready
  # Compose also stops a service before its dependencies, so a gateway can still save its last usage.
  depends_on: [app-1, app-2, realtime-1, realtime-2, postgres]
x-gateway-environment: &gateway-environment
  <<: *shared-secrets
  FASTCORE_GATEWAY_CONFIG: /etc/fastcore/gateway.yaml  # Commands such as `fastcore gateway status` use it too.
  FASTCORE_GATEWAY_PROBLEMS_WEBHOOK:  # Set it in .env to have problems posted to a chat. See docs/problems.md.
  PGPASSWORD: ${POSTGRES_PASSWORD:?}
  READY_URL: http://127.0.0.1:8081/readyz

# Replace the image and the commands of the application and its workers with your own.
x-application: &application
  <<: *fastcore
  image: orders  # It has only fastcore's client. See ../example/Dockerfile.
  init: true  # The engine's init process reaps the orphans that requests and jobs leave behind.
  depends_on: [tasks-1, tasks-2, realtime-1, realtime-2]
  environment:
    # The names `kv` and `realtime` resolve to all running instances.
    FASTCORE_KV_URL: redis://:${KV_PASSWORD:?}@kv:6380
    FASTCORE_TASKS_URL: &tasks-url tcp://:${TASKS_PASSWORD:?}@tasks-1:7419,tcp://:${TASKS_PASSWORD:?}@tasks-2:7419
    FASTCORE_REALTIME_URL: http://realtime:8000
    FASTCORE_REALTIME_API_KEY: ${REALTIME_API_KEY:?}
    FASTCORE_REALTIME_TOKEN_SECRET: ${REALTIME_TOKEN_SECRET:?}
    FORWARDED_ALLOW_IPS: 172.29.0.11,172.29.0.12  # gunicorn trusts the gateways' X-Forwarded-Proto.
    READY_URL: http://127.0.0.1:7430/readyz

x-app: &app
  <<: *application
  command: [gunicorn, -k, gevent, -w, "2", -b, ":9100", --no-control-socket, "orders:application"]
  healthcheck:
    <<: *ready
    test: [CMD, python, -c, "import urllib.request; urllib.request.urlopen('http://127.0.0.1:9100/healthz')"]

x-worker: &worker
  <<: *application
  command: [fastcore-client, worker, "orders:jobs", --pool, threads, --concurrency, "16", --health, "127.0.0.1:7430"]
  healthcheck: *ready

x-tasks: &tasks
  <<: *fastcore
  command: [tasks]
  volumes: ["./tasks.yaml:/etc/fastcore/tasks.yaml:ro"]
  healthcheck: *ready
  depends_on: {postgres: {condition: service_healthy}}
  environment:
    CONTROL_TOKEN: ${CONTROL_TOKEN:?}
    METRICS_TOKEN: ${METRICS_TOKEN:?}
    FASTCORE_TASKS_CONFIG: /etc/fastcore/tasks.yaml
    TASKS_PASSWORD: ${TASKS_PASSWORD:?}
    PGPASSWORD: ${POSTGRES_PASSWORD:?}
    READY_URL: http://127.0.0.1:7420/readyz

x-realtime: &realtime
  <<: *fastcore
  command: [realtime]
  volumes: ["./realtime.yaml:/etc/fastcore/realtime.yaml:ro"]
  healthcheck: *ready
  depends_on: [kv-1, kv-2, kv-3]
  networks: {default: {aliases: [realtime]}}
  environment:
    <<: *shared-secrets
    FASTCORE_REALTIME_CONFIG: /etc/fastcore/realtime.yaml
    REALTIME_API_KEY: ${REALTIME_API_KEY:?}
    REALTIME_TOKEN_SECRET: ${REALTIME_TOKEN_SECRET:?}
    FASTCORE_REALTIME_TASKS: *tasks-url  # The server asks how a job has ended, to end the job's stream.
    READY_URL: http://127.0.0.1:8001/readyz

x-kv: &kv
  <<: *fastcore
  command: [kv]
  healthcheck: *ready
  networks: {default: {aliases: [kv]}}
x-kv-environment: &kv-environment
  <<: *shared-secrets
  FASTCORE_KV_CONFIG: /etc/fastcore/kv.yaml
  KV_PEER_SECRET: ${KV_PEER_SECRET:?}
  READY_URL: http://127.0.0.1:6381/readyz

services:
  # The balancer and the gateways have fixed addresses, because the service behind each trusts the client addresses that
  # it reports.
  balancer:
    <<: *container
    image: haproxy:3.2
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    ulimits: {nofile: 65536}
    depends_on: [gateway-1, gateway-2]
    networks: {default: {ipv4_address: 172.29.0.10}}
    ports:
      - "${BIND_ADDRESS:-127.0.0.1}:8080:8080"
      - "127.0.0.1:8081:8081"  # the console

  gateway-1:
    <<: *gateway
    environment: {<<: *gateway-environment, OTHER_GATEWAY: gateway-2}
    networks: {default: {ipv4_address: 172.29.0.11}}
  gateway-2:
    <<: *gateway
    environment: {<<: *gateway-environment, OTHER_GATEWAY: gateway-1}
    networks: {default: {ipv4_address: 172.29.0.12}}

  app-1: *app
  app-2: *app
  worker-1: *worker
  worker-2: *worker
  tasks-1: *tasks
  tasks-2: *tasks
  realtime-1: *realtime
  realtime-2: *realtime

  kv-1:
    <<: *kv
    environment: {<<: *kv-environment, FASTCORE_KV_NODE: "1"}
    volumes: ["./kv.yaml:/etc/fastcore/kv.yaml:ro", "kv-1:/var/lib/fastcore"]
  kv-2:
    <<: *kv
    environment: {<<: *kv-environment, FASTCORE_KV_NODE: "2"}
    volumes: ["./kv.yaml:/etc/fastcore/kv.yaml:ro", "kv-2:/var/lib/fastcore"]
  kv-3:
    <<: *kv
    environment: {<<: *kv-environment, FASTCORE_KV_NODE: "3"}
    volumes: ["./kv.yaml:/etc/fastcore/kv.yaml:ro", "kv-3:/var/lib/fastcore"]

  postgres:
    <<: *container
    image: postgres:17
    shm_size: 256mb
    volumes: ["postgres:/var/lib/postgresql/data"]
    environment:
      POSTGRES_USER: fastcore  # The database gets the same name.
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?}
    healthcheck:
      # During its first start, the image runs a temporary server that listens only on a Unix socket.
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, fastcore]
      interval: 5s
      start_period: 5m

  prometheus:
    <<: *container
    image: prom/prometheus:v3.5.0
    secrets: [metrics_token]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - prometheus:/prometheus
      - ./prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ${FASTCORE_SOURCE:-../../..}/src/apps/fastcore_services/common/monitoring/alerts.yaml:/etc/alerts/fastcore.yaml:ro

  grafana:
    <<: *container
    image: grafana/grafana:12.1.0
    environment:
      GF_SECURITY_ADMIN_PASSWORD: ${GRAFANA_PASSWORD:?}
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - grafana:/var/lib/grafana
      - ./grafana/datasources.yaml:/etc/grafana/provisioning/datasources/fastcore.yaml:ro
      - ./grafana/dashboards.yaml:/etc/grafana/provisioning/dashboards/fastcore.yaml:ro
      - ${FASTCORE_SOURCE:-../../..}/src/apps/fastcore_services/gateway/monitoring/dashboard.json:/etc/dashboards/gateway.json:ro
      - ${FASTCORE_SOURCE:-../../..}/src/apps/fastcore_services/tasks/monitoring/dashboard.json:/etc/dashboards/tasks.json:ro
      - ${FASTCORE_SOURCE:-../../..}/src/apps/fastcore_services/realtime/monitoring/dashboard.json:/etc/dashboards/realtime.json:ro
      - ${FASTCORE_SOURCE:-../../..}/src/apps/fastcore_services/kv/monitoring/dashboard.json:/etc/dashboards/kv.json:ro

networks:
  default:
    ipam: {config: [{subnet: 172.29.0.0/24, ip_range: 172.29.0.128/25}]}

secrets:
  metrics_token: {environment: METRICS_TOKEN}

volumes:
  buffers:
  gateways:
  kv-1:
  kv-2:
  kv-3:
  postgres:
  prometheus:
  grafana:
