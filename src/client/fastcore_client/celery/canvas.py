"""Signatures, and the chains, groups and chords that combine them. Those are sent as workflows of the SDK."""

import copy
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Self

from fastcore_client import workflow
from fastcore_client.celery import serialization
from fastcore_client.celery.app.message import Message, as_list, enqueue_reusing_ids, present
from fastcore_client.celery.local import get_current_app
from fastcore_client.celery.result import GroupResult
from fastcore_client.errors import TooLargeError
from fastcore_client.job import new_jid

CHORD_ERROR = "celery.chord_error"
"""The task that calls the error callbacks of a step which cannot run, because the group before it has failed."""


def _item(key: str) -> Any:
    return property(lambda self: self[key], lambda self, value: self.__setitem__(key, value))


class Signature(dict[str, Any]):
    """A call that has not been sent. It is a dict, so it can be an argument of a task; `signature` restores it.

    Args:
        task: A task or its name.
        options: Options of `Task.apply_async`. They may also be given as keyword arguments.
        immutable: Ignore further arguments, such as the previous result in a chain.
    """

    task = _item("task")
    name = task
    args, kwargs, options, immutable = map(_item, ("args", "kwargs", "options", "immutable"))

    def __init__(
        self,
        task: Any = None,
        args: Any = None,
        kwargs: Any = None,
        options: Any = None,
        immutable: bool = False,
        app: Any = None,
        subtask_type: str | None = None,
        **more: Any,
    ):
        self._app = app or getattr(task, "app", None)
        self.update(task=getattr(task, "name", task), args=tuple(args or ()), kwargs=dict(kwargs or {}))
        self.update(options={**(options or {}), **more}, subtask_type=subtask_type, immutable=immutable)

    def __class_getitem__(cls, _: Any) -> Any:
        return cls

    def __repr__(self) -> str:
        arguments = [*map(repr, self.args), *(f"{name}={value!r}" for name, value in self.kwargs.items())]
        return f"{self.task}({', '.join(arguments)})"

    def __or__(self, other: Any) -> Any:
        return chain(self, other)

    __ior__ = __or__

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        """Call the task's function in this thread."""
        merged = self.clone(args, kwargs)
        return self.type(*merged.args, **merged.kwargs)

    @property
    def app(self) -> Any:
        return self._app or get_current_app()

    @property
    def id(self) -> str | None:
        return self.options.get("task_id") or None

    def clone(self, args: Any = None, kwargs: Any = None, **options: Any) -> Self:
        """Return a copy with `args` before its own arguments, and with further keyword arguments and options."""
        other = copy.copy(self)
        if self.immutable:
            args = None
            kwargs = None
        other.args = (*(args or ()), *self.args)
        other.kwargs = {**self.kwargs, **(kwargs or {})}
        other.options = {**self.options, **present(options)}
        return other

    def set(self, immutable: bool | None = None, **options: Any) -> Self:
        """Change options, and return this signature."""
        self.immutable = self.immutable if immutable is None else immutable
        self.options.update(options)
        return self

    def link(self, callback: Any) -> Any:
        """Enqueue `callback` with the result after a success. Return `callback`."""
        self.options["link"] = [*as_list(self.options.get("link")), callback]
        return callback

    def link_error(self, errback: Any) -> Any:
        """Call `errback` with the request, the exception and the traceback after a failure. Return `errback`."""
        self.options["link_error"] = [*as_list(self.options.get("link_error")), errback]
        return errback

    def on_error(self, errback: Any) -> Self:
        """Add an error callback like `link_error`, and return this signature."""
        self.link_error(errback)
        return self

    def freeze(self, _id: str | None = None) -> Any:
        """Choose the call's id now, and return its result."""
        task_id = self.options.setdefault("task_id", _id or new_jid())
        return self.app.AsyncResult(task_id)

    def delay(self, /, *args: Any, **kwargs: Any) -> Any:
        return self.apply_async(args, kwargs)

    def apply_async(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        """Enqueue the call, with the arguments of `clone`. Return its result."""
        call = self.clone(args, kwargs, **options)
        if (task := self.app.find_task(self.task)) is None:
            return self.app.send_task(self.task, call.args, call.kwargs, **call.options)
        return task.apply_async(call.args, call.kwargs, **call.options)

    def apply(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        """Run the call in this thread like `Task.apply`."""
        call = self.clone(args, kwargs, **options)
        return self.type.apply(call.args, call.kwargs, **call.options)

    def compile(self, messages: list[Message], parent: Any, is_awaited: bool) -> tuple[workflow.Part[Any], Any]:
        """Return the part of a workflow and its result, and add each of its calls to `messages`.

        Args:
            parent: The result of the previous step, if there is one.
            is_awaited: Whether this is a member of a group for which a later step waits.
        """
        message = Message(self.app, self.task, self.args, self.kwargs, self.options | {"immutable": self.immutable})
        message.result.parent = parent
        messages.append(message)
        # The delay of a later step starts when the previous one has ended.
        countdown = self.options.get("countdown") if parent else None
        delay = countdown or message.start
        # Unlike False, None leaves the attribute `chord` out of the job.
        return message.publish(chord=is_awaited or None, delay=delay), message.result

    type = property(lambda self: self.app.find_task(self.task) or self.app.registry[self.task])


class _Composite(Signature):
    """Signatures that are sent together. Arguments and options are handed on to them when they are sent."""

    def __init__(self, *tasks: Any, app: Any = None, **options: Any):
        if len(tasks) == 1 and isinstance(tasks[0], Iterable) and not isinstance(tasks[0], Mapping):
            tasks = tuple(tasks[0])
        kind = "group" if isinstance(self, group) else "chain"
        super().__init__(f"celery.{kind}", options=options, app=app, subtask_type=kind)
        self["tasks"] = []
        for task in tasks:
            part = signature(task, app=app)
            # A chain in a chain, or a group in a group, is merged into it, unless it has arguments or options of its
            # own.
            can_flatten = part["subtask_type"] == kind and not (part.options or part.args or part.kwargs)
            self["tasks"] += part["tasks"] if can_flatten else [part]
        self._app = app or next((part.app for part in self.tasks), None)

    tasks = _item("tasks")

    def __repr__(self) -> str:
        return f"{self['subtask_type']}({', '.join(map(repr, self.tasks))})"

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self.apply_async(args, kwargs)

    def apply_async(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        if self.app.conf.task_always_eager:
            return self.apply(args, kwargs, **options)
        messages: list[Message] = []
        call = self.clone(args, kwargs, **options)
        part, result = call.compile(messages, None, is_awaited=False)
        if messages:
            enqueue_reusing_ids(self.app, messages, lambda: self._enqueue(part, result))
        for message in messages:
            message.announce()
        return result

    def _enqueue(self, part: Any, result: Any) -> None:
        part.enqueue()


def _with_links(part: Signature, owner: Signature, *names: str) -> Signature:
    """Return a copy of `part` that also has the callbacks of `owner` under these option names."""
    links = {name: as_list(part.options.get(name)) + as_list(owner.options.get(name)) for name in names}
    return part.clone(**links)


class chain(_Composite):
    """Signatures that run in order. Each receives the previous result, and the last one's result is the chain's."""

    def _steps(self) -> list[Signature]:
        """Return copies of the chain's tasks, without empty groups, that carry its arguments, options and callbacks."""
        # If all steps are empty groups, the last one is kept, so that the chain has a result.
        without_empty_groups = [step for step in self.tasks if step.get("tasks") != []]
        steps: list[Signature] = without_empty_groups or self.tasks[-1:]
        if not steps:
            return [group()]
        first_step_options = {
            name: value for name, value in self.options.items() if name not in ("link", "link_error", "task_id")
        }
        # A chord keeps even an empty header, so that its body receives an empty list of results. The body shares the
        # header's options, except for the delay.
        if isinstance(self, chord):
            body_options = {
                name: value for name, value in first_step_options.items() if name not in ("countdown", "eta")
            }
            steps = [self.tasks[0], self.tasks[1].clone(**body_options)]
        steps[0] = steps[0].clone(self.args, self.kwargs, **first_step_options)
        steps[-1] = _with_links(steps[-1], self, "link").clone(task_id=self.id)
        for index, step in enumerate(steps):
            # The failure of a group is reported through the step that waits for it.
            if not isinstance(step, group) or step is steps[-1]:
                steps[index] = _with_links(step, self, "link_error")
        return steps

    def apply(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        result = None
        for step in self.clone(args, kwargs, **options)._steps():
            parent = result
            previous_values = () if parent is None else (parent.get(),)
            result = step.apply(previous_values)
            result.parent = parent
        return result

    def compile(self, messages: list[Message], parent: Any, is_awaited: bool) -> tuple[workflow.Part[Any], Any]:
        """Compile the steps in order, as `Signature.compile` describes. The chain's result is that of the last step."""
        parts: list[workflow.Part[Any]] = []
        steps = self._steps()
        for index, step in enumerate(steps):
            # A group that another step follows is the header of a chord: that step waits for it.
            is_header = isinstance(step, group) and step is not steps[-1]
            previous_step = steps[index - 1] if index else None
            first_message = len(messages)
            part, parent = step.compile(messages, parent, is_awaited or is_header)
            if type(previous_step) is Signature:
                # The previous task gets this step's ids, because it may end the chain by clearing `request.chain`.
                previous_message = messages[first_message - 1]
                previous_message.request["chain"] = [message.id for message in messages[first_message:]]
            if isinstance(previous_step, group) and step.options.get("link_error"):
                # If the group fails, this step never runs, so a separate job must call its error callbacks.
                request = {"id": parent.id, "task": step.task, "errbacks": as_list(step.options["link_error"])}
                report = self.app.sdk_task(CHORD_ERROR).options(queue=messages[-1].queue)
                parts[-1] = parts[-1].on_error(report.job(serialization.encode(request, "an error callback")))
            parts.append(part)
        return workflow.chain(parts), parent


class group(_Composite):
    """Signatures that run in parallel. In a chain, the next step receives the list of their results."""

    def __or__(self, other: Any) -> Any:
        return chord(self, other)

    def skew(self, start: float = 1.0, stop: float | None = None, step: float = 1.0) -> Self:
        """Delay the members by `start`, `start + step` and so on, up to `stop` seconds."""
        for index, member in enumerate(self.tasks):
            countdown = start + index * step
            if stop is not None:
                countdown = min(countdown, stop)
            member.set(countdown=countdown)
        return self

    def _members(self, group_id: str) -> Iterator[Signature]:
        options = {name: value for name, value in self.options.items() if name not in ("link", "link_error", "task_id")}
        for member in self.tasks:
            member = member.clone(self.args, self.kwargs, **{**options, "group_id": group_id})
            yield _with_links(member, self, "link", "link_error")

    def apply(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        id = self.id or new_jid()
        return GroupResult(id, [member.apply() for member in self.clone(args, kwargs, **options)._members(id)])

    def compile(self, messages: list[Message], parent: Any, is_awaited: bool) -> tuple[workflow.Part[Any], Any]:
        id = self.id or new_jid()
        compiled = [member.compile(messages, parent, is_awaited) for member in self._members(id)]
        return workflow.group(part for part, _ in compiled), GroupResult(id, [result for _, result in compiled], parent)

    def _enqueue(self, part: Any, result: Any) -> None:
        try:
            part.options(id=result.id).enqueue()
        except TooLargeError:  # The members are independent, so only `GroupResult.restore` needs the workflow.
            self.app.sdk.enqueue_many(part._parts)


class chord(chain):
    """A group, and a body that receives the list of its results. Call it with the body to send it."""

    def __init__(self, header: Any, body: Any = None, app: Any = None, **options: Any):
        super().__init__(app=app, **options)
        if not isinstance(header, group):
            header = group(header, app=app)
        self.tasks = [header]
        if body is not None:
            self.tasks.append(signature(body, app=app))
        self._app = app or self.tasks[-1].app

    def __call__(self, body: Any = None, /, **options: Any) -> Any:
        complete = self if body is None else chord(self.tasks[0], body, **self.options)
        return complete.apply_async(**options)


def signature(task: Any, *args: Any, app: Any = None, **kwargs: Any) -> Signature:
    """Return the signature for a task or its name, or a copy of a signature, which may have become a plain dict."""
    if isinstance(task, Signature):
        return task.clone()
    if not isinstance(task, Mapping):
        return Signature(task, *args, app=app, **kwargs)  # type: ignore[misc]
    # The mapping is a signature that has been serialized. Only a chain or a group has a subtask type.
    kind = task.get("subtask_type")
    if not kind:
        return Signature(**task, app=app)
    composite_class = group if kind == "group" else chain
    composite = composite_class(task["tasks"], app=app)
    return composite.clone(task["args"], task["kwargs"], **task["options"])


subtask = signature
