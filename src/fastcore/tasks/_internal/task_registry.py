"""Task names, and the lookup of a task by a job's type."""

from collections.abc import Callable
from typing import Any

from fastcore.tasks._internal.converters import module_name
from fastcore.tasks.task import Task


def default_name(function: Callable[..., Any]) -> str:
    """Return `module.function`, the name of a task that was not given one."""
    module = module_name(function)  # A function that was created by `exec` may have no module.
    return f"{module}.{function.__name__}" if module else function.__name__


class TaskRegistry(dict[str, Task[..., Any]]):
    """An App's tasks by name.

    Indexing also finds a task that has its default name by the function's name alone, unless several tasks share that.
    Earlier releases enqueued jobs under those short names.
    """

    def __init__(self) -> None:
        self._by_function_name: dict[str, set[str]] = {}

    def add(self, task: Task[..., Any]) -> None:
        """Register a task, replacing an earlier version of its function. Raises ValueError if another has its name."""
        existing = self.get(task.name)
        if existing is not None and _function_key(existing.function) != _function_key(task.function):
            raise ValueError(f"duplicate task name {task.name!r}; pass name= to one of the tasks")
        self[task.name] = task
        if hasattr(task.function, "__name__") and task.name == default_name(task.function):
            self._by_function_name.setdefault(task.function.__name__, set()).add(task.name)

    def __missing__(self, name: str) -> Task[..., Any]:
        candidates = self._by_function_name.get(name, ())
        if len(candidates) != 1:
            raise KeyError(name)
        return self[next(iter(candidates))]


def _function_key(function: Callable[..., Any]) -> tuple[str, str]:
    """Return a key that identifies the function across module reloads."""
    return module_name(function), function.__qualname__
