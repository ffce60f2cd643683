"""The SDK against a real broker: results, retries, workflows, uniqueness and broker restarts."""

import asyncio
import contextlib
import hashlib
import json
import os
import re
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from fastcore_client import (
    App,
    AuthenticationError,
    BulkEnqueueError,
    JobFailedError,
    NotUniqueError,
    RejectedError,
    Retry,
    Snooze,
    UnavailableError,
    chain,
    chord,
    current,
    group,
)
from fastcore_client.client import Client
from fastcore_client.context import active_contexts
from fastcore_client.testing import work
from fastcore_services.tasks.store.interface import Filter
from fastcore_services.tasks.store.postgres import PostgresStore
from tests.support.postgres_server import PostgresServer
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess, Peer

PASSWORD = "p%40ss"  # URL-encoded.


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    process = BrokerProcess(tmp_path_factory.mktemp("sdk") / "data", "password: 'p@ss'\n")
    yield process
    process.stop()


@pytest.fixture
def app(broker: BrokerProcess) -> Iterator[App]:
    app = App(f"tcp://:{PASSWORD}@127.0.0.1:{broker.port}", timeout=SECONDS)
    yield app
    with contextlib.suppress(RejectedError):
        app.broker.call("FLUSH")
    app.close()


@pytest.fixture
def worker(app: App) -> Iterator[Client]:
    """Run the jobs of the default queue on a background thread."""
    client = Client(app.broker.addresses, wid="sdk-test")  # type: ignore[attr-defined]
    ended = threading.Event()

    def run() -> None:
        while not ended.is_set():
            work(app, client, wait=0.2)
            _, cancelled = client.beat()
            for jid in cancelled:
                if jid in active_contexts:
                    active_contexts[jid].cancelled = True

    thread = threading.Thread(target=run)
    thread.start()
    yield client
    ended.set()
    thread.join(SECONDS)
    client.bye()
    assert not thread.is_alive()


def test_waiting_for_a_job_returns_its_result_or_raises_job_failed_error(app: App, worker: Client) -> None:
    @app.task(track=True)
    def add(a: int, b: int = 2) -> int:
        return a + b

    @app.task(track=True)
    def nothing() -> None: ...

    @app.task(track=True, retry=-1)
    def broken(text: str) -> int:
        return int(text)

    assert add.enqueue(1).get(SECONDS) == 3
    assert [handle.get(SECONDS) for handle in add.enqueue_many([(n,) for n in range(300)])] == list(range(2, 302))
    assert nothing.enqueue().get(SECONDS) is None
    handle = broken.enqueue("x")
    with pytest.raises(JobFailedError, match="ValueError: invalid literal") as caught:
        handle.get(SECONDS)
    assert handle.state == caught.value.state == "dead" and "in broken" in str(caught.value.backtrace)


