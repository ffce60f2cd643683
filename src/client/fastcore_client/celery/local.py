"""The current application and task, and the proxies that stand for objects which do not exist yet at import."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from fastcore_client.celery.app.base import Celery
    from fastcore_client.celery.app.task import Context, Task


class Proxy:
    """Forwards every use to the object that `find` returns at that moment, including those of `mock.patch`."""

    __slots__ = ("__weakref__", "_get_current_object")

    def __init__(self, find: Callable[[], Any]):
        object.__setattr__(self, "_get_current_object", find)

    def __getattribute__(self, name: str) -> Any:
        find = object.__getattribute__(self, "_get_current_object")
        return find if name == "_get_current_object" else getattr(find(), name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._get_current_object(), name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._get_current_object(), name)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._get_current_object()(*args, **kwargs)

    def __bool__(self) -> bool:
        return bool(self._get_current_object())

    def __eq__(self, other: object) -> bool:
        return bool(self._get_current_object() == other)

    def __hash__(self) -> int:
        return hash(self._get_current_object())

    def __repr__(self) -> str:
        return repr(self._get_current_object())


current_apps: "list[Celery]" = []
"""Holds the application that was made current last, if any."""
calls: "ContextVar[tuple[tuple[Task, Context], ...]]" = ContextVar("fastcore_client.celery.calls", default=())
"""The tasks that are running in this thread or greenlet, with their requests. The innermost is last."""


def get_current_app() -> "Celery":
    """Return the application that was created last. If there is none, create one with the default settings."""
    from fastcore_client.celery.app.base import Celery

    return current_apps[0] if current_apps else Celery("default")


current_app: Any = Proxy(get_current_app)
current_task: Any = Proxy(lambda: calls.get()[-1][0] if calls.get() else None)
"""The running task. It is false outside a task."""
