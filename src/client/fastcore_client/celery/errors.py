"""The bridge's errors."""

import contextlib
from collections.abc import Iterator
from typing import Any

from celery import Task
from celery.exceptions import ImproperlyConfigured
from kombu.exceptions import OperationalError

from fastcore_client.errors import TasksError

USE_OUR_WORKER = (
    "Celery's own worker and other consumers, such as Flower, cannot read from a fastcore:// broker; run "
    "`fastcore-client worker MODULE` instead of `celery -A MODULE worker`, and watch tasks in fastcore's web console"
)
USE_ANOTHER_BACKEND = (
    "set result_backend to a store of results, such as django-db, or a redis:// URL of Redis or of `fastcore kv`"
)
NO_RPC_BACKEND = f"the result backend rpc:// does not work with a fastcore:// broker; {USE_ANOTHER_BACKEND}"


@contextlib.contextmanager
def raising_kombu_errors() -> Iterator[None]:
    """Raise the error that Celery's callers expect. kombu does not retry it, which could send a task twice."""
    try:
        yield
    except TasksError as error:
        raise OperationalError(str(error)) from error


class UnsupportedError(ImproperlyConfigured):  # type: ignore[misc]
    """Celery was asked for something that fastcore's broker cannot do. The message names the alternative."""


def check_strategy(task: Any) -> None:
    """Raise UnsupportedError for a task that takes over its messages from Celery's consumer."""
    if task.Strategy != Task.Strategy:
        raise UnsupportedError(
            f"the task {task.name} has its own Strategy, as those of celery-batches do, which only Celery's worker can "
            "run; keep it on its old broker, or make it an ordinary task that takes a list"
        )


class RefusedBackend:
    """The result backend of `fastcore://` URLs, which projects get by using one URL for the broker and the results."""

    def __init__(self, *_: Any, **__: Any):
        raise UnsupportedError(f"fastcore:// is a broker, not a result backend; {USE_ANOTHER_BACKEND}")
