"""Enqueuing inside Django's transactions. No worker is running."""

import asyncio
import contextlib
import logging
from collections.abc import Iterator
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.conf import settings
from django.db import connection, transaction
from django.test import AsyncClient, TestCase, override_settings
from django.test import Client as Browser
from shop.models import Order
from shop.tasks import echo, fail, query

from fastcore_client import RejectedError, SerializationError, TooLargeError, UnavailableError, chain, chord, group
from fastcore_client.client import Client
from fastcore_client.django import app, enqueue_mode
from tests.support.ports import free_ports
from tests.support.waiting import eventually


def configured(**changes: Any) -> Any:
    return override_settings(FASTCORE_TASKS={**settings.FASTCORE_TASKS, **changes})


def sent(broker: Client) -> list[Any]:
    return [job.args[0] for job in broker.fetch(["default"], 100, wait=0)]


@contextlib.contextmanager
def rolled_back(using: str = "default") -> Iterator[None]:
    with transaction.atomic(using):
        yield
        transaction.set_rollback(True, using)


def test_job_is_sent_after_the_commit_with_the_arguments_of_the_call(broker: Client) -> None:
    items = [1]
    with transaction.atomic():
        handle = echo.enqueue(items)
        items.append(2)
        assert (handle.state, sent(broker)) == ("pending", [])
    assert (handle.state, sent(broker)) == ("enqueued", [[1]])


def test_rollback_drops_only_the_jobs_of_its_savepoint(broker: Client) -> None:
    with transaction.atomic():
        echo.enqueue("kept")
        with rolled_back():
            dropped = echo.enqueue("dropped")
        assert dropped.state == "unknown"
    assert sent(broker) == ["kept"]


def test_job_waits_for_the_transactions_of_all_databases(broker: Client) -> None:
    with transaction.atomic("other"):
        with transaction.atomic():
            echo.enqueue("both")
        assert sent(broker) == []
    with rolled_back("other"), transaction.atomic():
        echo.enqueue("outer rolled back")
    with transaction.atomic("other"), rolled_back():
        echo.enqueue("inner rolled back")
    assert sent(broker) == ["both"]


ENQUEUES = {
    "bulk": lambda: echo.enqueue_many([(1,), (2,)])[0],
    "chain": lambda: chain(echo.job(1), echo.job()).enqueue(),
    "group": lambda: group(echo.job(1), echo.job(2)).enqueue(),
    "chord": lambda: chord([echo.job(1), echo.job(2)], echo.job()).enqueue(),
    "coroutine": lambda: async_to_sync(echo.aenqueue)(1),
}


@pytest.mark.parametrize("mode", ["on_commit", "transactional"])
@pytest.mark.parametrize("kind", ENQUEUES)
def test_every_kind_of_enqueue_follows_the_transaction(broker: Client, kind: str, mode: str) -> None:
    with configured(ENQUEUE=mode):
        with rolled_back():
            dropped = ENQUEUES[kind]()
        with transaction.atomic():
            handle = ENQUEUES[kind]()
            assert (handle.state, sent(broker)) == ("running" if kind in ("chain", "group", "chord") else "pending", [])
            with pytest.raises(RuntimeError, match="inside the transaction that enqueues it"):
                handle.get()
            with pytest.raises(RuntimeError, match="inside the transaction that enqueues it"):
                handle.cancel()
        assert sorted(eventually(lambda: sent(broker))) == ([1] if kind in ("chain", "coroutine") else [1, 2])
        assert dropped.state == "unknown"


def test_steps_of_a_workflow_are_listed_only_after_the_commit() -> None:
    with transaction.atomic():
        handle = chain(echo.job(1), echo.job()).enqueue()
        with pytest.raises(RuntimeError, match="inside the transaction that enqueues it"):
            handle.steps()
    assert len(handle.steps()) == 2


def test_transactional_mode_needs_no_broker_at_the_commit(broker: Client) -> None:
    url = f"tcp://127.0.0.1:{free_ports(1)[0]}"
    with configured(ENQUEUE="transactional", SCHEMA="fastcore", URL=url), transaction.atomic():
        echo.enqueue("inserted")
    assert eventually(lambda: sent(broker)) == ["inserted"]


