"""The reporter of a worker process collects the successes for which nothing waits, and no other outcomes."""

import json
import queue
import threading
from collections.abc import Iterator
from unittest.mock import Mock

import pytest
from msgspec import Raw

from fastcore_client._worker import reporter
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.job_table import DONE, STREAMED, JobTable
from fastcore_client._worker.prefetch import Prefetch
from fastcore_client.context import streaming_contexts
from fastcore_client.outcome import Done, Failed, Outcome
from fastcore_client.received_job import ReceivedJob
from tests.support.waiting import SECONDS, eventually


class Worker:
    """A reporter whose broker records the ids in each report."""

    def __init__(self) -> None:
        self._reports: queue.SimpleQueue[set[str]] = queue.SimpleQueue()
        self.table = JobTable()
        self._inflight = InFlightJobs(self.table, Mock(), 1, Mock())
        self.reporter = reporter.Reporter(Mock(call=self._record), self._inflight, Prefetch(1), Mock())

    def _record(self, command: str, report: bytes) -> bytes:
        self._reports.put({outcome["jid"] for kind in json.loads(report).values() for outcome in kind})
        return b"{}"

    def end(self, outcome: Outcome, report_later: bool = True) -> None:
        job = ReceivedJob(outcome.jid, "t", [], custom={"report_later": True} if report_later else {})
        self.reporter.put(self._inflight.hold(job), outcome, 0.0)

    def next_report(self) -> set[str]:
        return self._reports.get(timeout=SECONDS)


@pytest.fixture
def worker(monkeypatch: pytest.MonkeyPatch) -> Iterator[Worker]:
    """Yield a worker that has just sent a report, and is holding back the success of the job "deferred"."""
    monkeypatch.setattr(reporter, "DEFER_SECONDS", 3600)
    worker = Worker()
    worker.end(Done("first", 1))
    assert worker.next_report() == {"first"}  # A lone job does not wait.
    eventually(lambda: worker.reporter._waiting, "the reporter to become idle")
    worker.end(Done("deferred", 1))
    eventually(lambda: worker.reporter._deferring and not worker.reporter._wake.is_set(), "the pause")
    yield worker
    worker.reporter.finish()


@pytest.mark.parametrize(
    ("outcome", "report_later"),
    [(Done("a", 1), False), (Done("a", 1, Raw(b"1")), True), (Failed("a", 1, "Error", "broke"), True)],
    ids=["awaited", "result", "failure"],
)
def test_outcome_that_cannot_wait_ends_the_pause(worker: Worker, outcome: Outcome, report_later: bool) -> None:
    worker.end(outcome, report_later)
    assert worker.next_report() == {"deferred", "a"}


def test_outcomes_with_the_same_id_are_reported_separately(worker: Worker) -> None:
    """The reply names a rejected outcome only by its id, so the stale one would count against the other."""
    worker.end(Done("deferred", 2), report_later=False)
    assert [worker.next_report(), worker.next_report()] == [{"deferred"}, {"deferred"}]


def test_job_with_a_stream_ends_the_pause(worker: Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(streaming_contexts, ("a", 1), Mock())
    worker.end(Done("a", 1))
    assert worker.next_report() == {"deferred", "a"}


def test_supervisor_is_not_offered_a_job_whose_stream_is_open(worker: Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    """It reports the entries that stay DONE. The child's own report would then be rejected, and the stream not end."""
    sending = threading.Event()
    monkeypatch.setattr(worker.reporter, "_send", lambda finished: sending.wait(SECONDS))
    monkeypatch.setitem(streaming_contexts, ("a", 1), Mock())
    worker.end(Done("a", 1))
    assert (worker.table.count(DONE), worker.table.count(STREAMED)) == (1, 1)
    sending.set()


def test_successes_share_a_report_until_it_is_full(worker: Worker) -> None:
    for number in range(reporter.DEFERRED_MAX):
        worker.end(Done(str(number), 1))
    assert len(worker.next_report()) == reporter.DEFERRED_MAX + 1


def test_stopping_ends_the_pause(worker: Worker) -> None:
    worker.reporter.finish()
    assert worker.next_report() == {"deferred"}
