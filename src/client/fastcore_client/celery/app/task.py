"""The base class of tasks, and the request that a running task sees."""

import functools
import logging
import operator
from collections.abc import Mapping
from typing import Any

from fastcore_client._internal.annotations import signature_of
from fastcore_client._shared.requests import to_json
from fastcore_client.celery import canvas, exceptions, serialization
from fastcore_client.celery.app import trace
from fastcore_client.celery.app.message import as_list, encode_call, present
from fastcore_client.celery.app.trace import Context as Context
from fastcore_client.celery.local import calls, current_app
from fastcore_client.celery.result import AsyncResult, EagerResult
from fastcore_client.celery.utils.time import get_exponential_backoff_interval
from fastcore_client.job import new_jid

log = logging.getLogger("fastcore.tasks.worker")

STATE_CHARACTERS_MAX = 65_536
_SETTINGS = {
    "acks_late": "task_acks_late",
    "ignore_result": "task_ignore_result",
    "priority": "task_default_priority",
    "rate_limit": "task_default_rate_limit",
    "serializer": "task_serializer",
    "soft_time_limit": "task_soft_time_limit",
    "time_limit": "task_time_limit",
    "track_started": "task_track_started",
}
"""The attributes of a task whose defaults are settings."""


class Task:
    """A task. Its attributes are the options of `Celery.task`, and have the same meanings as in Celery."""

    MaxRetriesExceededError = exceptions.MaxRetriesExceededError
    OperationalError = exceptions.OperationalError

    app: Any = current_app
    name: Any = None
    max_retries: int | None = 3
    default_retry_delay: float = 180
    autoretry_for: Any = ()
    dont_autoretry_for: Any = ()
    retry_kwargs: Mapping[str, Any] = {}
    retry_backoff: float = False
    retry_backoff_max = 600
    retry_jitter = True
    throws: Any = ()
    typing = True
    acks_late = None
    expires = None
    ignore_result = None
    priority = None
    rate_limit = None
    serializer = None
    soft_time_limit = None
    time_limit = None
    track_started = None

    def __class_getitem__(cls, _: Any) -> Any:
        return cls

    def __repr__(self) -> str:
        return f"<@task: {self.name}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return operator.methodcaller("find_task", self.name), (self.app,)

    def bind(self, app: Any) -> None:
        """Apply the settings of the application that registers the task. Raises ImproperlyConfigured."""
        if getattr(self, "pydantic", False):
            raise exceptions.ImproperlyConfigured(f"{self.name}: pydantic=True is not supported; validate in the task")
        self.app = app
        self.backend = app.backend
        for attribute, setting in _SETTINGS.items():
            if getattr(self, attribute) is None:
                setattr(self, attribute, app.conf[setting])
        for annotations_by_task in as_list(app.conf.task_annotations):
            for_this_task = annotations_by_task.get(self.name, {})
            for_all_tasks = annotations_by_task.get("*", {})
            vars(self).update({**for_this_task, **for_all_tasks})
        # A decorator may supply some of the arguments, so only its own parameters restrict a call.
        self._parameters = signature_of(self.run, follow_wrapped=False)
        parameters = signature_of(self.run).parameters.values()
        # The kinds that sort before VAR_POSITIONAL are those of the positional parameters.
        self.parameter_names = [each.name for each in parameters if each.kind < each.VAR_POSITIONAL]
        if self.autoretry_for:
            # The instance attribute hides the class's `run` method.
            run_with_autoretry = functools.partial(self._run_with_autoretry, self.run)
            vars(self)["run"] = functools.wraps(self.run)(run_with_autoretry)

    # --- running ---

    def run(self, *args: Any, **kwargs: Any) -> Any:
        raise NotImplementedError("a task class must define the method run")

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        # The call that starts an attempt uses the attempt's own request, so that changes to it are seen afterwards.
        # A direct call gets a request of its own.
        if self.request.attempt.pop("is_starting", False):
            return self.run(*args, **kwargs)
        self.push_request(args=args, kwargs=kwargs)
        try:
            return self.run(*args, **kwargs)
        finally:
            self.pop_request()

    @property
    def request(self) -> Context:
        """The request of the innermost running call of this task, or an empty one."""
        for task, request in reversed(calls.get()):
            if task is self:
                return request or Context()
        return Context()

    def push_request(self, *args: Any, **kwargs: Any) -> None:
        """Replace attributes of `request` until `pop_request` is called."""
        request = Context(vars(self.request) | dict(*args, **kwargs))
        calls.set((*calls.get(), (self, request)))

    def pop_request(self) -> None:
        calls.set(calls.get()[:-1])

    def _run_with_autoretry(self, run: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Call `run`, and turn the exceptions that `autoretry_for` lists into retries."""
        try:
            return run(*args, **kwargs)
        except (exceptions.TaskPredicate, *self.dont_autoretry_for):
            raise
        except tuple(self.autoretry_for) as error:
            options = dict(self.retry_kwargs)
            if self.retry_backoff:
                options["countdown"] = get_exponential_backoff_interval(
                    max(1, int(self.retry_backoff)), self.request.retries, self.retry_backoff_max, self.retry_jitter
                )
            raise self.retry(exc=error, **options) from error

    def retry(
        self,
        args: Any = None,
        kwargs: Any = None,
        exc: BaseException | None = None,
        throw: bool = True,
        eta: Any = None,
        countdown: float | None = None,
        max_retries: int | None = None,
        headers: Any = None,
        **_: Any,
    ) -> exceptions.Retry:
        """Run the task again when this attempt has ended, with other arguments if given. Raises Retry if `throw`.

        If an attempt asks for several retries, the last keeps its id, and the others become new tasks. In a step
        that others follow, they must be equal, or else the step fails with NotImplementedError.

        Raises `exc`, or else MaxRetriesExceededError, if no retry is left. In a direct call, it always raises `exc`.
        """
        request = self.request
        limit = self.max_retries if max_retries is None else max_retries
        if request.called_directly:
            raise exc or exceptions.Retry("the task was called directly, so it cannot be retried")
        if limit is not None and request.retries >= limit:
            raise exc or self.MaxRetriesExceededError(f"{self.name}[{request.id}] has used its {limit} retries")
        if countdown is None:
            countdown = self.default_retry_delay
        retry = exceptions.Retry(exc=exc, when=eta or countdown)
        changes = present({"args": args, "kwargs": kwargs, "headers": headers})
        next_request = Context(vars(request) | changes, retries=request.retries + 1)
        next_call = trace.describe_call(self, next_request)
        if "retry" in request.attempt:  # This attempt has already asked for a retry.
            has_later_steps = request.chain or request.chord
            if has_later_steps and next_call != request.attempt["next_call"]:
                # This flag makes the step fail later. An exception raised here could be swallowed by the task.
                request.attempt["is_split"] = True
            else:
                self._send_earlier_retry(request)
        request.attempt.update(retry=retry, next_call=next_call)
        if throw:
            raise retry
        return retry

    def _send_earlier_retry(self, request: Any) -> None:
        """Send the retry that this attempt has already asked for as a new task."""
        hard_limit, soft_limit = request.timelimit or (None, None)
        send = self.apply if request.is_eager else self.apply_async
        delivery_info = request.get("delivery_info") or {}
        send(
            **serialization.decode(request.attempt["next_call"]),
            eta=request.attempt["retry"].when,
            queue=delivery_info.get("routing_key"),
            time_limit=hard_limit,
            soft_time_limit=soft_limit,
            link=request.callbacks,
            link_error=request.errbacks,
        )

    def update_state(self, task_id: str | None = None, state: str | None = None, meta: Any = None, **_: Any) -> None:
        """Set the `state` and `info` of a running task's result. A `meta` of more than 64 KB of JSON is left out."""
        request = self.request
        if isinstance(meta, BaseException):
            meta = repr(meta)
        encoded = serialization.encode([state, meta], f"{self.name}: the argument 'meta'")
        if task_id in (None, request.id):
            request.attempt["state"] = encoded
        task_id = task_id or request.id
        if task_id and not request.is_eager and self.app.conf.result_backend:
            state_json = to_json(encoded).decode()
            if len(state_json) > STATE_CHARACTERS_MAX:
                log.warning("%s %s: the state's meta is too large, and is left out", self.name, task_id)
                state_json = to_json([state, None]).decode()
            # The broker has no custom states, so the state is stored as the description of the job's progress.
            self.app.sdk.broker.progress(str(task_id), 0, state_json)

    def before_start(self, task_id: str, args: Any, kwargs: Any) -> None:
        """Override this to act before each attempt. An exception fails the task."""

    def on_success(self, retval: Any, task_id: str, args: Any, kwargs: Any) -> None:
        """Override this to act after the task has returned."""

    def on_retry(self, exc: Any, task_id: str, args: Any, kwargs: Any, einfo: Any) -> None:
        """Override this to act when the task will be retried."""

    def on_failure(self, exc: Any, task_id: str, args: Any, kwargs: Any, einfo: Any) -> None:
        """Override this to act when the task has failed for good."""

    def after_return(self, status: str, retval: Any, task_id: str, args: Any, kwargs: Any, einfo: Any) -> None:
        """Override this to act after `on_success` or `on_failure`."""

    # --- calling ---

    def delay(self, /, *args: Any, **kwargs: Any) -> Any:
        """Enqueue a call at once, even inside a transaction. See `apply_async`."""
        return self.apply_async(args, kwargs)

    def apply_async(
        self,
        args: Any = None,
        kwargs: Any = None,
        task_id: Any = None,
        producer: Any = None,
        link: Any = None,
        link_error: Any = None,
        shadow: Any = None,
        **options: Any,
    ) -> Any:
        """Enqueue a call, and return its AsyncResult once the broker has stored it.

        Args:
            **options: `countdown`, `eta`, `expires`, `queue`, `priority`, `time_limit`, `soft_time_limit`,
                `ignore_result` and `headers`. Others have no effect, like `producer` and `shadow`.

        Raises:
            TypeError: The arguments do not fit the parameters.
            EncodeError: An argument cannot be serialized.
            OperationalError: No broker responded in time.
        """
        args = args or ()
        kwargs = kwargs or {}
        options |= {"task_id": task_id, "link": link, "link_error": link_error}
        if "_parameters" not in vars(self):  # The project has created the instance without registering it.
            self.app.register_task(self)
        self.check_arguments(args, kwargs)
        if not self.app.conf.task_always_eager:
            return self.app.send_task(self.name, args, kwargs, task_type=self, **options)
        if not serialization.keeps_types(options.get("serializer", self.serializer)):
            # An eager call gets its arguments through a round trip, so that they have the types that a worker would
            # see.
            args, kwargs = map(serialization.decode, encode_call(self, self.name, args, kwargs))
        return self.apply(args, kwargs, **options)

    def check_arguments(self, args: Any, kwargs: Any) -> None:
        """Raise TypeError if the arguments do not fit the parameters, unless the option `typing` is false."""
        if self.typing:
            self._parameters.bind(*args, **kwargs)

    def delay_on_commit(self, /, *args: Any, **kwargs: Any) -> None:
        """Call `delay` when Django's current transaction commits."""
        from django.db import transaction

        transaction.on_commit(lambda: self.delay(*args, **kwargs))

    def apply_async_on_commit(self, *args: Any, **kwargs: Any) -> None:
        """Call `apply_async` when Django's current transaction commits."""
        from django.db import transaction

        transaction.on_commit(lambda: self.apply_async(*args, **kwargs))

    def apply(self, args: Any = None, kwargs: Any = None, throw: bool | None = None, **options: Any) -> EagerResult:
        """Run the task and its retries in this thread, with its hooks and signals, and without delays.

        Args:
            throw: Raise the task's exception instead of returning it. The default is `task_eager_propagates`.
        """
        task_id = str(options.get("task_id") or new_jid())
        parent = Context()
        if running_calls := calls.get():
            _, parent = running_calls[-1]
        request = trace.new_request(
            {"id": task_id, "task": self.name, "root_id": parent.root_id or task_id, "parent_id": parent.id},
            args=args or (),
            kwargs=kwargs or {},
            is_eager=True,
            retries=options.get("retries") or 0,
            headers=options.get("headers"),
            callbacks=as_list(options.get("link")),
            errbacks=as_list(options.get("link_error")),
            delivery_info={"is_eager": True},
        )
        while True:
            propagates = self.app.conf.task_eager_propagates if throw is None else throw
            state, value, einfo = trace.trace(self, request, propagates)
            if "retry" not in request.attempt:
                return EagerResult(task_id, value, state, einfo and einfo.traceback)
            request = trace.new_request(vars(request) | serialization.decode(request.attempt["next_call"]))

    def signature(self, args: Any = None, *others: Any, **options: Any) -> canvas.Signature:
        """Describe a call without sending it. The arguments are those of `Signature` after `task`."""
        return canvas.Signature(self, args, *others, **options)

    subtask = signature

    def s(self, /, *args: Any, **kwargs: Any) -> canvas.Signature:
        """Describe a call. In a chain, the previous result is put before `args`."""
        return self.signature(args, kwargs)

    def si(self, /, *args: Any, **kwargs: Any) -> canvas.Signature:
        """Describe a call that does not receive the previous result."""
        return self.signature(args, kwargs, immutable=True)

    def AsyncResult(self, task_id: Any, **_: Any) -> AsyncResult:
        return AsyncResult(task_id, app=self.app)
