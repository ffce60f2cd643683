"""Both major versions of the Sentry SDK receive each failure once, with their default settings."""

import gzip
import json
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import ROOT
from tests.support.waiting import eventually
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import Start, run_broker, wait_for_failure, worker_factory

pytestmark = pytest.mark.full

MODULE = "tests.tasks.support.sentry_jobs"
VERSION_2 = "sentry-sdk==2.78.0"

broker = pytest.fixture(scope="module")(run_broker)
start = pytest.fixture(worker_factory)


@pytest.fixture
def events(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[dict[str, Any]]]:
    """Run a stub of Sentry's server, and yield the error events that it has received."""
    received: list[dict[str, Any]] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if (encoding := self.headers["Content-Encoding"]) == "br":
                body = __import__("brotli").decompress(body)
            lines = (gzip.decompress(body) if encoding == "gzip" else body).splitlines()
            if json.loads(lines[1])["type"] == "event":
                received.append(json.loads(lines[2]))
            self.send_response_only(200)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        monkeypatch.setenv("SENTRY_DSN", f"http://key@127.0.0.1:{server.server_port}/1")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        yield received
        server.shutdown()


def install_version_2() -> Path:
    target = ROOT / "build/sentry" / VERSION_2
    if not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=target.parent) as directory:
            staging = Path(directory) / "packages"
            command = [sys.executable, "-m", "pip", "install", "--no-deps", "--target", str(staging), VERSION_2]
            result = subprocess.run(command, capture_output=True, text=True)
            assert result.returncode == 0, result.stderr
            staging.rename(target)
    return target


@pytest.mark.parametrize(("version", "pool"), [("3", "asyncio"), pytest.param("2", "threads", marks=pytest.mark.full)])
def test_each_failure_reaches_sentry_once(
    version: str,
    pool: str,
    broker: BrokerProcess,
    start: Start,
    events: list[dict[str, Any]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    if version == "2":
        monkeypatch.setenv("PYTHONPATH", str(install_version_2()), prepend=os.pathsep)
    worker = start("--pool", pool, "--concurrency", "1", app=f"{MODULE}:app")
    with broker.connect() as producer:
        for name, retry in (("broken", 2), ("broken_async", -1)):
            backoff = {"kind": "fixed", "delay": 0}
            producer.push(name + version, jobtype=f"{MODULE}.{name}", args=[], retry=retry, custom={"backoff": backoff})
            wait_for_failure(broker, name + version, "dead")
    assert worker.stop() == 0
    assert [(event["exception"]["values"][-1]["type"], event["tags"]) for event in events] == [
        ("KeyError", {"task": f"{MODULE}.broken", "attempt 2": version}),
        ("KeyError", {"task": f"{MODULE}.broken", "attempt 3": version}),
        ("ValueError", {"task": f"{MODULE}.broken_async"}),
    ]


@pytest.mark.parametrize(
    ("version", "pool", "name", "errtype"),
    [
        ("3", "processes", "crash", "ProcessExited"),
        pytest.param("2", "asyncio", "block", "HardTimeLimit", marks=pytest.mark.full),
        pytest.param("3", "greenlets", "crash", "ProcessExited", marks=pytest.mark.full),
    ],
)
def test_crash_or_hard_time_limit_reaches_sentry_once(
    version: str,
    pool: str,
    name: str,
    errtype: str,
    broker: BrokerProcess,
    start: Start,
    events: list[dict[str, Any]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    if version == "2":
        monkeypatch.setenv("PYTHONPATH", str(install_version_2()), prepend=os.pathsep)
    with broker.connect() as producer:
        producer.call("FLUSH")
        producer.push(pool, jobtype=f"{MODULE}.{name}", args=[], retry=0, reserve_for=1 if name == "block" else 60)
    worker = start("--pool", pool, "--concurrency", "1", "--cleanup-timeout", "0.1s", app=f"{MODULE}:app")
    event = eventually(lambda: events, "an event")[0]
    assert (event["exception"]["values"][0]["type"], event["tags"]) == (errtype, {"task": f"{MODULE}.{name}"})
    assert event["contexts"]["job"] == {"id": pool}
    assert worker.stop() == 0
    assert len(events) == 1
