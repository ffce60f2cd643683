"""Tasks that run both on a real worker and on the in-process brokers, to compare them."""

import asyncio
import threading
import time
from datetime import date
from decimal import Decimal
from typing import Any

from fastcore_client import App, Discard, Retry, Snooze, SoftTimeLimitError, current

app = App()
QUEUES = ["default", "other"]
_snoozed: set[str] = set()


@app.task(track=True)
def echo(value: Any) -> Any:
    return value


@app.task(track=True)
def types(day: date, amounts: tuple[Decimal, ...]) -> list[str]:
    return [type(value).__name__ for value in (day, amounts, *amounts)]


@app.task(track=True)
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(track=True)
def text(length: int) -> str:
    return "x" * length


@app.task(track=True)
def unserializable() -> Any:
    return object()


@app.task(track=True, retry=2, backoff=0.01)
def flaky(failures: int) -> int:
    if current().attempt <= failures:
        raise KeyError(current().attempt)
    return current().attempt


@app.task(track=True, retry=1)
def give_up(how: str) -> None:
    raise {"discard": Discard("no"), "retry": Retry("again", in_=0.01), "exit": SystemExit(3)}[how]


@app.task(track=True, retry=0)
def snooze_once() -> int:
    if current().id not in _snoozed:
        _snoozed.add(current().id)
        raise Snooze(0.01)
    return current().attempt


@app.task(track=True)
def spawn() -> tuple[str, str]:
    child = echo.enqueue("child")
    return child.id, child.state


@app.task(track=True)
def cancel_itself() -> str:
    outcome = cancel_itself.handle(current().id).cancel()
    while not current().cancelled:
        time.sleep(0.01)
    return outcome


@app.task(track=True)
async def double(number: int) -> int:
    await asyncio.sleep(0)
    return 2 * number


@app.task(track=True, timeout=0.1, retry=0)
def hang(cleans_up: bool) -> str:
    try:
        while True:
            threading.Event().wait(0.01)
    except SoftTimeLimitError:
        if cleans_up:
            return "cleaned up"
        raise


@app.task(track=True, timeout=0.1, retry=0)
async def hang_async() -> None:
    await asyncio.Event().wait()
