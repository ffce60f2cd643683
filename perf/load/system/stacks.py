"""The processes of each side. All may use both cores, and store their data on a real disk."""

import abc
import json
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from fastcore_services.cli import process_table
from perf.load.gateway.proxies import NGINX
from perf.support import loadlib
from perf.support.loadlib import LOAD_CORE, ROOT, SERVER_CORE, SOURCES, Service, free_port
from tests.support.up_command import DONE
from tests.support.waiting import eventually

CENTRIFUGO = ROOT / "build/centrifugo-6.9.1/centrifugo"
WEB = "web"
WORKER = "worker"
START_SECONDS = 120

# Both sides run these. `--threads` is what the guide recommends, and two job processes are the default of both workers.
GUNICORN = "-m gunicorn --no-control-socket --threads 16"
JOB_PROCESSES = 2
HISTORY = {"allow_subscribe_for_client": True, "allow_recovery": True, "history_size": 1000, "history_ttl": "10m"}

PROCFILE = f"""\
{WEB}: {sys.executable} {GUNICORN} orders:application
{WORKER}: {sys.executable} -m fastcore_client worker orders:jobs --concurrency {JOB_PROCESSES} --log-level warning
"""
GATEWAY = """\
workers: 1
defaults: {compress: true}
upstreams:
  web: {targets: ["${FASTCORE_UP_APP_ADDRESS}"], retries: {attempts: 0}}
  realtime: {targets: ["${FASTCORE_UP_REALTIME_ADDRESS}"]}
routes:
  - {name: websocket, exact: /connection/websocket, upstream: realtime}
  - {name: stream, exact: /_fastcore/stream, internal: true, upstream: realtime}
  - {name: products, path: /products/, upstream: web, cache: true}
  - {name: web, path: /, upstream: web}
"""
NGINX_SITE = """\
    upstream web {{ server 127.0.0.1:{web}; keepalive 32; }}
    proxy_cache_path nginx-cache keys_zone=pages:1m inactive=1h use_temp_path=off;
    open_file_cache max=1000 inactive=1h;
    gzip on; gzip_types application/json; gzip_min_length 1024;
    server {{
        listen 127.0.0.1:{port};
        proxy_http_version 1.1;
        proxy_set_header Connection "";
        proxy_set_header Host $http_host;
        proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
        proxy_set_header X-Forwarded-Proto $scheme;
        location / {{ proxy_pass http://web; }}
        location /products/ {{ proxy_pass http://web; proxy_cache pages; }}
        location = /connection/uni_sse {{ internal; proxy_pass http://127.0.0.1:{centrifugo}; proxy_buffering off; }}
        location = /connection/websocket {{
            proxy_pass http://127.0.0.1:{centrifugo};
            proxy_set_header Upgrade websocket;
            proxy_set_header Connection upgrade;
        }}
    }}"""


class Stack(ExitStack):
    """The application and all that it needs. Visitors connect to `port`."""

    port: int

    def __init__(self, name: str):
        super().__init__()
        self.name = name
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="system-", dir=ROOT / "build")))

    @abc.abstractmethod
    def start(self) -> None:
        """Start all parts, and set `port`."""

    @abc.abstractmethod
    def cpu_seconds(self) -> dict[str, float]:
        """Return the CPU time of each part so far. The parts WEB and WORKER run the application's code."""

    @abc.abstractmethod
    def memory_bytes(self) -> dict[str, float]:
        """Return the proportional set size of each part."""

    def _run(self, service: Service) -> Service:
        service.core = f"{SERVER_CORE},{LOAD_CORE}"
        return self.enter_context(loadlib.running(service, self.directory, START_SECONDS))


class Fastcore(Stack):
    """`fastcore up --production` with the unchanged example application."""

    def __init__(self) -> None:
        super().__init__("fastcore")

    def start(self) -> None:
        shutil.copy(ROOT / "deploy/compose/example/orders.py", self.directory)
        (self.directory / "Procfile").write_text(PROCFILE)
        (self.directory / "gateway.yaml").write_text(GATEWAY)
        (self.directory / "realtime.yaml").write_text(json.dumps({"channels": HISTORY}))
        self.port = free_port()
        command = [*loadlib.fastcore_command(), "up", "--production", "--config=gateway.yaml"]
        command += ["--realtime-config=realtime.yaml"]
        command += [f"--listen=127.0.0.1:{self.port}", f"--control=127.0.0.1:{free_port()}"]
        self._up = self._run(Service("up", command, self.port, environ=SOURCES))
        eventually(lambda: DONE in (self.directory / "up.log").read_text(), "the start of all services", START_SECONDS)
        self._pids = {row.name: row.pid for row in process_table.read(self.directory / "var") if row.pid}

    def cpu_seconds(self) -> dict[str, float]:
        parts = {name: loadlib.cpu_seconds(pid) for name, pid in self._pids.items()}
        return parts | {"up": loadlib.cpu_seconds(self._up.pid) - sum(parts.values())}

    def memory_bytes(self) -> dict[str, float]:
        parts: dict[str, float] = {name: loadlib.memory_bytes(pid) for name, pid in self._pids.items()}
        return parts | {"up": loadlib.memory_bytes(self._up.pid) - sum(parts.values())}


