"""Causes one event in a whole system under traffic, and judges what the system says about it."""

import contextlib
import json
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from tests.deploy.support.game_day.visitors import Visitors
from tests.support.chaos_report import FaultCounts, Report
from tests.support.waiting import eventually
from tests.support.webhook_receiver import WebhookReceiver

MINUTE = 60.0
POLL_SECONDS = 1.0
DIRECTORY = Path(__file__).parent


class System(Protocol):
    """A deployment of faulty_orders.py."""

    name: str
    console: str
    token: str
    faults: Path
    visitors: Visitors
    receiver: WebhookReceiver

    def status(self) -> subprocess.CompletedProcess[str]:
        """Run `fastcore status`."""


class Event[Deployed: System](NamedTuple):
    """Something that goes wrong for as long as the context of `cause` lasts.

    The first problem must be one of the conditions `names`, and its sentence must contain `words`.
    """

    description: str
    cause: Callable[[Deployed], AbstractContextManager[object]]
    names: tuple[str, ...] = ()
    words: str = ""


def problems(system: System) -> list[dict[str, Any]]:
    """Return the list that heads the console."""
    headers = {"Authorization": f"Bearer {system.token}"}
    request = urllib.request.Request(f"{system.console}/problems", headers=headers)  # noqa: S310
    with urllib.request.urlopen(request, timeout=5) as response:  # noqa: S310
        return list(json.load(response)["problems"])


def run[Deployed: System](system: Deployed, event: Event[Deployed], report: Report) -> None:
    """Require that the event is named within a minute and posted once, and that it is gone a minute after its repair."""
    _wait_for(system, lambda found: not found, "no problem before the event", 2 * MINUTE)
    system.receiver.messages.clear()

    def names_cause(found: list[dict[str, Any]]) -> bool:
        return bool(found) and found[0]["name"] in event.names and event.words in found[0]["summary"]

    with event.cause(system):
        started = time.monotonic()
        first, *_ = _wait_for(system, names_cause, f"{event.names} to head the list")
        named_after = time.monotonic() - started
        status = system.status()
        assert status.returncode == 1, status.stderr
        assert event.words in status.stdout.splitlines()[0], status.stdout
        eventually(lambda: system.receiver.openings(first["name"]), "the webhook", MINUTE - named_after)
        # The symptoms come later, and must not displace their cause.
        with _watching(system) as lists:
            threading.Event().wait(MINUTE - (time.monotonic() - started))
        current = [found for found in lists if found and not found[0]["is_recovering"]]
        assert all(found[0]["name"] in event.names for found in current), current[-1]
    repaired = time.monotonic()
    _wait_for(system, lambda found: not found, "all problems to close")
    print(f"\n{event.description}: named after {named_after:.0f} s, gone after {time.monotonic() - repaired:.0f} s")
    eventually(lambda: system.receiver.count(f": {first['name']}"), "the end to be posted")
    print(*system.receiver.messages, sep="\n")
    assert system.receiver.openings(first["name"]) == 1, system.receiver.messages
    assert system.status().returncode == 0
    _count_orders(system, event, report)


def run_harmless[Deployed: System](system: Deployed, event: Event[Deployed], report: Report) -> None:
    """Require that the event raises no problem, neither while it lasts nor in the minute after it."""
    _wait_for(system, lambda found: not found, "no problem before the event", 2 * MINUTE)
    system.receiver.messages.clear()
    with _watching(system) as lists, event.cause(system):
        threading.Event().wait(MINUTE)
    assert not any(lists), next(filter(None, lists))
    assert not system.receiver.messages
    _count_orders(system, event, report)


def _count_orders[Deployed: System](system: Deployed, event: Event[Deployed], report: Report) -> None:
    acknowledged, lost = system.visitors.count_lost_orders()
    report(FaultCounts(system.name, f"game day: {event.description}", 1, acknowledged, lost, None))
    assert acknowledged and not lost


def _wait_for(
    system: System, is_expected: Callable[[list[dict[str, Any]]], bool], what: str, seconds: float = MINUTE
) -> list[dict[str, Any]]:
    deadline = time.monotonic() + seconds
    while not is_expected(found := problems(system)):
        assert time.monotonic() < deadline, f"timed out waiting for {what}; the list is {json.dumps(found, indent=1)}"
        time.sleep(POLL_SECONDS)
    return found


@contextlib.contextmanager
def _watching(system: System) -> Iterator[list[list[dict[str, Any]]]]:
    """Yield a list that receives the problems once per second, for as long as a gateway answers."""
    lists: list[list[dict[str, Any]]] = []
    done = threading.Event()

    def watch() -> None:
        while not done.wait(POLL_SECONDS):
            with contextlib.suppress(OSError):
                lists.append(problems(system))

    thread = threading.Thread(target=watch, daemon=True)
    thread.start()
    try:
        yield lists
    finally:
        done.set()
        thread.join()


@contextlib.contextmanager
def fault(system: System, name: str) -> Iterator[None]:
    """Turn on a fault of faulty_orders.py."""
    (system.faults / name).touch()
    try:
        yield
    finally:
        (system.faults / name).unlink()


@contextlib.contextmanager
def _stuck_job(system: System) -> Iterator[None]:
    with fault(system, "stuck-job"):
        assert system.visitors.request("POST", "/jobs/synchronize")[0] == 202
        yield


@contextlib.contextmanager
def _burst(system: System) -> Iterator[None]:
    assert system.visitors.request("POST", "/jobs/export?count=1000")[0] == 202
    yield


@contextlib.contextmanager
def _crawler(system: System) -> Iterator[None]:
    for number in range(300):
        assert system.visitors.request("GET", f"/wp-admin/{number}.php")[0] == 404
        time.sleep(0.1)
    yield


def write_certificate(directory: Path, days: int) -> None:
    """Write site.pem, with a key and a certificate that expires in `days`."""
    options = ["-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=localhost"]
    command = ["openssl", "req", *options, "-days", str(days), "-keyout", "-", "-out", "-"]
    (directory / "site.new").write_bytes(subprocess.run(command, check=True, capture_output=True).stdout)
    (directory / "site.new").chmod(0o644)
    (directory / "site.new").replace(directory / "site.pem")


@contextlib.contextmanager
def _expiring_certificate(system: System) -> Iterator[None]:
    write_certificate(system.faults, days=3)
    try:
        yield
    finally:
        write_certificate(system.faults, days=90)


def common_events() -> list[Event[Any]]:
    """Return the events that are caused in the same way in every deployment."""
    return [
        Event("one route fails with 500", lambda it: fault(it, "failing-route"), ("GatewayErrors",), "GET /report"),
        Event("one route becomes slow", lambda it: fault(it, "slow-route"), ("GatewaySlow",), "GET /report"),
        Event("one task always fails", lambda it: fault(it, "failing-task"), ("TasksFailing",), "send_receipt"),
        Event("the backlog grows", lambda it: fault(it, "slow-task"), ("TasksBacklogGrowing",), "`exports`"),
        Event("a job is stuck", _stuck_job, ("TasksJobStuck",), "synchronize"),
        Event("a certificate expires", _expiring_certificate, ("GatewayCertificateExpiring",), "expires in 3 days"),
    ]


def common_harmless_events() -> list[Event[Any]]:
    return [Event("a burst drains in time", _burst), Event("a crawler gets 404s", _crawler)]
