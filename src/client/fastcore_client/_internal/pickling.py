"""Pickle and copy support for exceptions."""

from typing import Any


def _restore_exception(cls: type[BaseException], args: tuple[Any, ...]) -> BaseException:
    return cls.__new__(cls, *args)


def reduce_exception(error: BaseException) -> tuple[Any, ...]:
    """Implement `__reduce__` for an exception whose constructor does not accept its own `args`.

    By default, unpickling calls `cls(*args)`. This restores `args` and the attributes without calling `__init__`.
    """
    return _restore_exception, (type(error), error.args), vars(error)
