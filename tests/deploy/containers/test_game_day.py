"""The game day of docs/releasing.md in the high-availability Compose project. The events follow each other."""

import contextlib
import re
import shutil
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.deploy.support.compose.deployment import Deployment
from tests.deploy.support.compose.scenarios import DISCOVERY_SECONDS
from tests.deploy.support.engine import Images
from tests.deploy.support.game_day import drill
from tests.deploy.support.game_day.drill import Event
from tests.deploy.support.game_day.visitors import Visitors
from tests.support.chaos_report import Report
from tests.support.webhook_receiver import WebhookReceiver

APPS = "app-1", "app-2"
GATEWAYS = "gateway-1", "gateway-2"
WORKER_OPTIONS = {"worker-1": ["--queue", "default"], "worker-2": ["--queue", "exports", "--concurrency", "1"]}
TLS = 'tls: {listen: [":8443"], certificate: /game/faults/site.pem, key: /game/faults/site.pem}\n'
SMALL_VOLUME = "{driver_opts: {type: tmpfs, device: tmpfs, o: 'size=2g,mode=1777'}}"
FILL_STORE = """
import os, redis
store = redis.Redis.from_url(os.environ["FASTCORE_KV_URL"])
try:
    for _ in range(10_000):
        store.rpush("filler", bytes(50_000))
except redis.OutOfMemoryError:
    pass
"""
EMPTY_STORE = 'import os, redis; redis.Redis.from_url(os.environ["FASTCORE_KV_URL"]).delete("filler")'


class ComposeSystem:
    """Implements `drill.System`. The containers see the directory `shared` as /game."""

    name = "Compose"

    def __init__(self, deployment: Deployment, shared: Path, stack: contextlib.ExitStack):
        self.deployment = deployment
        self.shared = shared
        self.faults = shared / "faults"
        self.faults.mkdir()
        self.receiver = stack.enter_context(WebhookReceiver("0.0.0.0"))
        shutil.copy(drill.DIRECTORY / "faulty_orders.py", shared)
        drill.write_certificate(self.faults, days=90)
        self._configure_application()
        self._configure_servers()
        subprocess.run(["chmod", "-R", "a+rX", shared], check=True)
        deployment.up()
        self.console = deployment.console
        self.token = deployment.secrets["CONTROL_TOKEN"]
        self.visitors = stack.enter_context(Visitors(deployment.site))

    def status(self) -> subprocess.CompletedProcess[str]:
        return self.deployment.execute("gateway-1", "fastcore", "status", check=False)

    def _configure_application(self) -> None:
        deployment = self.deployment
        for service in (*APPS, *WORKER_OPTIONS):
            command = [word.replace("orders:", "faulty_orders:") for word in deployment.services[service]["command"]]
            deployment.override(service, command=command + WORKER_OPTIONS.get(service, []))
            deployment.override(service, volumes=[f"{self.shared}:/game:ro"])
            deployment.set_environment(service, FAULTS="/game/faults", PYTHONPATH="/game")

    def _configure_servers(self) -> None:
        deployment = self.deployment
        with (deployment.directory / ".env").open("a") as file:
            file.write(f"FASTCORE_GATEWAY_PROBLEMS_WEBHOOK=http://receiver:{self.receiver.port}{self.receiver.path}\n")
        for service in GATEWAYS:
            (self.shared / f"{service}.yaml").write_text((deployment.directory / "gateway.yaml").read_text() + TLS)
            deployment.override(service, volumes=[f"{self.shared}:/game:ro"], extra_hosts=["receiver:host-gateway"])
            deployment.set_environment(service, FASTCORE_GATEWAY_CONFIG=f"/game/{service}.yaml")
        for service in ("kv-1", "kv-2", "kv-3"):
            deployment.set_environment(service, FASTCORE_KV_LIMITS_MEMORY="32MB")
        # One node gets a small disk. Such a volume keeps its files only while a container has it mounted.
        file = deployment.directory / "compose.yaml"
        file.write_text(file.read_text().replace("\n  kv-3:\n  postgres:", f"\n  kv-3: {SMALL_VOLUME}\n  postgres:"))
        deployment.override("postgres", volumes=["kv-3:/small-disk"])


@contextlib.contextmanager
def stopped(system: ComposeSystem, *services: str) -> Iterator[None]:
    for service in services:
        system.deployment.stop(service)
    try:
        yield
    finally:
        for service in services:
            system.deployment.start(service)


@contextlib.contextmanager
def paused(system: ComposeSystem, *services: str) -> Iterator[None]:
    for service in services:
        system.deployment.pause(service)
    try:
        yield
    finally:
        for service in services:
            system.deployment.unpause(service)