def test_waiting_for_results_does_not_delay_enqueue(app: App, worker: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replies on a connection are ordered, so a blocking TRACK WAIT must not use the connection that enqueues."""
    gate = threading.Event()
    waiting: dict[bytes, Client] = {}
    call = Client.call

    def hold_waits(client: Client, command: str, argument: bytes = b"") -> bytes | None:
        if command == "TRACK" and argument.startswith(b"WAIT"):
            waiting[argument] = client
            assert gate.wait(SECONDS), "the enqueue is blocked by a call that waits for a result"
        return call(client, command, argument)

    monkeypatch.setattr(Client, "call", hold_waits)

    @app.task(track=True)
    def wait(n: int) -> int:
        assert gate.wait(SECONDS)
        return n

    handles = [wait.enqueue(n) for n in range(10)]
    got: list[int] = []
    threads = [threading.Thread(target=lambda handle=handle: got.append(handle.get(SECONDS))) for handle in handles]
    for thread in threads:
        thread.start()
    eventually(lambda: len(waiting) == len(handles), "a TRACK WAIT for every job")
    app.task(name="other", queue="other")(print).enqueue()
    assert app.broker not in list(waiting.values())
    gate.set()
    for thread in threads:
        thread.join(SECONDS)
    assert sorted(got) == list(range(10))


def test_job_gets_a_higher_fencing_token_each_time_it_is_retried_or_snoozed(app: App, worker: Client) -> None:
    tokens = []

    @app.task(track=True, retry=2, backoff=0)
    def flaky(mode: str) -> int:
        tokens.append(current().fencing_token)
        current().progress(40, mode)
        if current().attempt == 1 and mode == "retry":
            raise Retry(in_=0.01)
        if current().attempt <= 2 and mode == "fail":
            raise OSError("not yet")
        if len(tokens) == 1:
            raise Snooze(0.01)
        return current().attempt

    for mode, attempt, runs_ in [("retry", 2, 2), ("fail", 3, 3), ("snooze", 1, 2)]:
        tokens.clear()
        assert flaky.enqueue(mode).get(SECONDS) == attempt
        assert len(tokens) == runs_ and sorted(set(tokens)) == tokens


def test_workflows_pass_results_and_propagate_failures(app: App, worker: Client) -> None:
    @app.task(track=True)
    def add(a: int, b: int) -> int:
        return a + b

    @app.task(track=True)
    def total(numbers: list[int]) -> int:
        return sum(numbers)

    @app.task(track=True, retry=-1)
    def broken(*_: Any) -> int:
        raise OSError("broken")

    assert chain(add.job(1, 2), add.job(3), add.job(4)).enqueue().get(SECONDS) == 10
    assert group(add.job(1, 2), add.job(3, 4)).enqueue().get(SECONDS) == [3, 7]
    assert chord([add.job(n, n) for n in range(50)], total.job()).enqueue().get(SECONDS) == 2450
    assert chord([], total.job()).enqueue().get(SECONDS) == 0
    assert chord([add.job(1, 2)], chain(total.job(), add.job(1))).enqueue().get(SECONDS) == 4
    assert chord([chain(add.job(1, 2), add.job(3)), add.job(4, 5)], total.job()).enqueue().get(SECONDS) == 15
    for flow in (
        chain(add.job(1, 2), broken.job(), add.job(1)),
        chord([add.job(1, 2), broken.job()], total.job()),
        chord([chain(add.job(1, 2), broken.job(), add.job(1))], total.job()),
    ):
        with pytest.raises(JobFailedError, match="OSError: broken"):
            flow.enqueue().get(SECONDS)


@pytest.mark.parametrize("members", [100, pytest.param(10_000, marks=pytest.mark.full)])
def test_workflow_larger_than_a_request_line_runs(app: App, worker: Client, members: int) -> None:
    length = app.task(name="length")(lambda text: len(text))
    total = app.task(name="total")(lambda sizes: sum(sizes))
    workflow = chord([length.job("x" * (2_000_000 // members))] * members, total.job())
    assert workflow.enqueue().get(SECONDS) == 2_000_000
    [handle] = app.enqueue_many([workflow])
    assert handle.created and app.workflow(handle.id).get(SECONDS) == 2_000_000
    assert len(app.workflow(handle.id).steps()) == members + 1


def test_unique_task_rejects_a_second_job_with_the_same_arguments(app: App) -> None:
    @app.task(unique_for=60)
    def once(a: int, *, b: int = 0) -> None: ...

    once.enqueue(1)
    for call in (lambda: once.enqueue(1), lambda: once.enqueue(a=1)):
        with pytest.raises(NotUniqueError):
            call()
    once.enqueue(1, b=1)
    with pytest.raises(NotUniqueError):
        once.enqueue(1, b=1)
    with pytest.raises(BulkEnqueueError, match="2 of 3 jobs were rejected") as caught:
        once.enqueue_many([(1,), (2,), (2,)])
    assert all(isinstance(error, NotUniqueError) for error in caught.value.errors.values())


def test_cancel_removes_scheduled_job_and_flags_running_job(app: App, worker: Client) -> None:
    started = threading.Event()

    @app.task(track=True)
    def wait_for_cancel() -> str:
        started.set()
        eventually(lambda: current().cancelled)
        return "stopped"

    later = wait_for_cancel.options(id="one of ours").enqueue_in(3600)
    assert (later.state, later.cancel(), later.state) == ("scheduled", "cancelled", "cancelled")
    with pytest.raises(JobFailedError, match="was cancelled"):
        later.get(SECONDS)
    handle = wait_for_cancel.enqueue()
    assert started.wait(SECONDS)
    assert handle.state == "working" and handle.cancel() == "told"
    jid = handle.id
    with Client(app.broker.addresses, wid="sdk-test") as beats:  # type: ignore[attr-defined]
        eventually(lambda: jid in beats.beat()[1])
        active_contexts[jid].cancelled = True
        with pytest.raises(JobFailedError, match="was cancelled"):
            handle.get(SECONDS)


def test_schedule_runs_and_invalid_cron_is_rejected(app: App, worker: Client) -> None:
    ticked = threading.Event()

    @app.task
    def tick(a: int = 0) -> None:
        ticked.set()

    app.schedule("tick", tick, every=1)
    assert ticked.wait(SECONDS)
    with pytest.raises(ValueError, match="cron"):
        app.schedule("bad", tick, cron="* * *")
    app.unschedule("tick")
    assert app.broker.schedules() == []


def test_sdk_job_is_plain_faktory_job_for_other_languages(app: App, broker: BrokerProcess) -> None:

    @app.task(queue="go")
    def resize(path: str, factor: int = 2) -> None: ...

    handle = resize.enqueue("a.png", 3)
    app.close()
    with Peer(broker.port, greet=False) as peer:
        challenge = json.loads(peer.greeting.removeprefix("HI "))
        digest = f"p@ss{challenge['s']}".encode()
        for _ in range(challenge["i"]):
            digest = hashlib.sha256(digest).digest()
        assert peer.call("HELLO", {"v": 2, "wid": "go", "pwdhash": digest.hex()}) == "OK"
        job = peer.fetch("go")
        assert job is not None
        assert (job["jid"], job["jobtype"], job["args"]) == (handle.id, resize.name, ["a.png", 3])
        assert set(job["custom"]) == {"fencing_token"}
        peer.call("ACK", {"jid": handle.id})


WORKER = """
from fastcore_client import App
from fastcore_client.client import Client
from fastcore_client.testing import work

work(App.load("jobs:app"), Client(wid="page"), wait=30)
"""


def test_first_example_in_sdk_docs_runs(broker: BrokerProcess, tmp_path: Path) -> None:
    jobs, program, *_ = re.findall(
        r"^```python\n(.*?)^```", (ROOT / "docs/tasks/sdk.md").read_text(), re.DOTALL | re.MULTILINE
    )
    (tmp_path / "jobs.py").write_text(jobs)
    url = f"tcp://:{PASSWORD}@127.0.0.1:{broker.port}"
    options: Any = {"cwd": tmp_path, "env": {**os.environ, "FASTCORE_TASKS_URL": url}}
    with subprocess.Popen([sys.executable, "-c", WORKER], **options) as worker:
        try:
            ran = subprocess.run([sys.executable, "-c", program], **options, capture_output=True, text=True, timeout=60)
        finally:
            worker.kill()
    assert ran.stdout == "5\n", ran.stderr


def test_oversized_job_and_wrong_password_raise_errors(app: App, broker: BrokerProcess) -> None:
    @app.task
    def keep(text: str) -> None: ...

    with pytest.raises(RejectedError, match=r"at most 16777216 \(limits.line_bytes\)"):
        keep.enqueue("x" * 17_000_000)
    assert keep.enqueue("x").state == "enqueued"
    with pytest.raises(AuthenticationError):
        App(f"tcp://:wrong@127.0.0.1:{broker.port}").task(name="p")(print).enqueue()


def test_acknowledged_jobs_are_stored_once_across_broker_kills(tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path / "data")
    app = App(f"tcp://127.0.0.1:{broker.port}", timeout=60)
    work_ = app.task(name="work")(lambda n: None)
    ended = threading.Event()
    acknowledged: list[str] = []

    def produce() -> None:
        while not ended.is_set():
            acknowledged.append(work_.enqueue(1).id)
            acknowledged.extend(handle.id for handle in work_.enqueue_many([(n,) for n in range(5)]))

    threads = [threading.Thread(target=produce) for _ in range(8)]
    for thread in threads:
        thread.start()
    try:
        for _ in range(3):
            count = len(acknowledged)
            eventually(lambda count=count: len(acknowledged) > count + 200)
            broker.kill()
            broker.start()
    finally:
        ended.set()
        for thread in threads:
            thread.join(90)
    stored: list[str] = []
    with Client(f"tcp://127.0.0.1:{broker.port}", wid="reader") as reader:
        while jobs := reader.fetch(["default"], 1000, 0):
            stored.extend(job.jid for job in jobs)
    app.close()
    broker.stop()
    assert sorted(stored) == sorted(acknowledged)


def test_enqueue_raises_unavailable_after_broker_dies(tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path / "data")
    app = App(f"tcp://127.0.0.1:{broker.port}", timeout=1.5)
    task = app.task(name="task")(print)
    task.enqueue()
    broker.kill()
    with pytest.raises(UnavailableError, match="Connection refused"):
        task.enqueue()
    app.close()


@pytest.mark.full
def test_transactional_enqueue_creates_the_job_on_commit_but_not_on_rollback() -> None:
    app = App("tcp://127.0.0.1:1")  # Use a closed port, so that no local broker supplies its schema.
    mail = app.task(name="mail", priority=7)(lambda to: None)

    async def enqueue_async(dsn: str) -> str:
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            return (await mail.aenqueue_with(connection, "kept")).id

    with contextlib.closing(PostgresServer()) as server, contextlib.closing(PostgresStore(server.dsn)) as store:
        with psycopg.connect(server.dsn) as connection:
            mail.enqueue_with(connection, "lost")
            connection.rollback()
            kept = [mail.enqueue_with(connection, "kept")]
            kept += app.enqueue_many([mail.job("a"), chain(mail.job("b"), mail.job())], connection=connection)[:1]
            connection.commit()
        jids = {*(handle.id for handle in kept), asyncio.run(enqueue_async(server.dsn))}

        def ready_jids() -> set[str]:
            now = time.time_ns() // 1_000_000
            store.tick(now)
            return {job.jid for job in store.jobs("ready", Filter(), now).jobs}

        eventually(lambda: len(ready_jids()) == 4)
        assert jids < ready_jids()
