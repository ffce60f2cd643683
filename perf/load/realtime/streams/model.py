"""A simulated language model, which the jobs of both sides call. It costs one timer for many tokens."""

import asyncio
import time
from collections.abc import AsyncIterator

TOKENS_PER_SECOND = 50
PHASES = 10  # The jobs are spread over this many moments between two tokens.
LAST_MARK = "!"
LINGER_SECONDS = 1.0  # A job ends this long after its last token, so that its end is not part of the steady state.

_ticks: dict[float, asyncio.Future[None]] = {}


def due_at(job_number: int, start: float, token_number: int) -> float:
    """Return the monotonic time at which the model has a token ready."""
    return start + (token_number + job_number % PHASES / PHASES) / TOKENS_PER_SECOND


async def generate(job_number: int, start: float, seconds: float) -> AsyncIterator[str]:
    """Yield tokens with their number and the current time. The last one ends with LAST_MARK.

    A job that is late gets its tokens without waiting. If it is still late after `seconds`, it gets no more.
    """
    last_number = round(seconds * TOKENS_PER_SECOND) - 1
    for number in range(last_number + 1):
        due = due_at(job_number, start, number)
        if due > time.monotonic():
            await _tick_at(due)
        now = time.monotonic()
        if number == last_number or now > start + seconds:
            yield f"{number} {int(now * 1e6)}{LAST_MARK}"
            break
        yield f"{number} {int(now * 1e6)}"
    await asyncio.sleep(LINGER_SECONDS)


def _tick_at(due: float) -> asyncio.Future[None]:
    tick = _ticks.get(due)
    if tick is None:
        loop = asyncio.get_running_loop()
        tick = loop.create_future()
        _ticks[due] = tick
        loop.call_later(due - time.monotonic(), _fire, due)
    return tick


def _fire(due: float) -> None:
    tick = _ticks.pop(due)
    if not tick.cancelled():
        tick.set_result(None)
