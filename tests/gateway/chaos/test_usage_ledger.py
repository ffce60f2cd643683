"""The stored usage equals a ledger of the requests that three gateways have served, through faults of their store."""

import collections
import contextlib
import random
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.gateway.support.process import Gateway
from tests.gateway.support.store_fleet import StoreFleet, call, new_database, status_with
from tests.support.chaos_report import FaultCounts
from tests.support.http1 import EndOfStreamError
from tests.support.postgres_server import PostgresServer, binary, run_as, unprivileged_user
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(600)

CONSUMERS = 50
QUOTA = 3000
BOUND_SECONDS = 2
SETTINGS = f"""
auth: {{providers: {{keys: {{api_keys: {{consumers: true}}}}}}}}
rate_limits: {{fast: {{rate: 100000, by: [user]}}}}
plans: {{paid: {{rate_limits: [fast]}}, free: {{quota: {QUOTA}/month}}}}
routes: [{{path: /, auth: keys, respond: ok}}]
"""


class Ledger:
    """Sends requests to the `gateways` in rotation, and records when each consumer was served by which of them."""

    def __init__(self, gateways: list[Gateway], names: list[str]):
        self.gateways = gateways
        self.served: list[tuple[str, int, float]] = []
        self.unanswered = 0
        self.statuses = collections.Counter[int]()
        self._names = names
        self._is_over = False
        self._in_flight = threading.Lock()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(1) as pool:
            client = pool.submit(self._send)
            try:
                yield
            finally:
                self._is_over = True
                client.result()

    def serve_more(self, seconds: float = 1.5) -> None:
        """Wait until requests have been served for this long."""
        began = time.monotonic()
        eventually(lambda: self.served and self.served[-1][2] > began + seconds, "more requests", seconds + 20)

    def take_out(self, gateway: Gateway) -> None:
        """Stop sending requests to a gateway, as a load balancer does before a restart."""
        with self._in_flight:
            self.gateways.remove(gateway)

    def totals(self) -> dict[str, int]:
        return collections.Counter(name for name, _, _ in self.served)

    def _send(self) -> None:
        while not self._is_over:
            name = random.choice(self._names)
            with self._in_flight:
                gateway = random.choice(self.gateways)
                try:
                    status = status_with(gateway, f"key-of-{name}")
                except OSError, EndOfStreamError:
                    self.unanswered += 1
                    continue
            self.statuses[status] += 1
            if status == 200:
                self.served.append((name, gateway.port, time.monotonic()))


@pytest.fixture
def stack():
    with contextlib.ExitStack() as instance:
        yield instance


@pytest.fixture
def postgres(stack):
    return stack.enter_context(contextlib.closing(PostgresServer()))


def begin(gateways, plan="paid", count=CONSUMERS):
    names = [f"consumer-{number}" for number in range(count)]
    consumers = [{"name": name, "plan": plan, "keys": [{"key": f"key-of-{name}"}]} for name in names]
    assert call(gateways[0], "PUT", "/consumers", consumers)[0] == 200
    for gateway in gateways:
        # A write brings a gateway up to date without using any quota.
        assert call(gateway, "PUT", f"/consumers/{names[0]}", {})[0] == 200
    return Ledger(gateways, names)


def stored_totals(gateway):
    status, rows = call(gateway, "GET", "/usage?from=2020-01&to=2099-12")
    totals = collections.Counter[str]()
    for row in rows if status == 200 else ():
        assert row["units"] == row["requests"]
        totals[row["consumer"]] += row["units"]
    return totals


def start_standby(stack, primary):
    """Return an asynchronous replica of `primary`, and the relay through which it receives the primary's log."""
    standby = stack.enter_context(contextlib.closing(PostgresServer()))
    standby.stop()
    link = stack.enter_context(contextlib.closing(Relay(primary.port)))
    shutil.rmtree(standby.directory / "data")
    command = [binary("pg_basebackup"), "-h", "127.0.0.1", "-p", str(link.port), "-U", "tester", "-D", "data"]
    options = ["--write-recovery-conf", "--checkpoint=fast", "--no-sync"]
    subprocess.run([*command, *options], check=True, cwd=standby.directory, **run_as(unprivileged_user()))
    standby.start()
    return standby, link


