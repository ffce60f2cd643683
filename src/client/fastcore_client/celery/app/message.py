"""Turns a call with Celery's options into a job of the SDK."""

import contextlib
import inspect
import math
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from fastcore_client._internal.durations import YEAR
from fastcore_client._shared.requests import to_json
from fastcore_client.celery import serialization, signals
from fastcore_client.celery.app.settings import find_route
from fastcore_client.celery.local import current_task
from fastcore_client.celery.result import AsyncResult, IgnoredResult
from fastcore_client.celery.utils.time import to_datetime
from fastcore_client.context import running
from fastcore_client.errors import IdInUseError
from fastcore_client.job import new_jid
from fastcore_client.options import INTEGER_RANGES
from fastcore_client.retry_policies import Exponential
from fastcore_client.workflow import Draft

if TYPE_CHECKING:
    from fastcore_client.celery.app.base import Celery

MEMBER = "celery"
"""The key in a job's `custom` metadata for the attributes of its request."""
TASK_OPTIONS = ("queue", "priority", "expires", "time_limit", "soft_time_limit", "ignore_result", "serializer")
"""The options of a call whose defaults are attributes of the task."""
_STANDARD_HEADERS = ("lang", "task", "id", "eta", "argsrepr", "kwargsrepr")
_PERIODS = {"s": 1, "m": 60, "h": 3600}
# `Task.retry` decides whether and when a job is retried. The backoff applies only to failures outside the task's code.
_RETRIES: dict[str, Any] = {"retry": INTEGER_RANGES["retry"][1], "backoff": Exponential(cap=600)}


def as_list(value: Any) -> list[Any]:
    """Return the value of an option that takes None, one item or several."""
    if value is None:
        return []
    return list(value) if isinstance(value, list | tuple) else [value]


def present(options: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if value is not None}


def encode_call(task: Any, name: str, args: Iterable[Any], kwargs: Mapping[str, Any]) -> tuple[Any, Any]:
    """Serialize the arguments of a call. `task` may be None. Raises EncodeError with the argument's name."""
    parameters = dict(enumerate(task.parameter_names if task else ()))
    encoded_args = []
    for position, value in enumerate(args):
        parameter = parameters.get(position, position)
        encoded_args.append(serialization.encode(value, f"{name}: argument {parameter!r}"))
    encoded_kwargs = {key: serialization.encode(value, f"{name}: argument {key!r}") for key, value in kwargs.items()}
    return encoded_args, encoded_kwargs


def register_annotations(task: Any) -> None:
    """Let the SDK send the dataclasses, enums and models that a task's annotations name, in place of pickle."""
    with contextlib.suppress(NameError, TypeError):
        hints = typing.get_type_hints(inspect.unwrap(task.run))
        task.app.sdk.types.add_annotations(hints.values())


def enqueue_reusing_ids(app: "Celery", messages: "Iterable[Message]", enqueue: Callable[[], object]) -> None:
    """Call `enqueue`. Celery lets a project use the id of a failed task again, so discard such tasks if necessary."""
    try:
        enqueue()
    except IdInUseError:
        jids = [message.id for message in messages if "task_id" in message.options]
        if jids:
            app.sdk.broker.call("MUTATE", to_json({"cmd": "discard", "target": "dead", "filter": {"jids": jids}}))
        enqueue()


def _has_max_priority(queue: Any) -> bool:
    """Return whether a kombu queue declares a maximum priority."""
    if getattr(queue, "max_priority", None):
        return True
    arguments = getattr(queue, "queue_arguments", None) or {}
    return "x-max-priority" in arguments


