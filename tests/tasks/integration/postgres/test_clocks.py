"""Workers keep their jobs when the system clock of a broker is set."""

import time
from collections.abc import Iterator
from contextlib import closing

import pytest

from fastcore_services.tasks.core.job import read_job
from fastcore_services.tasks.core.timestamps import now_ms
from fastcore_services.tasks.store.postgres import PostgresStore
from tests.support.postgres_server import PostgresServer

STEP_SECONDS = 600  # Longer than a worker's timeout, and shorter than a job's reservation.


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


def set_clock(monkeypatch: pytest.MonkeyPatch, seconds: int) -> None:
    real = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: real() + seconds * 10**9)


def start_job(store: PostgresStore) -> None:
    store.push([read_job(b'{"jid":"a","jobtype":"t","args":[]}', now_ms())], now_ms())
    assert store.claim(store.hello("w", {}, now_ms()), ["default"], 1, now_ms())


def test_leader_whose_clock_is_set_forward_expires_no_worker(
    server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(PostgresStore(server.dsn, schema="forward", timer=lambda: 0.0)) as store:
        start_job(store)
        set_clock(monkeypatch, STEP_SECONDS)
        store.tick(now_ms())
        assert store.track("a", now_ms()).state == "working"


def test_worker_heartbeat_is_honored_by_a_broker_whose_clock_is_set_back(
    server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (
        closing(PostgresStore(server.dsn, schema="back", timer=lambda: 0.0)) as leader,
        closing(PostgresStore(server.dsn, schema="back", timer=lambda: 0.0)) as other,
    ):
        start_job(other)
        with monkeypatch.context() as patch:
            set_clock(patch, -STEP_SECONDS)
            worker = other.find_worker("w", now_ms())
            assert worker is not None
            other.beat(worker, now_ms())
        leader.tick(now_ms())
        assert leader.track("a", now_ms()).state == "working"
