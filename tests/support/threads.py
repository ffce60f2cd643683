"""Runs a function in a native thread."""

import threading
from collections.abc import Callable


def in_thread(function: Callable[[], object]) -> object:
    """Call `function` in a new thread that has no gevent hub. Return its result, or raise its exception."""
    outcome: list[object] = []

    def run() -> None:
        try:
            outcome.append(function())
        except BaseException as error:
            outcome.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join(60)
    assert outcome, "the thread did not finish within 60 s"
    if isinstance(outcome[0], BaseException):
        raise outcome[0]
    return outcome[0]
