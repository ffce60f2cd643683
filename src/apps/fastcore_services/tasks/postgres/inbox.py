"""Jobs that applications pushed in transactions of their own (`SELECT fastcore.push(...)`) are taken in by the
leader."""

import contextlib

import msgspec
from msgspec import Raw

from fastcore_services.tasks.core.job import BadJob, Failure, Job, read_job
from fastcore_services.tasks.duplicates import DUPLICATE, dead_letter_under_new_id
from fastcore_services.tasks.postgres.changes import ID_TAKEN
from fastcore_services.tasks.postgres.connections import Connections, Missed, Row
from fastcore_services.tasks.postgres.ids import Ids
from fastcore_services.tasks.postgres.membership import Membership
from fastcore_services.tasks.postgres.turn import Turn
from fastcore_services.tasks.postgres.turns import Turns
from fastcore_services.tasks.store import Refused

AT_ONCE = 200  # jobs: each may have a megabyte
BYTES_MAX = 16 << 20
"""The size limit of a job, and roughly that of a batch."""
_COLUMNS = (
    "xid::text, id, jid,"
    " CASE WHEN sum(octet_length(job)) OVER (ORDER BY id) - octet_length(job) >= 16 << 20 THEN NULL"
    " WHEN octet_length(job) > 16 << 20 THEN left(job, 1000) ELSE job END, octet_length(job)"
)
"""The text is NULL for the rows that must wait for the next batch, and truncated if it exceeds BYTES_MAX."""

_members = msgspec.json.Decoder(dict[str, Raw]).decode
_encode = msgspec.json.encode


class Inbox:
    def __init__(self, db: Connections, turns: Turns, membership: Membership):
        self._db, self._turns, self._membership = db, turns, membership

    def take_in(self, now: int) -> bool:
        """Move a batch of jobs out of the inbox, as the leader. Return whether there were any."""
        rows = self._db.run(
            "SELECT " + _COLUMNS + ", snapshot FROM fastcore.come_in(%s) c,"  # noqa: S608
            " LATERAL (SELECT jid FROM fastcore.inbox i WHERE i.xid = c.xid::xid8 AND i.id = c.id LIMIT 1) j"
            " ORDER BY id",
            (AT_ONCE,),
        )
        if not rows:
            return False
        turn = self._turns.new(now)
        turn.change.terms.append(self._membership.condition())
        *_, last_text, _, snapshot = rows[-1]
        if snapshot is not None and last_text is not None:
            turn.change.seen.append(snapshot)
        return self._move(rows, turn, now)

    def take_in_now(self, jids: list[str], now: int) -> None:
        """Move these jobs out of the inbox without waiting for the leader, so that they can be changed."""
        query = "SELECT " + _COLUMNS + " FROM fastcore.inbox WHERE jid = ANY (%s) ORDER BY id"  # noqa: S608
        while rows := self._db.run(query, ([jid for jid in jids if "\0" not in jid],)):
            self._move(rows, self._turns.new(now), now)

    def _move(self, rows: list[Row], turn: Turn, now: int) -> bool:
        jobs: dict[str, Job] = {}
        for xid, id, jid, text, size, *_ in rows:
            if text is None:
                break
            try:
                if size > BYTES_MAX:
                    raise BadJob(f"a job must not have more than {BYTES_MAX} bytes")
                job = read_job(text.encode(), now)
            except BadJob as problem:  # Its transaction has committed, so there is nobody to refuse.
                job = _unreadable(id, jid, text, str(problem), now)
            jobs[job.jid] = job
            try:
                turn.admit(job)
            except Refused as problem:
                turn.admit(_unreadable(id, jid, text, str(problem), now))
            turn.change.taken_in.append({"xid": xid, "id": id})
        try:
            outcome = self._turns.commit(turn)
        except Missed:  # Another broker leads, or has moved one of these jobs.
            return False
        refused = {jid: why for jid, why in outcome.refused.items() if jid in jobs and why.code != "NOTUNIQUE"}
        holders = self._turns.ids.holders([jobs[jid] for jid in refused], now)
        turn = self._turns.new(now)
        for jid, why in refused.items():
            if why.code != ID_TAKEN:
                turn.admit(_dead(jobs[jid], str(why), now))
            elif (reply := Ids.judge(jobs[jid], holders.get(jid))) is not None and reply.code != DUPLICATE:
                dead_letter_under_new_id(jobs[jid], str(reply), now)
                turn.admit(jobs[jid])
        if turn.change.pushes:
            self._turns.commit(turn)
        return True


def _unreadable(id: int, jid: str | None, text: str, problem: str, now: int) -> Job:
    """Return a dead job that has as much of the original as can be read, so that its producer can find it by id."""
    with contextlib.suppress(BadJob, KeyError, msgspec.DecodeError, RecursionError):
        members = _members(text)
        job = read_job(_encode({name: members[name] for name in ("jid", "jobtype", "args")}), now)
        return _dead(job, problem, now)
    wrapped = {"jobtype": "unreadable", "args": [text]}
    if jid is not None:
        with contextlib.suppress(BadJob):
            return _dead(read_job(_encode({"jid": jid, **wrapped}), now), problem, now)
    return _dead(read_job(_encode({"jid": f"inbox-{id}", **wrapped}), now), problem, now)


def _dead(job: Job, problem: str, now: int) -> Job:
    job.failure, job.died = Failure.cut(now, "BadJob", problem), now
    return job
