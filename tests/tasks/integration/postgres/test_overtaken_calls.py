"""Calls that admit held-back jobs can reach the database in another order than that of their times."""

from collections.abc import Iterator

import pytest

from fastcore_services.tasks.core.reports import Done, Report
from fastcore_services.tasks.store.interface import Filter
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.limits import Limits
from fastcore_services.tasks.store.postgres.membership import Membership
from tests.support.contracts.task_store.harness import S, StoreHarness
from tests.support.postgres_server import PostgresServer


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


@pytest.fixture
def harness(server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[StoreHarness]:
    """A store in which jobs a and b are running, and their limit holds back the jobs c to g."""
    monkeypatch.setattr(Membership, "at", lambda self, now: now)
    server.reset_schema("fastcore")
    harness = StoreHarness(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock, timer=lambda: 0.0))
    for jid in "abcdefg":
        harness.push(jid, custom={"limit": {"key": "k", "concurrency": 2}})
    assert (harness.fetch_jids(n=2), harness.fetch_jids()) == (["a", "b"], [])
    harness.now += S
    yield harness
    harness.store.close()


def test_overtaken_call_admits_no_more_jobs_than_the_limit_allows(harness: StoreHarness) -> None:
    harness.ack("a")
    harness.store.report(harness.worker, Report(done=[Done("b")]), harness.now - 5)
    assert harness.jids("held_back") == ["e", "f", "g"]


def test_job_that_a_delayed_sweep_admits_does_not_count_as_ready_earlier(
    harness: StoreHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    started = harness.now
    harness.now = harness.now + 5
    with monkeypatch.context() as patch:
        patch.setattr(Limits, "reopen", lambda self, names, now: [])  # The sweep comes first.
        harness.ack("a")
    harness.store.tick(started)
    assert (harness.store.jobs("ready", Filter(), started).jobs, harness.jids("ready")) == ([], ["c"])


def test_later_pages_omit_a_job_that_an_overtaken_call_has_admitted_since_the_first(harness: StoreHarness) -> None:
    harness.ack("a")
    harness.ack("b")
    started = harness.now + 5
    first = harness.store.jobs("ready", Filter(), started, limit=1)
    harness.store.discard("c", started - 1)  # This admits e with a time from before the listing.
    rest = harness.store.jobs("ready", Filter(), started, first.after)
    assert [job.jid for job in first.jobs + rest.jobs] == ["c", "d"]
    assert [job.jid for job in harness.store.jobs("ready", Filter(), started).jobs] == ["d", "e"]