class SeparateServers(Stack):
    """nginx, Celery, Redis and Centrifugo. Redis syncs each write if `is_synced`, and otherwise has its defaults."""

    def __init__(self, *, is_synced: bool):
        super().__init__("stack-synced" if is_synced else "stack-default")
        self._is_synced = is_synced
        self._pids: dict[str, int] = {}

    def start(self) -> None:
        api_key = secrets.token_hex(16)
        token_secret = secrets.token_hex(32)
        redis_port = self._start_redis()
        centrifugo_port = self._start_centrifugo(api_key, token_secret)
        variables = SOURCES | {
            "REDIS_URL": f"redis://127.0.0.1:{redis_port}",
            "CENTRIFUGO_URL": f"http://127.0.0.1:{centrifugo_port}",
            "CENTRIFUGO_API_KEY": api_key,
            "CENTRIFUGO_TOKEN_SECRET": token_secret,
        }
        shutil.copy(Path(__file__).with_name("celery_orders.py"), self.directory)
        self._start_celery(variables)
        web_port = free_port()
        command = [sys.executable, *GUNICORN.split(), f"--bind=127.0.0.1:{web_port}", "celery_orders:application"]
        self._start(Service(WEB, command, web_port, environ=variables))
        self.port = self._start_nginx(web_port, centrifugo_port)

    def cpu_seconds(self) -> dict[str, float]:
        return {name: loadlib.cpu_seconds(pid) for name, pid in self._pids.items()}

    def memory_bytes(self) -> dict[str, float]:
        return {name: loadlib.memory_bytes(pid) for name, pid in self._pids.items()}

    def _start(self, service: Service) -> int:
        self._pids[service.name] = self._run(service).pid
        return service.port

    def _start_redis(self) -> int:
        port = free_port()
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port)]
        if self._is_synced:
            command += ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
        return self._start(Service("redis", command, port))

    def _start_centrifugo(self, api_key: str, token_secret: str) -> int:
        port = free_port()
        settings = {
            "http_server": {"address": "127.0.0.1", "port": port},
            "http_api": {"key": api_key},
            "client": {"token": {"hmac_secret_key": token_secret}},
            "channel": {"without_namespace": HISTORY | {"force_recovery": True}},
            "uni_sse": {"enabled": True},
            "usage_stats": {"disabled": True},
        }
        (self.directory / "centrifugo.json").write_text(json.dumps(settings))
        command = [str(CENTRIFUGO), "--config=centrifugo.json"]
        return self._start(Service("centrifugo", command, port, environ={"GOMAXPROCS": "1"}))

    def _start_celery(self, variables: dict[str, str]) -> None:
        """Start the worker, which has no port to wait for. The warm-up waits for its first job."""
        command = [sys.executable, "-m", "celery", "--app=celery_orders:jobs", "worker"]
        command += [f"--concurrency={JOB_PROCESSES}", "--without-gossip", "--without-mingle", "--without-heartbeat"]
        log = self.enter_context((self.directory / f"{WORKER}.log").open("wb"))
        worker = subprocess.Popen(command, cwd=self.directory, env=os.environ | variables, stdout=log, stderr=log)
        self.enter_context(worker)
        self.callback(worker.terminate)
        self._pids[WORKER] = worker.pid

    def _start_nginx(self, web_port: int, centrifugo_port: int) -> int:
        self.directory.chmod(0o755)  # If root starts nginx, its worker runs as an unprivileged user.
        port = free_port()
        site = NGINX_SITE.format(port=port, web=web_port, centrifugo=centrifugo_port)
        # nginx allocates memory for all connections at its start, so it gets no more than the benchmark could need.
        settings = NGINX.format(name="nginx", log="off", rest=site).replace("65536", "1024")
        (self.directory / "nginx.conf").write_text(settings)
        command = ["nginx", "-p", str(self.directory), "-c", "nginx.conf", "-g", "user nobody nogroup;"]
        return self._start(Service("nginx", command, port))
