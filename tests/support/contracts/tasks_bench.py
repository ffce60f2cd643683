"""A store of the task queue with a clock that somebody turns."""

import json
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from fastcore_services.tasks.core.job import Job, read_job
from fastcore_services.tasks.core.reports import Done, Failed, Released, Report
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.interface import Filter, JobStore, RejectedError, State, StoreRules
from fastcore_services.tasks.store.postgres.sessions import reconnect_ms

NOW = 1_800_000_000_000
S = 1000  # a second

Open = Callable[[StoreRules, Callable[[], int]], JobStore]
"""Opens the store of this test, each time with the same jobs in it. The clock is for what has no time from its caller.
Its dice always show 0."""


class Bench:
    """Does one thing after another, each of them durable."""

    def __init__(self, open_store: Open, wid: str = "w", **rules: Any):
        self.open_store, self.wid, self.rules = open_store, wid, StoreRules(**rules)
        self.now = NOW
        self.start()

    def start(self) -> None:
        self.store = self.open_store(self.rules, lambda: self.now)
        self.worker = self.join(self.wid)

    def restart(self) -> None:
        self.store.close()
        self.start()

    def later(self, seconds: float) -> None:
        self.now += round(seconds * S)
        self.store.tick(self.now)
        self.store.sync()

    # --- producers ---

    def push(self, jid: str, **members: Any) -> None:
        """Raises Refused, except for a duplicate."""
        [refused] = self.push_all({"jid": jid, **members})
        if refused is not None and refused.code != "DUPLICATE":
            raise refused

    def push_all(self, *jobs: dict[str, Any]) -> list[RejectedError | None]:
        read = [read_job(json.dumps({"jobtype": "t", "args": [], **job}).encode(), self.now) for job in jobs]
        answers = self.store.push(read, self.now)
        self.store.sync()
        return answers

    # --- workers ---

    def join(self, wid: str) -> Worker:
        return self.store.hello(wid, {}, self.now)

    def leave(self, worker: Worker, graceful: bool = False) -> None:
        """Close a connection. After the last one, let the time to reconnect pass if the store allows any."""
        self.store.disconnect(worker, self.now, graceful)
        if self.store.is_remote and not graceful and worker.connections <= 0:
            self.later(reconnect_ms(worker.timeout) / S)
        self.store.sync()

    def fetch_many(self, n: int, *queues: str, worker: Worker | None = None) -> list[dict[str, Any]]:
        got = self.store.claim(worker or self.worker, queues or ("default",), n, self.now)
        self.store.sync()
        return [json.loads(job) for job in got]

    def fetch(self, *queues: str, worker: Worker | None = None) -> dict[str, Any] | None:
        return next(iter(self.fetch_many(1, *queues, worker=worker)), None)

    def taken(self, *queues: str, worker: Worker | None = None) -> str:
        """The jid of the job that was there to be had."""
        got = self.fetch(*queues, worker=worker)
        assert got is not None
        return str(got["jid"])

    def all_taken(self, *queues: str, n: int = 100) -> list[str]:
        return [job["jid"] for job in self.fetch_many(n, *queues)]

    def report(self, worker: Worker | None = None, **told: Any) -> None:
        """Raises Refused."""
        refused = self.store.report(worker or self.worker, Report(**told), self.now)
        self.store.sync()
        for why in refused.values():
            raise why

    def ack(
        self, jid: str, worker: Worker | None = None, result: Any = msgspec.UNSET, token: int | None = None
    ) -> None:
        raw = None if result is msgspec.UNSET else msgspec.Raw(json.dumps(result).encode())
        self.report(worker, done=[Done(jid, token, raw)])

    def fail(self, jid: str, worker: Worker | None = None, **more: Any) -> None:
        self.report(worker, failed=[Failed(jid, errtype="E", message="broke", **more)])

    def release(self, jid: str, delay: float = 0) -> None:
        self.report(released=[Released(jid, delay=delay)])

    # --- operators ---

    def counts(self) -> dict[str, int]:
        return {state: n for state, n in self.store.counts(self.now).items() if n}

    def jobs(self, state: State, **chosen: Any) -> list[Job]:
        return self.store.jobs(state, Filter(**chosen), self.now).jobs

    def jids(self, state: State, **chosen: Any) -> list[str]:
        return [job.jid for job in self.jobs(state, **chosen)]

    def why(self, jid: str) -> str:
        told = self.store.explain(jid, self.now)
        return "" if told is None else f"{told['state']}: {'; '.join(told['reasons'])}"


class Contract:
    @pytest.fixture
    def open_store(self) -> Open:
        raise NotImplementedError("the store that is tested")

    @pytest.fixture
    def bench(self, open_store: Open) -> Bench:
        return Bench(open_store)
