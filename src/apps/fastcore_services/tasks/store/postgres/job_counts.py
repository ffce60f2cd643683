"""How many jobs there are. Nothing counts them as they come and go: that would cost each of them, and all counters
would be contended. Whoever wants to know has them counted, and gets the last answer as long as counting would take too
large a share."""

from collections.abc import Callable

from msgspec import Struct

from fastcore_services.tasks.store.postgres.pool import Connections

QUICK = 0.2  # seconds: a count that takes no longer is made whenever somebody asks
SHARE = 0.02  # of the time may go into slower ones


class Number(Struct):
    """Of the jobs of a lane in one state."""

    due: int
    later: int
    oldest: int | None


class Census:
    def __init__(self, db: Connections, clock: Callable[[], float]):
        self._db, self._clock = db, clock
        self._numbers: dict[tuple[str, int], Number] = {}
        self._took = self._next = 0.0
        self.total = 0
        """Waiting or leased, as far as is known: counted at some time, and kept up with what this broker has done
        since."""

    def take(self, now: int) -> dict[tuple[str, int], Number]:
        """By state and lane, as `fastcore.census` has them."""
        if self._took > QUICK:
            self.keep_up(now)
        else:
            self._count(now)
        return self._numbers

    def keep_up(self, now: int) -> None:
        """With what others do."""
        if self._clock() >= self._next:
            self._count(now)

    def _count(self, now: int) -> None:
        started = self._clock()
        rows = self._db.run("SELECT * FROM fastcore.census(%s)", (now,))
        self._numbers = {(state, lane): Number(due, later, oldest) for state, lane, due, later, oldest in rows}
        self.total = sum(number.due + number.later for (state, _), number in self._numbers.items() if state in "wpl")
        self._took = self._clock() - started
        self._next = started + self._took / SHARE

    def has_room(self, jobs: int, most: int, now: int) -> bool:
        """Whether so many more may come."""
        if self.total + jobs > most:
            self.take(now)
        return self.total + jobs <= most