def test_usage_equals_the_ledger_through_restarts_and_a_failover(stack, postgres, tmp_path, report):
    redis = stack.enter_context(contextlib.closing(RedisServer(tmp_path)))
    address = stack.enter_context(contextlib.closing(Relay(postgres.port)))
    fleet = stack.enter_context(StoreFleet(tmp_path, new_database(postgres, address.port)))
    settings = f"{SETTINGS}redis: {redis.url}\n"
    ledger = begin(fleet.start_three(settings, workers=2))
    standby, link = start_standby(stack, postgres)
    faults = 0
    with ledger.running():
        ledger.serve_more()
        for stop_signal in signal.SIGINT, signal.SIGQUIT:
            postgres.stop(stop_signal)
            ledger.serve_more()
            postgres.start()
            ledger.serve_more()
            faults += 1

        redis.stop()
        ledger.serve_more()
        redis.start()
        faults += 1

        for old in list(ledger.gateways):
            old.process.send_signal(signal.SIGHUP)
            old.wait_log("reload complete")
            ledger.take_out(old)
            old.stop()
            ledger.gateways.append(fleet.start(settings, workers=2))
            faults += 2

        # The standby misses three seconds of acknowledged commits, and then takes over.
        [(position,)] = postgres.run("SELECT pg_current_wal_lsn()::text")
        eventually(
            lambda: standby.run("SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn", position) == [(True,)], "replay"
        )
        link.cut()
        ledger.serve_more(3)
        stored_totals(ledger.gateways[0])
        postgres.stop(signal.SIGQUIT)
        address.target = standby.port
        ledger.serve_more()
        standby.run("SELECT pg_promote()")
        ledger.serve_more()
        faults += 1

    with contextlib.suppress(AssertionError):
        eventually(lambda: stored_totals(ledger.gateways[0]) == ledger.totals(), "the last batches")
    stored = stored_totals(ledger.gateways[0])
    lost = (ledger.totals() - stored).total()
    duplicated = (stored - ledger.totals()).total()
    report(FaultCounts("gateway", "usage: restarts and a failover", faults, len(ledger.served), lost, duplicated))
    assert (lost, duplicated, ledger.unanswered, set(ledger.statuses)) == (0, 0, 0, {200})
    for gateway in ledger.gateways:

        def metered(gateway=gateway):
            return {each["name"]: each["usage"]["month"] for each in call(gateway, "GET", "/consumers")[1]}

        eventually(lambda: metered() == stored, "each gateway's meter to agree")


def test_killed_gateway_forgets_only_its_last_two_seconds(stack, postgres, tmp_path, report):
    fleet = stack.enter_context(StoreFleet(tmp_path, new_database(postgres)))
    ledger = begin(fleet.start_three(SETTINGS, workers=2))
    kills = {}
    with ledger.running():
        for victim in list(ledger.gateways):
            ledger.serve_more(random.uniform(2.5, 3.5))
            ledger.take_out(victim)
            kills[victim.port] = time.monotonic()
            victim.kill()
            ledger.gateways.append(fleet.start(SETTINGS, workers=2))
    for gateway in ledger.gateways:
        stored = stored_totals(gateway)  # This also sends the gateway's own usage.
    at_risk = collections.Counter(
        name for name, port, at in ledger.served if port in kills and at > kills[port] - BOUND_SECONDS
    )
    lost = ledger.totals() - stored
    duplicated = (stored - ledger.totals()).total()
    scenario = f"usage: kill -9, {lost.total()} of the last two seconds' {at_risk.total()} forgotten"
    report(FaultCounts("gateway", scenario, len(kills), len(ledger.served), (lost - at_risk).total(), duplicated))
    assert not lost - at_risk and not duplicated


def test_quota_is_exceeded_by_at_most_two_seconds_of_traffic(stack, postgres, tmp_path, report):
    fleet = stack.enter_context(StoreFleet(tmp_path, new_database(postgres)))
    ledger = begin(fleet.start_three(SETTINGS, workers=2), "free", 1)
    with ledger.running():
        eventually(lambda: len(ledger.served) >= QUOTA, "the quota to be used up", 120)
        eventually(lambda: time.monotonic() > ledger.served[-1][2] + 2 * BOUND_SECONDS, "all gateways to refuse")
    seconds = ledger.served[-1][2] - ledger.served[QUOTA - 1][2]
    report(FaultCounts("gateway", f"usage: quota exceeded for {seconds:.2f} s", 0, len(ledger.served), 0, 0))
    assert seconds <= BOUND_SECONDS
    assert stored_totals(ledger.gateways[0]) == ledger.totals()