@contextlib.contextmanager
def crashing_application(system: ComposeSystem) -> Iterator[None]:
    with drill.fault(system, "crash"):
        for service in APPS:
            system.deployment.stop(service)
            system.deployment.start(service)
        yield


@contextlib.contextmanager
def full_store(system: ComposeSystem) -> Iterator[None]:
    system.deployment.execute("app-1", "python", "-c", FILL_STORE)
    try:
        yield
    finally:
        system.deployment.execute("app-1", "python", "-c", EMPTY_STORE)


@contextlib.contextmanager
def nearly_full_disk(system: ComposeSystem) -> Iterator[None]:
    """Leave a node little more than the space that it reserves for a snapshot."""
    headers = {"Authorization": f"Bearer {system.token}"}
    request = urllib.request.Request(f"{system.console}/instances/kv-3/metrics", headers=headers)  # noqa: S310
    with urllib.request.urlopen(request) as response:  # noqa: S310
        sizes = dict(re.findall(r"^fastcore_kv_(\w+)_bytes (\d+)$", response.read().decode(), re.MULTILINE))
    surplus = int(sizes["disk_free"]) - int(1.04 * int(sizes["disk_reserved"]))
    system.deployment.execute("postgres", "fallocate", "-l", str(surplus), "/small-disk/filler")
    try:
        yield
    finally:
        system.deployment.execute("postgres", "rm", "/small-disk/filler")


@contextlib.contextmanager
def edited_gateway(system: ComposeSystem, old: str, new: str) -> Iterator[None]:
    file = system.shared / "gateway-2.yaml"
    original = file.read_text()
    assert old in original
    file.write_text(original.replace(old, new))
    try:
        yield
    finally:
        file.write_text(original)


@contextlib.contextmanager
def replaced(system: ComposeSystem, *services: str) -> Iterator[None]:
    """Replace containers one at a time, as docs/deployment/compose.md describes."""
    for service in services:
        system.deployment.recreate(service)
        system.deployment.wait_until_healthy([service])
        time.sleep(DISCOVERY_SECONDS)
    yield


SERVERS = "kv-1", "kv-2", "kv-3", "tasks-1", "tasks-2", "realtime-1", "realtime-2", *GATEWAYS
EVENTS: list[Event[Any]] = [
    Event("the application is stopped", lambda it: stopped(it, *APPS), ("GatewayUpstreamDown",), "`app`"),
    Event("the application is frozen", lambda it: paused(it, *APPS), ("GatewayUpstreamDown",), "`app`"),
    Event("the application crashes at start-up", crashing_application, ("GatewayUpstreamDown",), "`app`"),
    Event("no worker serves a queue", lambda it: stopped(it, "worker-2"), ("TasksNoWorkers",), "from `exports`"),
    Event("PostgreSQL is stopped", lambda it: stopped(it, "postgres"), ("PostgresUnavailable",), "PostgreSQL"),
    Event("PostgreSQL hangs", lambda it: paused(it, "postgres"), ("PostgresUnavailable",), "PostgreSQL"),
    Event("the store is full", full_store, ("KvMemoryFull",), "The key-value store is full"),
    Event("a disk is nearly full", nearly_full_disk, ("DiskNearlyFull",), "full"),
    Event("a KV node is stopped", lambda it: stopped(it, "kv-1"), ("InstanceDown", "KvNodeDown"), "kv-1"),
    Event("a reload is refused", lambda it: edited_gateway(it, "routes:", "rotues:"), ("ReloadRefused",), "rotues"),
    Event(
        "gateways differ", lambda it: edited_gateway(it, "rate: 1000", "rate: 9"), ("GatewayConfigsDiffer",), "differ"
    ),
    *drill.common_events(),
]
HARMLESS_EVENTS: list[Event[Any]] = [
    Event("a deploy", lambda it: replaced(it, *APPS, *WORKER_OPTIONS)),
    Event("a rolling restart", lambda it: replaced(it, *SERVERS)),
    *drill.common_harmless_events(),
]


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory, images: Images) -> Iterator[ComposeSystem]:
    with contextlib.ExitStack() as stack:
        deployment = stack.enter_context(Deployment("high-availability", tmp_path_factory.mktemp("project"), images))
        yield ComposeSystem(deployment, tmp_path_factory.mktemp("game"), stack)


@pytest.mark.parametrize("event", EVENTS, ids=lambda event: event.description)
def test_first_problem_names_the_cause_once_and_goes_with_it(
    system: ComposeSystem, event: Event[ComposeSystem], report: Report
) -> None:
    drill.run(system, event, report)


@pytest.mark.parametrize("event", HARMLESS_EVENTS, ids=lambda event: event.description)
def test_ordinary_event_raises_no_problem(system: ComposeSystem, event: Event[ComposeSystem], report: Report) -> None:
    drill.run_harmless(system, event, report)