class Message:
    """One call of a task, with its routes and defaults applied. Raises EncodeError, ValueError or TypeError."""

    def __init__(self, app: "Celery", name: str, args: Sequence[Any], kwargs: Mapping[str, Any], given: Any):
        self._app = app
        self._name = name
        self._body: tuple[Any, Any, Any] = (args, kwargs, {})
        task = given.get("task_type") or app.find_task(name)
        self._task = task
        defaults = {option: getattr(task, option, None) for option in TASK_OPTIONS}
        if task is None:
            defaults = {"time_limit": app.conf.task_time_limit, "soft_time_limit": app.conf.task_soft_time_limit}
        options = present(defaults) | present(given)
        options = find_route(app.conf.task_routes, name, args, kwargs, options, task) | options
        self.options = options
        queue = options.get("queue") or app.conf.task_default_queue
        self.queue = getattr(queue, "name", queue)  # The option may be a Queue object or a name.
        self.id = str(options.get("task_id") or new_jid())
        context = running()
        # A task may send a new call with its own id. The running job still uses that id, so the call gets another.
        if context is not None and context.id == self.id:
            self.id = new_jid()
        start = options.get("countdown") or options.get("eta")
        self.start = to_datetime(start) if start else None
        result_class = IgnoredResult if options.get("ignore_result") else AsyncResult
        self.result = result_class(self.id, app=app)
        parent = current_task.request if current_task else {}
        self._headers = {
            "root_id": parent.get("root_id") or self.id,
            "parent_id": parent.get("id"),
            "group": options.get("group_id"),
            "retries": options.get("retries", 0),
            "timelimit": [options.get("time_limit"), options.get("soft_time_limit")],
            "ignore_result": bool(options.get("ignore_result")),
        }

    def send(self) -> None:
        """Enqueue the call on its own."""
        draft = self.publish()
        enqueue_reusing_ids(self._app, [self], lambda: draft.enqueue(at=self.start))
        self.announce()

    def publish(self, **attributes: Any) -> Draft[Any]:
        """Send the signal `before_task_publish`, whose receivers may add headers, and return the job's draft."""
        base_headers = self._headers
        (args, kwargs, _) = self._body
        eta = self.start and self.start.isoformat()
        self._headers = {"lang": "py", "task": self._name, "id": self.id, "eta": eta, **base_headers}
        self._headers |= self.options.get("headers", {})
        if signals.before_task_publish.receivers:
            self._headers |= {"argsrepr": repr(tuple(args)), "kwargsrepr": repr(kwargs)}
        self._send(signals.before_task_publish, properties={"correlation_id": self.id}, declare=[], retry_policy=None)
        # The job carries only the headers that the caller or a receiver has added.
        custom_headers = {
            name: value for name, value in self._headers.items() if name not in (*base_headers, *_STANDARD_HEADERS)
        }
        expires = to_datetime(self.options["expires"]) if "expires" in self.options else None
        request = {
            **base_headers,
            "eta": eta,
            "expires": expires and expires.isoformat(),
            "headers": custom_headers or None,
        }
        return self.draft(request | attributes, id=self.id, expires=expires)

    def announce(self) -> None:
        """Send the signal `after_task_publish`."""
        self._send(signals.after_task_publish)

    def _send(self, signal: signals.Signal, **named: Any) -> None:
        signal.send(self._name, body=self._body, headers=self._headers, exchange="", routing_key=self.queue, **named)

    def draft(self, request: dict[str, Any], **job_options: Any) -> Draft[Any]:
        """Return the job's draft. `request` has attributes for `self.request`, and `job_options` are the SDK's."""
        options = self.options
        conf = self._app.conf
        args, kwargs, _ = self._body
        if not serialization.keeps_types(options.get("serializer", conf.task_serializer)):
            args, kwargs = encode_call(self._task, self._name, args, kwargs)
        elif self._task:
            register_annotations(self._task)
        hard_limit = options.get("time_limit")
        soft_limit = options.get("soft_time_limit")
        request = {
            "timelimit": [hard_limit, soft_limit],
            "callbacks": as_list(options.get("link")) or None,
            "errbacks": as_list(options.get("link_error")) or None,
            "priority": options.get("priority"),
            **request,
        }
        self.request = serialization.encode(present(request), f"{self._name}: a header or a callback")
        custom = {MEMBER: self.request}
        if hard_limit:
            # The job times out at the soft limit, and has the time until the hard limit to clean up.
            cleanup_seconds = hard_limit - soft_limit if soft_limit else 0
            custom["cleanup_for"] = max(1, math.ceil(cleanup_seconds))
        task = self._app.sdk_task(self._name).options(
            queue=self.queue,
            priority=self._priority(),
            timeout=min(soft_limit or YEAR, hard_limit or YEAR, YEAR),
            rate=_per_second(getattr(self._task, "rate_limit", None)),
            track=self._retention(),
            takes_result=not options.get("immutable"),
            custom=custom,
            **_RETRIES | job_options,
        )
        return Draft(task, args, kwargs)

    def _priority(self) -> int | None:
        """Convert the priority. Higher numbers run first only on RabbitMQ, whose queues must declare a maximum."""
        # Celery's priority becomes an offset from the broker's default, 128, in its range of 0 to 255.
        priority = min(int(self.options.get("priority", 0)), 127)
        if not priority:
            return None
        conf = self._app.conf
        queues = conf.task_queues or ()
        if conf.task_queue_max_priority or any(map(_has_max_priority, queues)):
            return 128 + priority
        return 128 - priority  # With Celery's other brokers, such as Redis, lower numbers run first.

    def _retention(self) -> float:
        """Return the seconds for which the broker keeps the result, or False if it must not keep one."""
        if self.options.get("ignore_result") or not self._app.conf.result_backend:
            return False
        result_expires = self._app.conf.result_expires or YEAR
        seconds = result_expires.total_seconds() if isinstance(result_expires, timedelta) else float(result_expires)
        return min(seconds, YEAR)


def _per_second(rate_limit: str | float | None) -> float | None:
    count, _, period = str(rate_limit or 0).partition("/")
    return float(count) / _PERIODS[period or "s"] or None
