"""A harness that drives a job store with a simulated clock."""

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
S = 1000  # One second in milliseconds.

OpenStore = Callable[[StoreRules, Callable[[], int]], JobStore]
"""Opens or reopens the test's store. The clock serves operations without a `now` argument."""


class StoreHarness:
    """Runs store operations sequentially and syncs after each one."""

    def __init__(self, open_store: OpenStore, wid: str = "w", **rules: Any):
        self.open_store = open_store
        self.wid = wid
        self.rules = StoreRules(**rules)
        self.now = NOW
        self.rng = lambda: 0.0
        self.start()

    def start(self) -> None:
        self.store = self.open_store(self.rules, lambda: self.now)
        # The stores are opened by many fixtures, and only a few tests need other random numbers.
        vars(getattr(self.store, "_committer", self.store))["_rng"] = lambda: self.rng()
        self.worker = self.connect(self.wid)

    def restart(self) -> None:
        self.store.close()
        self.start()

    def advance(self, seconds: float) -> None:
        self.now += round(seconds * S)
        self.store.tick(self.now)
        self.store.sync()

    # --- producers ---

    def push(self, jid: str, **members: Any) -> None:
        """Push a job's JSON, as PUSH does. Raises the store's error unless the job is accepted or is a duplicate."""
        text = json.dumps({"jobtype": "t", "args": [], "jid": jid, **members}).encode()
        [refused] = self.store.push_texts([text], self.now)
        self.store.sync()
        is_duplicate = isinstance(refused, RejectedError) and refused.code == "DUPLICATE"
        if refused is not None and not is_duplicate:
            raise refused

    def push_all(self, *jobs: dict[str, Any]) -> list[RejectedError | None]:
        """Push parsed jobs together, as the HTTP API does."""
        read = [read_job(json.dumps({"jobtype": "t", "args": [], **job}).encode(), self.now) for job in jobs]
        errors = self.store.push(read, self.now)
        self.store.sync()
        return errors

    # --- workers ---

    def connect(self, wid: str) -> Worker:
        return self.store.hello(wid, {}, self.now)

    def disconnect(self, worker: Worker, graceful: bool = False) -> None:
        """Close a connection. After the last one, let the time to reconnect pass if the store allows any."""
        self.store.disconnect(worker, self.now, graceful)
        if self.store.is_remote and not graceful and worker.connections <= 0:
            self.advance(reconnect_ms(worker.timeout) / S)
        self.store.sync()

    def fetch_many(self, n: int, *queues: str, worker: Worker | None = None) -> list[dict[str, Any]]:
        got = self.store.claim(worker or self.worker, queues or ("default",), n, self.now)
        self.store.sync()
        return [json.loads(job) for job in got]

    def fetch(self, *queues: str, worker: Worker | None = None) -> dict[str, Any] | None:
        return next(iter(self.fetch_many(1, *queues, worker=worker)), None)

    def fetch_jid(self, *queues: str, worker: Worker | None = None) -> str:
        """Fetch a job, which must be available, and return its jid."""
        got = self.fetch(*queues, worker=worker)
        assert got is not None
        return str(got["jid"])

    def fetch_jids(self, *queues: str, n: int = 100) -> list[str]:
        return [job["jid"] for job in self.fetch_many(n, *queues)]

    def report(self, worker: Worker | None = None, **fields: Any) -> None:
        """Send a report. Raises RejectedError if the store rejects any outcome."""
        refused = self.store.report(worker or self.worker, Report(**fields), self.now)
        self.store.sync()
        for error in refused.values():
            raise error

    def ack(
        self, jid: str, worker: Worker | None = None, result: Any = msgspec.UNSET, token: int | None = None
    ) -> None:
        raw = None if result is msgspec.UNSET else msgspec.Raw(json.dumps(result).encode())
        self.report(worker, done=[Done(jid, token, raw)])

    def fail(self, jid: str, worker: Worker | None = None, **fields: Any) -> None:
        self.report(worker, failed=[Failed(jid, errtype="E", message="broke", **fields)])

    def release(self, jid: str, delay: float = 0) -> None:
        self.report(released=[Released(jid, delay=delay)])

    # --- operators ---

    def counts(self) -> dict[str, int]:
        return {state: n for state, n in self.store.counts(self.now).items() if n}

    def jobs(self, state: State, **filters: Any) -> list[Job]:
        return self.store.jobs(state, Filter(**filters), self.now).jobs

    def jids(self, state: State, **filters: Any) -> list[str]:
        return [job.jid for job in self.jobs(state, **filters)]

    def explain(self, jid: str) -> str:
        fields = self.store.explain(jid, self.now)
        return "" if fields is None else f"{fields['state']}: {'; '.join(fields['reasons'])}"


class Contract:
    @pytest.fixture
    def open_store(self) -> OpenStore:
        raise NotImplementedError("subclasses must provide the store under test")

    @pytest.fixture
    def harness(self, open_store: OpenStore) -> StoreHarness:
        return StoreHarness(open_store)
