"""Admits large requests one at a time, so that they neither multiply the broker's memory nor keep it busy."""

import contextlib
from collections.abc import Callable, Hashable, Iterator
from typing import Any

import gevent
import gevent.event

UPLOAD_SECONDS = 1.0


class Turns:
    """Gives turns to the senders of large requests, in order. A request that waits stays in its sender's memory.

    A turn lasts until its request has been answered. If the request has not arrived within UPLOAD_SECONDS, it continues
    without its turn, because a slow or frozen sender must not hold up the others.
    """

    def __init__(self) -> None:
        self._holder: Hashable | None = None
        self._upload_timer: Any = None
        self._waiting: dict[Hashable, Callable[[], object]] = {}

    def request(self, sender: Hashable, on_turn: Callable[[], object]) -> None:
        """Call `on_turn` when `sender` may send its request, which can be at once. It must not block."""
        self._waiting[sender] = on_turn
        self._grant()

    def mark_received(self, sender: Hashable) -> None:
        """Keep the sender's turn until `release`, because its request is now in memory."""
        if sender is self._holder:
            self._upload_timer.stop()

    def release(self, sender: Hashable) -> None:
        """End the sender's turn, or its wait for one."""
        self._waiting.pop(sender, None)
        if sender is self._holder:
            self._holder = None
            self._upload_timer.close()
            self._grant()

    @contextlib.contextmanager
    def wait(self, sender: Hashable) -> Iterator[None]:
        """Block this greenlet until it is the sender's turn, and release that at the end of the `with` block."""
        granted = gevent.event.Event()
        self.request(sender, granted.set)
        try:
            granted.wait()
            yield
        finally:
            self.release(sender)

    def _grant(self) -> None:
        if self._holder is not None or not self._waiting:
            return
        self._holder = next(iter(self._waiting))
        self._upload_timer = gevent.get_hub().loop.timer(UPLOAD_SECONDS)
        # `update` refreshes the loop's cached time, which is stale after a large request.
        self._upload_timer.start(self.release, self._holder, update=True)
        on_turn = self._waiting.pop(self._holder)
        on_turn()
