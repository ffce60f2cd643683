"""Jobs that applications pushed in transactions of their own (`SELECT fastcore.push(...)`) are taken in by the
leader."""

import msgspec
from msgspec import Raw

from fastcore_services.tasks.core.job import BadJob, Failure, Job, read_job
from fastcore_services.tasks.duplicates import DUPLICATE, dead_letter_under_new_id
from fastcore_services.tasks.postgres.changes import ID_TAKEN
from fastcore_services.tasks.postgres.connections import Connections, Missed
from fastcore_services.tasks.postgres.ids import Ids
from fastcore_services.tasks.postgres.membership import Membership
from fastcore_services.tasks.postgres.turns import Turns
from fastcore_services.tasks.store import Refused

AT_ONCE = 200  # jobs: each may have a megabyte

_members = msgspec.json.Decoder(dict[str, Raw]).decode
_encode = msgspec.json.encode


class Inbox:
    def __init__(self, db: Connections, turns: Turns, membership: Membership):
        self._db, self._turns, self._membership = db, turns, membership

    def take_in(self, now: int) -> bool:
        """False: there was nothing."""
        rows = self._db.run("SELECT xid, id, job, snapshot FROM fastcore.come_in(%s)", (AT_ONCE,))
        if not rows:
            return False
        turn = self._turns.new(now)
        jobs: dict[str, Job] = {}
        for xid, id, text, _ in rows:
            try:
                job = read_job(text.encode(), now)
            except BadJob as problem:  # its transaction is over, and nobody left to be told
                job = _unreadable(id, text, str(problem), now)
            jobs[job.jid] = job
            try:
                turn.admit(job)
            except Refused as problem:
                turn.admit(_unreadable(id, text, str(problem), now))
            turn.change.taken_in.append({"xid": xid, "id": id})
        turn.change.terms.append(self._membership.condition())
        if rows[0][3] is not None:
            turn.change.seen.append(rows[0][3])
        try:
            outcome = self._turns.commit(turn)
        except Missed:  # another leads now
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


def _unreadable(id: int, text: str, problem: str, now: int) -> Job:
    """Dead from the start, where operators find it."""
    try:
        members = _members(text)
        job = read_job(_encode({name: members[name] for name in ("jid", "jobtype", "args")}), now)
    except (BadJob, KeyError, msgspec.DecodeError):
        job = read_job(_encode({"jid": f"inbox-{id}", "jobtype": "unreadable", "args": [text]}), now)
    return _dead(job, problem, now)


def _dead(job: Job, problem: str, now: int) -> Job:
    job.failure, job.died = Failure.cut(now, "BadJob", problem), now
    return job
