"""Runs a Compose project under load and faults. It reports its progress on standard error."""

import contextlib
import json
import re
import statistics
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import msgspec
import pytest
import redis

from tests.deploy.support import engine
from tests.deploy.support.compose import processes, turnover
from tests.deploy.support.compose.customers import Customers
from tests.deploy.support.compose.deployment import Deployment
from tests.deploy.support.compose.orders import OrderResult, Orders
from tests.deploy.support.engine import Images
from tests.support.contracts.monitoring import SERVICES
from tests.support.resource_usage import Usage, medians_by_quarter, quarters
from tests.support.waiting import eventually

ORDERS_PER_SECOND = 50
DISCOVERY_SECONDS = 10
"""The time that the gateways and the balancer get to find a restarted instance and to check its health."""
PAIRS = ("tasks", "realtime", "worker", "app", "gateway")
KV_NODES = ("kv-1", "kv-2", "kv-3")
SURVIVORS = (*(f"{kind}-2" for kind in PAIRS), "kv-3")
"""The instances that are spared after the rolling restart. A leak shows only in a process that keeps running."""
SMALL_BUFFERS = {
    "gateway": {"FASTCORE_GATEWAY_CACHE_MEMORY": "16MB"},
    "realtime": {"FASTCORE_REALTIME_MEMORY_RING": "1MB"},
    "kv": {"FASTCORE_KV_SNAPSHOT_LOG_SIZE": "2MB"},
}
"""With their default size of 64 MB, these buffers would still be filling at the end, which looks like a leak.

A gateway's ring of purges (2.5 MB) and the index of its traffic history (up to 4 MB) have fixed sizes. They are still
filling in a run of 30 minutes, and so is the garbage that waits for Python's next full collection.
"""
VOLUMES = {"gateway-2": "/var/tmp", "kv-3": "/var/lib/fastcore", "postgres": "/var/lib/postgresql/data/base"}
"""The directories whose size is sampled. PostgreSQL's own log is left out, because max_wal_size bounds it."""
LONG_LOGS = {"options": {"max-size": "2g"}}
"""The checks read the whole logs, so those of a long run must not be rotated."""
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Result(msgspec.Struct):
    faults: list[str]
    orders: OrderResult
    problems: list[str]
    usage: dict[str, list[Usage]]
    """The median usage of each survivor in each quarter of the last phase. It is empty after a short run."""
    disk: dict[str, list[float]]
    """The same for the megabytes that each of VOLUMES occupies."""
    turnover: dict[str, int]


class Upgrade(NamedTuple):
    """The revision on which a project starts, and the images that the rolling restart gives it."""

    earlier_source: Path
    earlier: Images
    current: Images


def progress(message: str) -> None:
    print(time.strftime("%X"), message, file=sys.stderr, flush=True)


