"""A flag for the waits that happen once per request."""

from gevent.hub import Waiter


class Latch:
    """Works like `gevent.event.Event`, whose wait with a timeout costs several times as much. It is for one thread."""

    __slots__ = ("_waiters", "is_set")

    def __init__(self) -> None:
        self.is_set = False
        self._waiters: tuple[Waiter[bool], ...] = ()

    def set(self) -> None:
        """Set the flag. The waiting greenlets continue once the caller has yielded."""
        self.is_set = True
        for waiter in self._waiters:
            waiter.hub.loop.run_callback(waiter.switch, True)
        self._waiters = ()

    def clear(self) -> None:
        self.is_set = False

    def wait(self, seconds: float) -> bool:
        """Wait for at most `seconds`, and return whether the flag is set."""
        if self.is_set:
            return True
        waiter: Waiter[bool] = Waiter()
        self._waiters += (waiter,)
        # The low priority lets a reply win that arrives in the same iteration of the event loop.
        timer = waiter.hub.loop.timer(seconds, priority=-1)
        timer.start(waiter.switch, False, update=True)
        try:
            return waiter.get() or self.is_set
        finally:
            timer.close()
            if self._waiters:
                self._waiters = tuple(other for other in self._waiters if other is not waiter)
