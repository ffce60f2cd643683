"""`retry_for` selects the exceptions after which a job is retried."""

import asyncio
from typing import Any

import pytest

from fastcore_client import App, Discard, JobFailedError, Retry
from fastcore_client._internal.execution import execute_async
from fastcore_client.outcome import Failed
from fastcore_client.received_job import ReceivedJob
from fastcore_services.tasks.testing import Broker


@pytest.mark.parametrize(
    ("retry_for", "error", "attempts"),
    [
        (OSError, ConnectionError, 3),
        ((KeyError, OSError), KeyError, 3),
        (OSError, KeyError, 1),
        ((), KeyError, 1),
        ((), Retry, 3),
        (Exception, Discard, 1),
    ],
)
def test_only_listed_exceptions_and_explicit_retries_are_retried(
    retry_for: Any, error: type[Exception], attempts: int
) -> None:
    app = App()
    calls = []

    @app.task(retry=2, retry_for=retry_for, track=True)
    def fail() -> None:
        calls.append(None)
        raise error

    with Broker(app), pytest.raises(JobFailedError) as failure:
        fail.enqueue().get(timeout=3600)
    assert (len(calls), failure.value.errtype) == (attempts, error.__name__)


@pytest.mark.parametrize(("jobtype", "is_final"), [("fail", True), ("unknown", False)])
def test_unlisted_exception_is_final_on_an_event_loop_but_an_unknown_task_is_not(jobtype: str, is_final: bool) -> None:
    app = App()

    @app.task(name="fail", retry_for=OSError)
    async def fail() -> None:
        raise KeyError

    outcome = asyncio.run(execute_async(app, ReceivedJob("j1", jobtype, [])))
    assert isinstance(outcome, Failed) and outcome.final is is_final


@pytest.mark.parametrize("retry_for", [[OSError], "OSError", (OSError, int), None])
def test_retry_for_must_name_exception_classes(retry_for: Any) -> None:
    with pytest.raises(TypeError, match="retry_for must be an exception class"):
        App().task(retry_for=retry_for)(lambda: None)
