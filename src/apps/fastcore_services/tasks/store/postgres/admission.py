"""Which of the jobs that were claimed may start: not those that have expired, and of those with limits only as many as
there is room for, over all brokers. Two that start jobs of one limit at the same time cannot both count the same room:
the second has to count anew."""

from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.store.postgres.committer import Turns
from fastcore_services.tasks.store.postgres.limits import Account, Limits
from fastcore_services.tasks.store.postgres.pool import Missed
from fastcore_services.tasks.store.postgres.rows import PARKED, TAKEN, WAITING, Found, limit_name
from fastcore_services.tasks.store.postgres.transaction import Turn


class Starts:
    """`starts(rows, now)`: the jids of those that may be handed out. The others are gone, or wait for room."""

    def __init__(self, limits: Limits, turns: Turns):
        self._limits, self._turns = limits, turns

    def __call__(self, rows: list[Found], now: int) -> set[str]:
        special = [
            row
            for row in rows
            if row.state == TAKEN or _is_over(row.job, now) or (row.job.unique and _is_unique_until_start(row.job))
        ]
        started = {row.job.jid for row in rows}
        if special:
            started -= {row.job.jid for row in special}
            started |= self._start(special, now)
        return started

    def _start(self, rows: list[Found], now: int) -> set[str]:
        while True:
            accounts = self._limits.accounts_of(row.job for row in rows if row.state == TAKEN)
            turn, started, full = self._turns.new(now), set[str](), set[str]()
            for row in rows:
                if _is_over(row.job, now):
                    turn.drop(row, "cancelled")
                elif row.state != TAKEN or _has_room(row, accounts, turn, full):
                    started.add(row.job.jid)
                    if _is_unique_until_start(row.job):
                        turn.free(row.job)
            for account in accounts.values():
                if account.started:
                    turn.count_start(account)
            try:
                self._turns.commit(turn)
            except Missed as missed:  # another broker has started one of the same limit, or somebody took a job away
                rows = [row for row in rows if row.job.jid not in missed.names]
                continue
            for name in full:
                self._limits.put_aside(name, now)
            self._turns.reopen(full.union(name for name, account in accounts.items() if account.has_parked), now)
            return started


def _is_over(job: Job, now: int) -> bool:
    return job.expires is not None and job.expires <= now


def _is_unique_until_start(job: Job) -> bool:
    return bool(job.unique) and job.options.unique_until == "start"


def _has_room(row: Found, accounts: dict[str, Account], turn: Turn, full: set[str]) -> bool:
    """Whether it may start, which is then counted. full: keys that let none in."""
    its = [accounts[name] for name in (limit_name(row.job), f"queue:{row.job.queue}") if name in accounts]
    for account in its:
        if account.room(turn.now) < 1:
            is_own = account.name.startswith("key:")
            if is_own:
                full.add(account.name)
            turn.put_back(row, PARKED if is_own else WAITING)
            return False
    for account in its:
        account.start(row.token, turn.now)
    turn.start(row)
    return True
