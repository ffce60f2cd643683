"""Turns are carried out, and what follows from them: callbacks of groups, room in limits, workers that wait for
jobs."""

from collections.abc import Callable, Iterable

import msgspec

from fastcore_services.tasks.core import chains
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.job import made_job
from fastcore_services.tasks.core.retry import Random
from fastcore_services.tasks.store.interface import Refused, Rules
from fastcore_services.tasks.store.postgres.changes import Changes, Outcome
from fastcore_services.tasks.store.postgres.ids import Ids
from fastcore_services.tasks.store.postgres.job_counts import Census
from fastcore_services.tasks.store.postgres.lanes import Lanes
from fastcore_services.tasks.store.postgres.limits import Limits
from fastcore_services.tasks.store.postgres.pool import Connections, Missed, Row
from fastcore_services.tasks.store.postgres.transaction import Turn

GROUP_COLUMNS = "told, total, ended, done, committed, complete_state, success_state"

_decode_group = msgspec.msgpack.Decoder(Group).decode


def group_of(row: Row) -> Group:
    """Decode GROUP_COLUMNS."""
    group = _decode_group(row[0])
    _, group.total, group.ended, group.done, group.committed, group.complete_state, group.success_state = row
    return group


class Turns:
    def __init__(
        self,
        db: Connections,
        lanes: Lanes,
        limits: Limits,
        census: Census,
        rules: Rules,
        dice: Random,
        ring: Callable[[list[tuple[int, int]], list[str]], None],
    ):
        """ring: called with lanes that have a job, each from a time on, and with tracked jobs that have ended."""
        self._db, self._lanes, self._limits, self._census = db, lanes, limits, census
        self._rules, self._dice, self._ring = rules, dice, ring
        self._changes = Changes(db)
        self.ids = Ids(db)
        self.ended: set[str] = set()
        """`JobStore.ended`"""

    def new(self, now: int) -> Turn:
        return Turn(self._lanes, self._rules, now, self._dice, self._holder, self.ids)

    def _holder(self, key: bytes, now: int) -> str:
        rows = self._db.run("SELECT jid FROM fastcore.unique_keys WHERE key = %s AND until > %s", (key, now))
        return rows[0][0] if rows else ""

    def commit(self, turn: Turn, closed: str = "") -> Outcome:
        """All of it, or nothing. Raises Missed: look again, and decide anew. closed: a group to which no member comes
        any more."""
        over = {closed} if closed else set[str]()
        while True:
            whole = self._with_callbacks(turn, over, closed) if over else turn
            try:
                outcome = self._changes(whole.change)
                break
            except Missed as missed:
                groups = {name.removeprefix("group ") for name in missed.names if name.startswith("group ")}
                callbacks = {push.jid for push in whole.change.pushes[len(turn.change.pushes) :]}
                self.ids.suspected.update(jid for jid in whole.change.steps if f"id {jid}" in missed.names)
                callbacks |= {f"id {jid}" for jid in callbacks}
                if len(groups) + len(callbacks & missed.names) < len(missed.names):
                    raise
                over |= groups  # this may be the end of their last member
        self._settle(whole, outcome)
        return outcome

    def _settle(self, turn: Turn, outcome: Outcome) -> None:
        refused = sum(push.jid in outcome.refused for push in turn.change.pushes) if outcome.refused else 0
        self._census.total += len(turn.change.pushes) - refused - len(turn.change.ends)
        self.ended.update(turn.ended)
        self._lanes.expect(turn.awaited)
        if turn.awaited or turn.ended:
            self._ring(turn.awaited, turn.ended)
        self.reopen(turn.reopened.union(outcome.limits), turn.now)

    def reopen(self, limits: Iterable[str], now: int) -> None:
        """There may be room in these."""
        if limits := frozenset(limits):
            self._ring(self._limits.reopen(limits, now), [])

    # --- groups ---

    def group(self, bid: str) -> Group | None:
        rows = self._db.run("SELECT " + GROUP_COLUMNS + " FROM fastcore.groups WHERE bid = %s", (bid,))  # noqa: S608
        return group_of(rows[0]) if rows else None

    def _with_callbacks(self, turn: Turn, groups: set[str], closed: str) -> Turn:
        """The same, and what these groups push when it is done."""
        whole = turn.copy()
        for bid in groups:
            group = self.group(bid)
            if group is None:
                raise Refused("ERR", f"there is no batch {bid}")
            was = [str(number) for number in (group.total, group.ended, group.done)]
            was += [group.complete_state, group.success_state]
            group.committed = group.committed or bid == closed
            group.total += sum(member["bid"] == bid for member in turn.change.members)
            for count in turn.change.counts:
                if count["bid"] == bid:
                    group.ended += count["ended"]
                    group.done += count["done"]
            for text in group.callbacks():
                whole.follow(made_job(chains.callback(text, self._gathered(group, turn)), turn.now))
            states = {"complete": group.complete_state, "success": group.success_state}
            whole.change.calls.append({"bid": bid, "was": was, **states})
        return whole

    def _gathered(self, group: Group, turn: Turn) -> bytes:
        """The results of its members, in the order in which they came."""
        if not group.gathers:
            return b"null"
        results: dict[int, str] = dict(
            self._db.run("SELECT member, result FROM fastcore.results WHERE bid = %s", (group.bid,))
        )
        results |= {one["member"]: one["result"] for one in turn.change.results if one["bid"] == group.bid}
        return f"[{','.join(results[member] for member in sorted(results))}]".encode()
