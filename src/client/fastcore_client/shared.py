"""Shared tasks: tasks that are declared without an App, for reusable packages."""

import functools
import itertools
import weakref
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, Unpack, cast, overload

from fastcore_client._internal.task_registry import default_name
from fastcore_client.options import OptionArgs
from fastcore_client.task import ExceptionTypes, Task

if TYPE_CHECKING:
    from fastcore_client.app import App, _Decorator

P = ParamSpec("P")
R = TypeVar("R")

_declarations: list[tuple[Callable[..., Any], dict[str, Any]]] = []
_apps: "weakref.WeakValueDictionary[tuple[bool, int], App]" = weakref.WeakValueDictionary()
"""All Apps, by precedence."""
_sequence = itertools.count()


class SharedTask(Task[P, R]):
    """Stands for the task of the same name in the current App."""

    def __init__(self, function: Callable[P, Any], name: str):
        functools.update_wrapper(self, function)
        self.function = function
        self.name = name

    def __getattr__(self, attribute: str) -> Any:
        if attribute.startswith("__") or not _apps:
            raise AttributeError(
                f"{self!r} has no attribute {attribute!r}; a shared task requires a fastcore_client.App, or "
                "'fastcore_client.django' in INSTALLED_APPS"
            )
        return getattr(self.app.tasks[self.name], attribute)

    @property
    def app(self) -> "App":  # type: ignore[override]
        return _apps[max(_apps)] if _apps else self.__getattr__("app")

    def options(self, **options: Unpack[OptionArgs]) -> Task[P, R]:
        return cast(Task[P, R], self.app.tasks[self.name]).options(**options)


@overload
def shared_task(function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
@overload
def shared_task(function: Callable[P, R], /) -> Task[P, R]: ...
@overload
def shared_task(
    *,
    name: str | None = None,
    cron: str | None = None,
    every: int | None = None,
    tz: str = "UTC",
    retry_for: ExceptionTypes = BaseException,
    **options: Unpack[OptionArgs],
) -> "_Decorator": ...
def shared_task(function: Callable[..., Any] | None = None, /, **arguments: Any) -> Any:
    """Register a function as a task of every App, present or future. It takes the arguments of `App.task`.

    The task is enqueued through the App of `fastcore_client.django` if the program has imported that package, and
    otherwise through the App that was created last.

    Raises:
        ValueError: An option is invalid, or another task has the same name. If no App exists yet, creating one raises
            the error.
    """

    def register(function: Callable[..., Any]) -> Task[..., Any]:
        for app in list(_apps.values()):
            app.task(**arguments)(function)
        _declarations.append((function, arguments))
        return SharedTask(function, arguments.get("name") or default_name(function))

    return register if function is None else register(function)


def add_shared_tasks(app: "App", is_preferred: bool) -> None:
    """Register all shared tasks with a new App. A preferred App enqueues them even if others are created later."""
    for function, arguments in _declarations:
        app.task(**arguments)(function)
    _apps[is_preferred, next(_sequence)] = app