def test_views_enqueue_unless_their_request_is_rolled_back(broker: Client) -> None:
    assert Browser(raise_request_exception=False).get("/sync?fail").status_code == 500
    assert sent(broker) == []
    assert Browser().get("/sync").content == b"pending"
    assert asyncio.run(AsyncClient().get("/async")).content == b"enqueued"
    assert sent(broker) == ["from a view"] * 2


@pytest.mark.parametrize("mode", ["on_commit", "transactional"])
def test_invalid_jobs_raise_at_the_call(mode: str) -> None:
    with configured(ENQUEUE=mode), transaction.atomic():
        with pytest.raises(TypeError):
            echo.enqueue()
        with pytest.raises(SerializationError):
            echo.enqueue(object())
        with pytest.raises(TooLargeError, match="16777216"):
            echo.enqueue("x" * 17_000_000)


def test_immediate_mode_ignores_the_transaction(broker: Client) -> None:
    with rolled_back():
        with enqueue_mode("immediate"):
            echo.enqueue("at once")
        echo.enqueue("dropped")
    assert sent(broker) == ["at once"]


def test_failed_send_is_raised_after_the_other_callbacks(broker: Client, caplog: pytest.LogCaptureFixture) -> None:
    called = []
    unreachable = configured(URL=f"tcp://127.0.0.1:{free_ports(1)[0]}", TIMEOUT=0.01)
    with unreachable, pytest.raises(UnavailableError) as raised, transaction.atomic():
        handles = [echo.enqueue(1), echo.enqueue(2)]
        with rolled_back():
            echo.enqueue("dropped")
        transaction.on_commit(lambda: called.append(True))
    errors = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert called
    assert all(handle.id in note for handle, note in zip(handles, raised.value.__notes__, strict=True))
    assert all(handle.id in record.message for handle, record in zip(handles, errors, strict=True))
    assert [bool(record.exc_info) for record in errors] == [True, False]  # Only the first waits for the timeout.
    with transaction.atomic():
        echo.enqueue("next transaction")
    assert sent(broker) == ["next transaction"]


def test_rejection_after_the_commit_is_raised_and_the_other_jobs_are_sent(broker: Client) -> None:
    echo.options(id="taken").enqueue_in(3600, 0)
    with pytest.raises(RejectedError, match="taken"), transaction.atomic():
        chain(echo.job(1), echo.options(id="taken").job()).enqueue()
        echo.enqueue("next")
    assert sent(broker) == ["next"]


def test_job_that_is_not_unique_does_not_fail_the_commit(broker: Client) -> None:
    unique = echo.options(unique_for=60)
    with transaction.atomic():
        unique.enqueue(1)
        unique.enqueue(1)
        unique.enqueue_many([(1,), (2,)])
    assert sent(broker) == [1, 2]


def test_failing_eager_job_does_not_discard_the_later_jobs_of_its_transaction() -> None:
    with configured(EAGER=True):
        with pytest.raises(KeyError), transaction.atomic():
            fail.enqueue()
            handle = echo.enqueue("later")
        assert handle.get() == "later"


def test_manual_transaction_is_rejected() -> None:
    transaction.set_autocommit(False)
    try:
        with pytest.raises(transaction.TransactionManagementError, match="autocommit is off"):
            echo.enqueue(1)
    finally:
        transaction.set_autocommit(True)


def test_eager_job_sees_the_commit_and_leaves_an_open_transaction_alone() -> None:
    with configured(EAGER=True), rolled_back():
        Order.objects.create()
        backend = connection.connection.info.backend_pid
        with enqueue_mode("immediate"):
            assert query.enqueue().get() == backend
        assert Order.objects.count() == 1
    with configured(EAGER=True):
        with transaction.atomic():
            handle = echo.enqueue("eager")
        assert handle.get() == "eager"
    assert isinstance(app.broker, Client)


class TestCaseTransaction(TestCase):
    def test_transaction_around_a_test_does_not_hold_jobs_back(self) -> None:
        assert echo.enqueue(1).state == "enqueued"
        with self.captureOnCommitCallbacks(execute=True), transaction.atomic():
            handle = echo.enqueue(2)
            assert handle.state == "pending"
        assert handle.state == "enqueued"
