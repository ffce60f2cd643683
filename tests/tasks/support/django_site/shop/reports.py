"""Tasks of Django's Tasks API, in a module that autodiscovery does not import. SITE_API selects the implementation."""

import importlib
import os
from typing import Any

from shop.models import Order

api = importlib.import_module(os.environ.get("SITE_API", "django_tasks"))
task = api.task


@task
def echo(*args: Any, **kwargs: Any) -> Any:
    return [args, kwargs]


@task(queue_name="reports")
async def count_orders() -> int:
    return int(await Order.objects.acount())


@task
def fail(message: str) -> None:
    raise ValueError(message)


@task(takes_context=True, backend="retrying")
def succeed_at(context: Any, attempt: int) -> Any:
    if context.attempt < attempt:
        raise KeyError(context.attempt)
    return [context.task_result.id, context.task_result.status]


@task(takes_context=True)
def look_up_itself(context: Any) -> Any:
    result = look_up_itself.get_result(context.task_result.id)
    return [result.status, result.attempts, result.started_at is not None]


@task
def return_object() -> object:
    return object()


def not_a_task() -> None:
    raise AssertionError("a job has called a function that is not a task")


@task
def ignore(text: str) -> None:
    pass


@task
def fail_with_lazy_import() -> None:
    raise importlib.import_module("shop.errors").OutOfStockError


@task
def fail_with_nested_class() -> None:
    raise Order.DoesNotExist


@task
def fail_with_local_class() -> None:
    class LocalError(Exception):
        pass

    raise LocalError
