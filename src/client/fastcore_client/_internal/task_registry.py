"""Task names, and the registration of tasks under them."""

from collections.abc import Callable
from typing import Any

from fastcore_client._internal.converters import module_name
from fastcore_client.task import Task


def default_name(function: Callable[..., Any]) -> str:
    """Return `module.function`, the name of a task that was not given one."""
    module = module_name(function)  # A function that was created by `exec` may have no module.
    return f"{module}.{function.__name__}" if module else function.__name__


class TaskRegistry(dict[str, Task[..., Any]]):
    """An App's tasks by name."""

    def add(self, task: Task[..., Any]) -> None:
        """Register a task, replacing an earlier version of its function. Raises ValueError if another has its name."""
        existing = self.get(task.name)
        if existing is not None and _function_key(existing.function) != _function_key(task.function):
            raise ValueError(f"duplicate task name {task.name!r}; pass name= to one of the tasks")
        self[task.name] = task


def _function_key(function: Callable[..., Any]) -> tuple[str, str]:
    """Return a key that identifies the function across module reloads."""
    return module_name(function), function.__qualname__
