# All four services on one machine, with embedded stores. See docs/deployment/compose.md.
name: fastcore

x-fastcore: &fastcore
  image: fastcore  # Build it with `docker build -t fastcore .` in the repository.
  pull_policy: never  # No registry has this image, so a download could only fetch an unrelated one.
  restart: unless-stopped
  stop_grace_period: 40s  # The services drain for up to 30 seconds.
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {nofile: 65536}
  logging: {driver: json-file, options: {max-size: 20m, max-file: "5"}}  # By default, logs grow without a limit.

x-ready: &ready
  test: [CMD, python, -c, "import os, urllib.request; urllib.request.urlopen(os.environ['READY_URL'])"]
  interval: 10s
  timeout: 5s
  start_period: 5m

x-token: &token
  CONTROL_TOKEN: ${CONTROL_TOKEN:?run ../create-secrets first}
  METRICS_TOKEN: ${METRICS_TOKEN:?}

# Replace the image and the commands of `app` and `worker` with those of your application.
x-application: &application
  <<: *fastcore
  image: orders  # It has only fastcore's client. See ../example/Dockerfile.
  init: true  # The engine's init process reaps the orphans that requests and jobs leave behind.
  depends_on: [kv, tasks, realtime]  # Compose also stops the application before these.
  environment:
    FASTCORE_KV_URL: redis://:${KV_PASSWORD:?}@kv:6380
    FASTCORE_TASKS_URL: &tasks-url tcp://:${TASKS_PASSWORD:?}@tasks:7419
    FASTCORE_REALTIME_URL: http://realtime:8000
    FASTCORE_REALTIME_API_KEY: ${REALTIME_API_KEY:?}
    FASTCORE_REALTIME_TOKEN_SECRET: ${REALTIME_TOKEN_SECRET:?}
    FORWARDED_ALLOW_IPS: 172.29.1.10  # gunicorn trusts the gateway's X-Forwarded-Proto.
    READY_URL: http://127.0.0.1:7430/readyz

services:
  gateway:
    <<: *fastcore
    command: [gateway]
    # Large bodies are buffered in /var/tmp. Without a volume there, clients could fill the memory through /tmp.
    volumes: ["./gateway.yaml:/etc/fastcore/gateway.yaml:ro", "buffers:/var/tmp", "gateway:/var/lib/fastcore"]
    shm_size: 256mb  # The workers share a copy of the consumers and revocations in /dev/shm.
    environment:
      <<: *token
      FASTCORE_GATEWAY_CONFIG: /etc/fastcore/gateway.yaml  # Commands such as `fastcore gateway backup` use it too.
      FASTCORE_GATEWAY_PROBLEMS_WEBHOOK:  # Set it in .env to have problems posted to a chat. See docs/problems.md.
      READY_URL: http://127.0.0.1:8081/readyz
    healthcheck: *ready
    depends_on: [app, realtime]
    networks: {default: {ipv4_address: 172.29.1.10}}  # The application and realtime.yaml trust this address.
    ports:
      - "${BIND_ADDRESS:-127.0.0.1}:8080:8080"
      - "127.0.0.1:8081:8081"  # the console

  app:
    <<: *application
    command: [gunicorn, -k, gevent, -w, "2", -b, ":9100", --no-control-socket, "orders:application"]
    healthcheck:
      <<: *ready
      test: [CMD, python, -c, "import urllib.request; urllib.request.urlopen('http://127.0.0.1:9100/healthz')"]

  worker:
    <<: *application
    command: [fastcore-client, worker, "orders:jobs", --pool, threads, --concurrency, "16", --health, "127.0.0.1:7430"]
    healthcheck: *ready

  tasks:
    <<: *fastcore
    command: [tasks]
    volumes: ["./tasks.yaml:/etc/fastcore/tasks.yaml:ro", "tasks:/var/lib/fastcore"]
    environment:
      <<: *token
      FASTCORE_TASKS_CONFIG: /etc/fastcore/tasks.yaml
      TASKS_PASSWORD: ${TASKS_PASSWORD:?}
      READY_URL: http://127.0.0.1:7420/readyz
    healthcheck: *ready

  realtime:
    <<: *fastcore
    command: [realtime]
    volumes: ["./realtime.yaml:/etc/fastcore/realtime.yaml:ro"]
    environment:
      <<: *token
      FASTCORE_REALTIME_CONFIG: /etc/fastcore/realtime.yaml
      REALTIME_API_KEY: ${REALTIME_API_KEY:?}
      REALTIME_TOKEN_SECRET: ${REALTIME_TOKEN_SECRET:?}
      FASTCORE_REALTIME_TASKS: *tasks-url  # The server asks how a job has ended, to end the job's stream.
      READY_URL: http://127.0.0.1:8001/readyz
    healthcheck: *ready

  kv:
    <<: *fastcore
    command: [kv]
    volumes: ["./kv.yaml:/etc/fastcore/kv.yaml:ro", "kv:/var/lib/fastcore"]
    environment:
      <<: *token
      FASTCORE_KV_CONFIG: /etc/fastcore/kv.yaml
      KV_PASSWORD: ${KV_PASSWORD:?}
      READY_URL: http://127.0.0.1:6381/readyz
    healthcheck: *ready

networks:
  default:
    ipam: {config: [{subnet: 172.29.1.0/24, ip_range: 172.29.1.128/25}]}

volumes:
  buffers:
  gateway:
  tasks:
  kv:
