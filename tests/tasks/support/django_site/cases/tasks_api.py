"""The backend for Django's Tasks API. A worker serves the queues "default" and "reports"."""

import asyncio
import importlib
import pickle
import sys
from datetime import timedelta
from typing import Any

import pytest
from django.conf import settings
from django.core import checks
from django.db import transaction
from django.test import override_settings
from django.utils import timezone
from shop import reports, tasks
from shop.models import Order
from shop.reports import api

from fastcore_client import JobFailedError, ReceivedJob
from fastcore_client._internal.execution import execute
from fastcore_client.client import Client
from fastcore_client.django import api_tasks, app
from fastcore_client.outcome import Failed
from tests.support.waiting import eventually

exceptions = importlib.import_module(f"{api.__name__}.exceptions")
signals = importlib.import_module(f"{api.__name__}.signals")


def finished(result: Any) -> Any:
    eventually(lambda: result.refresh() or result.is_finished)
    return api.task_backends[result.backend].get_result(result.id)


def test_result_of_a_successful_task_is_complete() -> None:
    enqueued = reports.echo.using(priority=-100).enqueue((1, 2), key={3: None})
    assert (enqueued.status, enqueued.attempts) == (api.TaskResultStatus.READY, 0)
    result = finished(enqueued)
    assert isinstance(result, api.TaskResult)
    assert (result.status, result.attempts, result.errors) == ("SUCCESSFUL", 1, [])
    assert result.return_value == [result.args, result.kwargs] == [[[1, 2]], {"key": {"3": None}}]
    assert (result.task.func, result.task.priority) == (reports.echo.func, -100)
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at


def test_large_arguments_do_not_fail_a_successful_task() -> None:
    assert finished(reports.ignore.enqueue("x" * 900_000)).return_value is None


def test_failed_task_is_not_retried_and_has_its_exception() -> None:
    result = finished(reports.fail.enqueue("no stock"))
    [error] = result.errors
    assert (result.status, result.attempts, result.args) == ("FAILED", 1, ["no stock"])
    assert error.exception_class is ValueError
    assert "raise ValueError(message)" in error.traceback
    assert result.enqueued_at <= result.started_at <= result.finished_at
    assert finished(reports.return_object.enqueue()).errors[0].exception_class is TypeError


def test_retries_are_counted_in_the_context_and_the_result() -> None:
    result = finished(reports.succeed_at.enqueue(3))
    assert (result.return_value, result.attempts) == ([result.id, "RUNNING"], 3)
    assert result.errors[-1].exception_class is KeyError
    assert result.started_at < result.last_attempted_at
    result = finished(reports.succeed_at.enqueue(4))
    assert (result.status, result.attempts) == ("FAILED", 3)


def test_running_task_has_the_status_running() -> None:
    assert finished(reports.look_up_itself.enqueue()).return_value == ["RUNNING", 1, True]


def test_async_task_is_enqueued_and_read_from_a_coroutine() -> None:
    result = finished(asyncio.run(reports.count_orders.aenqueue()))
    assert asyncio.run(reports.count_orders.aget_result(result.id)).return_value == 0


def test_priorities_order_the_queue_and_run_after_delays(broker: Client) -> None:
    with override_settings(TASKS={"default": {"BACKEND": settings.BACKEND, "QUEUES": []}}):
        unserved = reports.echo.using(queue_name="unserved")
        run_after = (timezone.now() + timedelta(hours=1)).replace(microsecond=0)
        delayed = unserved.using(run_after=run_after).enqueue("delayed")
        for priority in (0, -100, 100):
            unserved.using(priority=priority).enqueue(priority)
        assert [job.args[0] for job in broker.fetch(["unserved"], 10, wait=0)] == [100, 0, -100]
        result = reports.echo.get_result(delayed.id)
        assert (result.status, result.task.run_after, result.task.queue_name) == ("READY", run_after, "unserved")


@pytest.mark.parametrize("mode", ["on_commit", "transactional"])
def test_task_is_enqueued_with_the_commit(mode: str) -> None:
    with override_settings(FASTCORE_TASKS={**settings.FASTCORE_TASKS, "ENQUEUE": mode}):
        with transaction.atomic():
            dropped = reports.echo.enqueue()
            transaction.set_rollback(True)
        with transaction.atomic():
            result = reports.echo.enqueue()
            assert reports.echo.get_result(result.id).status == "READY"
        assert finished(result).status == "SUCCESSFUL"
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            dropped.refresh()


def test_ids_of_other_jobs_have_no_result() -> None:
    other = tasks.echo.enqueue({"a": 1})
    other.get()
    for jid in ("missing", "", "a\r\nFLUSH", other.id, tasks.echo.enqueue_in(3600, 1).id):
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            api.default_task_backend.get_result(jid)


def test_invalid_calls_raise_at_enqueue() -> None:
    with pytest.raises(TypeError, match="message"):
        reports.fail.enqueue()
    with pytest.raises(TypeError):
        reports.echo.enqueue(object())
    with pytest.raises(Exception, match="not valid for backend"):
        reports.echo.using(queue_name="missing")


@pytest.mark.parametrize(("path", "is_signed"), [("shop.reports.not_a_task", True), ("shop.script.run", False)])
def test_job_cannot_call_other_functions_or_import_modules(path: str, is_signed: bool) -> None:
    call = {"signed_path": api_tasks.sign(path if is_signed else "shop.reports.echo")}
    outcome = execute(app, ReceivedJob("a", path, [], custom={"django_task": call}))
    assert isinstance(outcome, Failed) and "unknown task" in outcome.message
    assert "shop.script" not in sys.modules


@pytest.mark.parametrize("call", [5, {"priority": "high"}, {"run_after": "soon"}])
def test_job_with_invalid_metadata_has_no_result(call: Any) -> None:
    handle = app.tasks["shop.reports.echo"].options(custom={"django_task": call}).enqueue_in(3600)
    with pytest.raises(exceptions.TaskResultDoesNotExist):
        reports.echo.get_result(handle.id)


def test_exception_class_is_imported_only_if_a_worker_has_signed_it() -> None:
    handle = app.tasks["shop.reports.echo"].options(queue="forged").enqueue()
    assert isinstance(app.broker, Client)
    with Client(app.broker.addresses, wid="forger") as forger:
        [job] = forger.fetch(["forged"], wait=20)
        assert not forger.report(failed=[Failed(jid=job.jid, errtype="shop.script.Error", message="", final=True)])
    assert reports.echo.get_result(handle.id).errors[0].exception_class is JobFailedError

    [error] = finished(reports.fail_with_lazy_import.enqueue()).errors
    assert "shop.errors" not in sys.modules
    assert error.exception_class.__name__ == "OutOfStockError"


def test_exception_class_can_be_nested_in_a_class_or_a_function() -> None:
    [error] = finished(reports.fail_with_nested_class.enqueue()).errors
    assert error.exception_class_path == "shop.models.Order.DoesNotExist"
    assert error.exception_class is Order.DoesNotExist
    assert pickle.loads(pickle.dumps(error)) == error  # noqa: S301
    assert finished(reports.fail_with_local_class.enqueue()).errors[0].exception_class is JobFailedError


def test_signals_are_sent() -> None:
    received = []

    def receive(signal: Any, task_result: Any, **_: Any) -> None:
        received.append((signal, task_result.status))

    for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
        signal.connect(receive)
    with app.eager(raises=False):
        for task, status in ((reports.echo, "SUCCESSFUL"), (reports.fail, "FAILED")):
            received.clear()
            result = task.enqueue("text")
            assert set(received) == {
                (signals.task_enqueued, "READY"),
                (signals.task_started, "RUNNING"),
                (signals.task_finished, status),
            }
            assert task.get_result(result.id).status == status


@pytest.mark.parametrize("options", [{"RETRY": 1}, {"RETRIES": -1}, {"TIMEOUT": -1}])
def test_invalid_options_fail_the_checks(options: Any) -> None:
    with override_settings(TASKS={"default": {"BACKEND": settings.BACKEND, "OPTIONS": options}}):
        assert "fastcore_tasks.E003" in [message.id for message in checks.run_checks()]
