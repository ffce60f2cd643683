"""Limits: how much of each is used by all brokers, and who may start when there is room again.

Jobs with a limit wait in their lanes like all others until one is claimed that may not start. Then it and those that
come after it are put aside (`PARKED`), and only as many get back into line as there is room for: so a claim does not
find the same ten thousand jobs of a busy key each time, and jobs without a limit pay nothing for those that have one.
"""

from collections.abc import Iterable

import msgspec
from msgspec import Struct

from fastcore_services.tasks.core import limits
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.limits import Limit, Starts, Usage
from fastcore_services.tasks.store.postgres.batching import Combiner
from fastcore_services.tasks.store.postgres.lanes import Lanes, limit_of
from fastcore_services.tasks.store.postgres.pool import Connections
from fastcore_services.tasks.store.postgres.rows import limit_name

_starts_of = msgspec.json.Decoder(Starts).decode
LET_IN_MAX = 1000  # at a time; those bring the next


class Account(Struct):
    """What is used of one limit. `version` is that of its row, which whoever starts a job within it counts up."""

    name: str
    limit: Limit
    usage: Usage
    version: int
    since: int | None
    """The least token of those that run."""
    has_parked: bool
    started: int = 0

    def room(self, now: int) -> int:
        return limits.room(self.limit, self.usage, now)

    def start(self, token: int, now: int) -> None:
        limits.start(self.limit, self.usage, now)
        self.since = token if self.since is None else min(self.since, token)
        self.started += 1

    def opens_at(self, now: int) -> int | None:
        return now if self.room(now) >= 1 else limits.opens_at(self.limit, self.usage, now)


class Limits:
    def __init__(self, db: Connections, lanes: Lanes):
        self._db, self._lanes = db, lanes
        self._reopen = Combiner(self._reopen_all)

    def accounts(self, names: Iterable[str]) -> dict[str, Account]:
        rows = self._db.run("SELECT * FROM fastcore.limits(%s)", (list(names),))
        return {
            name: Account(name, limit_of(rule), Usage(running, _starts_of(starts)), version, since, has_parked)
            for name, rule, starts, version, running, since, has_parked in rows
        }

    def accounts_of(self, jobs: Iterable[Job]) -> dict[str, Account]:
        """Of the limits that these jobs name, and of their queues."""
        own, queues = dict[str, Limit](), set[str]()
        for job in jobs:
            queues.add(f"queue:{job.queue}")
            if (name := limit_name(job)) and (limit := job.options.limit):
                own[name] = limit
        accounts = self.accounts([*own, *queues]) if queues else {}
        forgotten = own.keys() - accounts.keys()
        if not forgotten:
            return accounts
        for name in forgotten:  # nobody had used it for long (`fastcore.forget`)
            self._db.run(
                "INSERT INTO fastcore.limits (name, rule) VALUES (%s, %s) ON CONFLICT DO NOTHING",
                (name, msgspec.json.encode(own[name]).decode()),
            )
        return self.accounts([*own, *queues])

    def queue_room(self, queue: str, now: int) -> int:
        """How many jobs of it may start. When none may, it is not asked again before that changes."""
        news = {lane: lane.news for lane in self._lanes.of_queue(queue)}
        account = self.accounts([f"queue:{queue}"]).get(f"queue:{queue}")
        if account is None:
            return LET_IN_MAX
        room = account.room(now)
        if room < 1:
            opens = account.opens_at(now)
            for lane, known in news.items():
                lane.learn(opens, known)
        return room

    def put_aside(self, name: str, now: int) -> None:
        """One of its jobs may not start, so none may."""
        self._db.run("SELECT fastcore.put_aside(%s, %s)", (name, now))

    def reopen(self, names: Iterable[str], now: int) -> list[tuple[int, int]]:
        """There may be room: whoever waits for it comes into line. Answers in which lanes, and from when on."""
        return self._reopen((frozenset(names), now))

    def _reopen_all(self, asked: list[tuple[frozenset[str], int]]) -> list[list[tuple[int, int]]]:
        now = max(at for _, at in asked)
        names = frozenset(name for some, _ in asked for name in some)
        queues = {name[6:] for name in names if name.startswith("queue:")}
        lanes = [(lane.id, now) for queue in queues for lane in self._lanes.of_queue(queue)]
        for account in self.accounts(name for name in names if name.startswith("key:")).values():
            opens = account.opens_at(now) if account.has_parked else None
            if opens is not None:  # else the end of one that runs lets them in
                room = min(max(1, account.room(opens)), LET_IN_MAX)
                rows = self._db.run("SELECT fastcore.let_in(%s, %s, %s)", (account.name, room, opens))
                lanes += [(id, opens) for (id,) in rows]
        self._lanes.expect(lanes)
        return [lanes] * len(asked)
