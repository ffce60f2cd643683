"""A module that only the worker imports, while it runs a task."""


class OutOfStockError(Exception):
    pass
