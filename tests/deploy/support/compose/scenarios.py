"""Runs a Compose project under load and faults.

    python -m tests.deploy.support.compose.scenarios PROJECT DIRECTORY SEED SECONDS [EARLIER_BUILD]

This is a separate program because it needs its own namespaces; tests start it with `run`. It reports its progress on
standard error, and prints the result as JSON. The services' logs are left in DIRECTORY.
"""

import json
import os
import re
import signal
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
from typing import Any

import msgspec
import pytest
import redis

from tests.deploy.support.compose import turnover
from tests.deploy.support.compose.customers import Customers
from tests.deploy.support.compose.orders import PORT, OrderResult, Orders
from tests.deploy.support.compose.project import install_compose
from tests.deploy.support.compose.runner import Deployment
from tests.support import node
from tests.support.contracts.monitoring import SERVICES
from tests.support.namespaces import UNSHARE
from tests.support.processes import children
from tests.support.resource_usage import Usage, disk_megabytes, measure, medians_by_quarter, quarters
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
VOLUMES = {"buffers": "buffers", "kv-3": "kv-3", "postgres": "postgres/base"}
"""The directories whose size is sampled. PostgreSQL's own log is left out, because max_wal_size bounds it."""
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


def progress(message: str) -> None:
    print(time.strftime("%X"), message, file=sys.stderr, flush=True)