class Scenario(contextlib.ExitStack):
    """Puts load and faults on a project that has not started. Leaving the `with` block stops the load."""

    def __init__(self, deployment: Deployment, seed: int, upgrade: Upgrade | None):
        super().__init__()
        self.deployment = deployment
        self.upgrade = upgrade
        self.rng = Random(seed)
        self.is_replicated = "kv-1" in deployment.services
        self.faults: list[str] = []
        self.problems: list[str] = []
        self.samples: dict[str, list[Usage]] = defaultdict(list)
        self._disk_samples: dict[str, list[float]] = defaultdict(list)
        self._pids: dict[str, set[int]] = {}
        for name in deployment.services:
            kind = name.partition("-")[0]
            deployment.set_environment(name, **SMALL_BUFFERS.get(kind, {}))
            deployment.override(name, logging=LONG_LOGS)
            if kind == "realtime":
                deployment.set_environment(name, **turnover.SETTINGS)
            if name in KV_NODES:
                deployment.publish(name, turnover.KV_PORT)
            if upgrade:
                deployment.use_images(name, upgrade.earlier)
        self.customers = Customers(deployment, upgrade.earlier_source if upgrade else None)

    def start(self) -> None:
        """Start the project and the load."""
        self.deployment.up()
        self.orders = Orders(self.deployment.site_port, ORDERS_PER_SECOND)
        self.callback(self.orders.close)
        self.orders.wait_for_progress()
        self.customers.sign_up()
        self.turnover = None
        if self.is_replicated:
            self.turnover = turnover.Turnover(self.deployment)
            self.callback(self.turnover.close)
        progress("all services are healthy")

    def record(self, fault: str) -> None:
        progress(f"{fault} (repeated requests so far: {dict(self.orders.errors)})")
        self.faults.append(fault)

    def kill(self, names: list[str], *, expect_service: bool = False) -> None:
        """Kill services at once, and start them again. With `expect_service`, orders must flow while they are down."""
        for name in names:
            self.record(f"{name} killed")
        self.deployment.kill(*names)
        if expect_service:
            self.orders.wait_for_progress()
        for name in names:
            self.deployment.start(name)
        self.deployment.wait_until_healthy(names)
        self.orders.wait_for_progress()

    def kill_child(self, name: str) -> None:
        """Kill a process that the service's master must replace."""
        self.record(f"a child process of {name} killed")
        victim = self.rng.choice(eventually(lambda: self._children_of_master(name)))
        self.deployment.execute(name, "sh", "-c", f"kill -9 {victim}")
        self.deployment.wait_until_healthy([name])
        self.orders.wait_for_progress()

    def _children_of_master(self, name: str) -> list[int]:
        children = processes.children_by_parent(self.deployment, name)
        master = children[1][0]  # The later children of PID 1 are orphans.
        return children[master]

    def restart(self, names: Iterable[str]) -> None:
        """Replace services one at a time with this clone's images, as docs/deployment/compose.md describes."""
        for name in names:
            if self.upgrade:
                self.record(f"{name} upgraded")
                assert self._runs_from(name, self.upgrade.earlier)
                self.deployment.use_images(name, self.upgrade.current)
                self.customers.upgrade(name)
            else:
                self.record(f"{name} restarted")
            self.deployment.recreate(name)
            self.deployment.wait_until_healthy([name])
            assert not self.upgrade or self._runs_from(name, self.upgrade.current)
            if name.endswith("-1"):  # Its twin is next.
                time.sleep(DISCOVERY_SECONDS)
        self.orders.wait_for_progress()

    def _runs_from(self, name: str, images: Images) -> bool:
        image = engine.inspect(self.deployment.container(name))["Image"]
        return image in [engine.inspect(each, "image")["Id"] for each in images]

    def kv_leader(self) -> str:
        port = self.deployment.port("kv-1", turnover.KV_PORT)
        with redis.Redis("127.0.0.1", port, password=self.deployment.secrets["KV_PASSWORD"]) as kv:
            host, _ = kv.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
        return str(host.decode())

    def inject_random_faults(self, until: float, spared: Iterable[str] = ()) -> None:
        groups = [KV_NODES, KV_NODES, ("postgres",), *((f"{kind}-1", f"{kind}-2") for kind in PAIRS)]
        groups = [[name for name in group if name not in spared] for group in groups]
        while time.monotonic() < until:
            picked = {group[0]: self.rng.choice(group) for group in self.rng.sample(groups, self.rng.randint(1, 2))}
            names = list(picked.values())
            if "postgres" not in names and self.rng.random() < 0.25:
                self.kill_child(names[0])
            else:
                self.kill(names, expect_service="postgres" not in names and self.rng.random() < 0.5)
            time.sleep(self.rng.uniform(2, 10))
            for name in spared:
                self._sample(name)
            for name, directory in VOLUMES.items() if spared else ():
                self._disk_samples[name].append(processes.disk_megabytes(self.deployment, name, directory))

    def _sample(self, name: str) -> None:
        """Measure a spared instance. A process that crashes and is replaced would hide a leak, so that is a problem."""
        pids = processes.service_pids(self.deployment, name)
        if ended := self._pids.get(name, set()) - pids:
            self.problems.append(f"the processes {sorted(ended)} of {name} ended without a fault")
        self._pids[name] = pids
        usage = processes.measure(self.deployment, name, pids)
        self.samples[name].append(usage)
        progress(f"{name} uses {usage.megabytes:.1f} MB, {usage.descriptors} + {usage.clients} descriptors")

    def get(self, url: str, variable: str = "CONTROL_TOKEN") -> Any:
        headers = {"Authorization": f"Bearer {self.deployment.secrets[variable]}"}
        with HTTP.open(urllib.request.Request(url, headers=headers), timeout=20) as response:  # noqa: S310
            return json.load(response)

    def check_monitoring(self) -> Iterator[str]:
        """Yield the problems that the real Prometheus has with the targets, alert rules and dashboard queries."""
        api = f"http://127.0.0.1:{self.deployment.port('prometheus', 9090)}/api/v1"

        def query(expression: str) -> list[Any]:
            return list(self.get(f"{api}/query?{urllib.parse.urlencode({'query': expression})}")["data"]["result"])

        eventually(lambda: len(query("up == 1")) == 9, "Prometheus to scrape all nine instances", 60)
        groups = self.get(f"{api}/rules")["data"]["groups"]
        assert groups, "Prometheus must have the alert rules"
        for rule in (rule for group in groups for rule in group["rules"]):
            if rule["health"] == "err":
                yield f"the alert {rule['name']} cannot be evaluated: {rule['lastError']}"
        for file in SERVICES.glob("*/monitoring/dashboard.json"):
            expressions = [
                target["expr"].replace("$__rate_interval", "5m").replace("$instance", ".*")
                for panel in json.loads(file.read_text())["panels"]
                for target in panel.get("targets", ())
            ]
            # Some panels show features that the example does not use. An invalid query raises HTTPError.
            if (count := sum(bool(query(each)) for each in expressions)) < len(expressions) / 2:
                yield f"only {count} of the {len(expressions)} queries in {file} return data"

    def check_console(self) -> None:
        """Verify that the console reaches every instance that it lists, and that it rejects the scraper's token."""
        console = self.deployment.console
        instances = self.get(f"{console}/instances")
        assert {each["service"] for each in instances} == {"gateway", "tasks", "realtime", "kv"}
        for each in instances:
            assert self.get(f"{console}{each['path']}status")["version"]
            with pytest.raises(urllib.error.HTTPError, match="401") as refusal:
                self.get(f"{console}{each['path']}status", "METRICS_TOKEN")
            refusal.value.close()

    def check_streams(self) -> None:
        """Verify that a job's stream reaches a client, and that one also ends if its job is cancelled before it runs."""
        request = urllib.request.Request(f"{self.deployment.site}/invoices/1", method="PUT")  # noqa: S310
        HTTP.open(request, timeout=20).close()
        cancel = "import orders; orders.write_invoice.options(id='invoice-2').enqueue_in(600, 2).cancel()"
        self.deployment.execute("app-1" if self.is_replicated else "app", "python", "-c", cancel)
        eventually(lambda: re.search(r'(?s)Invoice 1.*Thank you.*"success","complete":true', self._read_invoice(1)))
        eventually(lambda: '"outcome":"cancelled"' in self._read_invoice(2))

    def _read_invoice(self, number: int) -> str:
        """Return the whole response. It has no events while the gateway has not found a restarted real-time server."""
        url = f"{self.deployment.site}/invoices/{number}"
        return subprocess.run(["curl", "-s", "--noproxy", "*", "-m", "20", url], capture_output=True, text=True).stdout

    def finish(self) -> Result:
        steps = self.turnover.finish() if self.turnover else {}
        self.orders.finish()
        logs = {name: self.deployment.logs(name) for name in self.deployment.services}
        for secret, value in self.deployment.secrets.items():
            self.problems += [f"the log of {name} contains {secret}" for name, log in logs.items() if value in log]
        orders = self.orders.result(log for name, log in logs.items() if name.startswith("worker"))
        usage = {name: medians_by_quarter(samples) for name, samples in self.samples.items() if len(samples) >= 12}
        disk = {
            name: [round(statistics.median(quarter), 1) for quarter in quarters(samples)]
            for name, samples in self._disk_samples.items()
            if len(samples) >= 12
        }
        return Result(self.faults, orders, self.problems, usage, disk, steps)


def run_single(scenario: Scenario) -> None:
    """Kill the services behind the gateway that store data. Subscribers would notice the loss of any other."""
    scenario.kill(["kv", "tasks", "worker"])


def run_high_availability(scenario: Scenario, seconds: float) -> None:
    """Kill any instance for a third of the time, restart all of them, and then kill all but SURVIVORS.

    With `seconds` 0, one instance of each service is killed, and the other is restarted. An upgrade restarts all.
    """
    began = time.monotonic()
    scenario.kill([scenario.kv_leader(), *(f"{kind}-1" for kind in PAIRS)], expect_service=True)
    scenario.inject_random_faults(began + seconds / 3)
    everything = [*KV_NODES, *(f"{kind}-{number}" for kind in PAIRS for number in (1, 2))]
    scenario.restart(everything if seconds or scenario.upgrade else SURVIVORS)
    scenario.inject_random_faults(began + seconds, SURVIVORS)
    scenario.problems += scenario.check_monitoring()


def run(deployment: Deployment, seed: int, seconds: float, upgrade: Upgrade | None) -> Result:
    """Start a project, and run its scenario."""
    with Scenario(deployment, seed, upgrade) as scenario:
        scenario.start()
        if scenario.is_replicated:
            run_high_availability(scenario, seconds)
        else:
            run_single(scenario)
        scenario.check_console()
        scenario.check_streams()
        scenario.customers.check()
        return scenario.finish()