class Scenario:
    """Starts a project as its guide describes, on `earlier_build` if there is one, and puts load on it."""

    def __init__(self, name: str, directory: Path, seed: int, earlier_build: Path | None):
        self.deployment = Deployment(name, directory)
        self.rng = Random(seed)
        self.services = self.deployment.services
        self.faults: list[str] = []
        self.problems: list[str] = []
        self.samples: dict[str, list[Usage]] = defaultdict(list)
        self._disk_samples: dict[str, list[float]] = defaultdict(list)
        self._pids: dict[str, set[int]] = {}
        for instance, service in self.services.items():
            kind = instance.partition("-")[0]
            environment = service.definition.setdefault("environment", {})
            environment.update(SMALL_BUFFERS.get(kind, {}) | (turnover.SETTINGS if kind == "realtime" else {}))
            service.build = earlier_build
        self.customers = Customers(self.deployment, directory)
        self.deployment.up()
        if "kv-1" in self.services:
            bootstrap = self.deployment.execute("kv-1", "fastcore", "kv", "bootstrap", "--wait", "120")
            assert bootstrap.returncode == 0, bootstrap.stderr
        self.wait_until_healthy(self.services)
        self.front = (self.services.get("balancer") or self.services["gateway"]).address
        self.orders = Orders(self.front, ORDERS_PER_SECOND)
        self.orders.wait_for_progress()
        self.customers.sign_up(self.front)
        self.turnover = None if name == "single" else turnover.Turnover(self.deployment, self.front)
        progress("all services are healthy")

    def wait_until_healthy(self, names: Iterable[str]) -> None:
        for name in names:
            self.deployment.wait_until_healthy(name)
            if name in KV_NODES:
                self.deployment.wait_for_command(name, "fastcore", "kv", "status")

    def record(self, fault: str) -> None:
        progress(f"{fault} (repeated requests so far: {dict(self.orders.errors)})")
        self.faults.append(fault)

    def kill(self, names: list[str], *, expect_service: bool = False) -> None:
        """Kill services at once, and start them again. With `expect_service`, orders must flow while they are down."""
        for name in names:
            self.record(f"{name} killed")
            self.deployment.kill(name)
        if expect_service:
            self.orders.wait_for_progress()
        for name in names:
            self.deployment.start(name)
        self.wait_until_healthy(names)
        self.orders.wait_for_progress()

    def kill_child(self, name: str) -> None:
        """Kill a process that the service's master must replace."""
        init = self.services[name].init
        master = init if name.startswith("app") else min(children(init))  # The later children of PID 1 are orphans.
        self.record(f"a child process of {name} killed")
        os.kill(self.rng.choice(sorted(eventually(lambda: children(master)))), signal.SIGKILL)
        self.wait_until_healthy([name])
        self.orders.wait_for_progress()

    def restart(self, names: Iterable[str]) -> None:
        """Restart services one at a time on this clone's build, as docs/deployment/compose.md describes."""
        for name in names:
            service = self.services[name]
            self.record(f"{name} upgraded" if service.build else f"{name} restarted")
            if service.build and not name.startswith(("app", "worker")):  # The client is pure Python.
                assert str(service.build) in Path(f"/proc/{service.processes()[-1]}/maps").read_text()
            self.deployment.stop(name)
            service.build = None
            self.customers.upgrade(service)
            self.deployment.start(name)
            self.wait_until_healthy([name])
            if name.endswith("-1"):  # Its twin is next.
                time.sleep(DISCOVERY_SECONDS)
        self.orders.wait_for_progress()

    def kv_leader(self) -> str:
        with redis.Redis(self.services["kv-1"].address, 6380, password=self.deployment.secrets["KV_PASSWORD"]) as kv:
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
                self._disk_samples[name].append(disk_megabytes(self.deployment.volumes / directory))

    def _sample(self, name: str) -> None:
        """Measure a spared instance. A process that crashes and is replaced would hide a leak, so that is a problem."""
        pids = set(self.services[name].processes())
        if ended := self._pids.get(name, set()) - pids:
            self.problems.append(f"the processes {sorted(ended)} of {name} ended without a fault")
        self._pids[name] = pids
        self.samples[name].append(usage := measure(pids))
        progress(f"{name} uses {usage.megabytes:.1f} MB, {usage.descriptors} + {usage.clients} descriptors")

    def get(self, url: str, variable: str = "CONTROL_TOKEN") -> Any:
        headers = {"Authorization": f"Bearer {self.deployment.secrets[variable]}"}
        with HTTP.open(urllib.request.Request(url, headers=headers), timeout=20) as response:  # noqa: S310
            return json.load(response)

    def check_monitoring(self) -> Iterator[str]:
        """Yield the problems that the real Prometheus has with the targets, alert rules and dashboard queries."""
        api = f"http://{self.services['prometheus'].address}:9090/api/v1"

        def query(expression: str) -> list[Any]:
            return list(self.get(f"{api}/query?{urllib.parse.urlencode({'query': expression})}")["data"]["result"])

        eventually(lambda: len(query("up == 1")) == 9, "Prometheus to scrape all nine instances", 60)
        groups = self.get(f"{api}/rules")["data"]["groups"]
        assert len(groups) == 4, "Prometheus must have the alert rules of all services"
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
        console = f"http://{self.front}:8081"
        instances = self.get(f"{console}/instances")
        assert {each["service"] for each in instances} == {"gateway", "tasks", "realtime", "kv"}
        for each in instances:
            assert self.get(f"{console}{each['path']}status")["version"]
            with pytest.raises(urllib.error.HTTPError, match="401") as refusal:
                self.get(f"{console}{each['path']}status", "METRICS_TOKEN")
            refusal.value.close()

    def check_streams(self) -> None:
        """Verify that a job's stream reaches a client, and that one also ends if its job is cancelled before it runs."""
        request = urllib.request.Request(f"http://{self.front}:{PORT}/invoices/1", method="PUT")
        HTTP.open(request, timeout=20).close()
        cancel = "import orders; orders.write_invoice.options(id='invoice-2').enqueue_in(600, 2).cancel()"
        cancelled = self.deployment.execute("app" if "app" in self.services else "app-1", "python", "-c", cancel)
        assert cancelled.returncode == 0, cancelled.stderr
        eventually(lambda: re.search(r'(?s)Invoice 1.*Thank you.*"success","complete":true', self._read_invoice(1)))
        eventually(lambda: '"outcome":"cancelled"' in self._read_invoice(2))

    def _read_invoice(self, number: int) -> str:
        """Return the whole response. It has no events while the gateway has not found a restarted real-time server."""
        url = f"http://{self.front}:{PORT}/invoices/{number}"
        return subprocess.run(["curl", "-s", "--noproxy", "*", "-m", "20", url], capture_output=True, text=True).stdout

    def finish(self) -> Result:
        steps = self.turnover.finish() if self.turnover else {}
        self.orders.finish()
        logs = {name: service.log.read_text() for name, service in self.services.items()}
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
    scenario.restart(everything if seconds or scenario.services["kv-1"].build else SURVIVORS)
    scenario.inject_random_faults(began + seconds, SURVIVORS)
    scenario.problems += scenario.check_monitoring()


def run(name: str, directory: Path, seed: int, seconds: float, earlier_build: str) -> Result:
    """Run the scenario of the project `name` in namespaces that no process outlives."""
    # The namespace has no network, so the downloads come first.
    install_compose()
    node.environment()
    unshare = [*UNSHARE, "--pid", "--fork", "--kill-child", "--mount-proc"]
    command = [*unshare, sys.executable, "-m", __name__, name, str(directory), str(seed), str(seconds), earlier_build]
    return msgspec.json.decode(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout, type=Result)


def main(name: str, directory: str, seed: str, seconds: str, earlier_build: str = "") -> None:
    scenario = Scenario(name, Path(directory), int(seed), Path(earlier_build) if earlier_build else None)
    if name == "single":
        run_single(scenario)
    else:
        run_high_availability(scenario, float(seconds))
    scenario.check_console()
    scenario.check_streams()
    scenario.customers.check(scenario.front)
    print(msgspec.json.encode(scenario.finish()).decode())


if __name__ == "__main__":
    main(*sys.argv[1:])
