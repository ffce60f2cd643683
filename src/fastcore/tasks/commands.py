"""The broker's verbs as methods, over one function that asks: a Client's over the wire, or that of a broker in this
process, as tests have one. src/apps/fastcore_services/tasks/PROTOCOL.md says what each does."""

import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Protocol

import msgspec
from msgspec import Struct

from fastcore.tasks._internal.values import to_json
from fastcore.tasks.errors import Refused
from fastcore.tasks.job import Job
from fastcore.tasks.outcome import Done, Failed, Released
from fastcore.tasks.received_job import Received

from_json = msgspec.json.decode

FRAME_JOBS = 1000  # a PUSHB; the broker's line has an end as well:
FRAME_BYTES = 900_000

WAIT_SECONDS = 2.0  # that TRACK WAIT may take
ASK_AGAIN = 0.02  # where there is less time than that


class Transport(Protocol):
    """What a broker is to this package: App takes any object that has it."""

    def call(self, verb: str, argument: bytes = b"") -> bytes | None:
        """The answer's text. Raises Refused, Unavailable."""


class Track(Struct):
    """What is known of a job."""

    state: str
    percent: int | None = None
    desc: str | None = None
    result: Any = None
    failure: dict[str, Any] | None = None
    waits_for: str | None = None

    @property
    def is_final(self) -> bool:
        return self.state in ("success", "dead", "cancelled", "unknown")


_TRACK = msgspec.json.Decoder(Track)
_JOBS = msgspec.json.Decoder(list[Received])
_ERRORS = msgspec.json.Decoder(dict[str, str])


class Verbs:
    def call(self, verb: str, argument: bytes = b"") -> bytes | None:
        """As Transport's."""
        raise NotImplementedError

    # --- producers ---

    def push(self, job: Job) -> bool:
        """Return False if the job is a duplicate, and True once it is stored durably."""
        return self.call("PUSH", to_json(job)) != b"DUPLICATE"

    def push_many(self, jobs: Sequence[Job]) -> dict[str, Refused]:
        """Return, by jid, why a job was not created. A duplicate has the code DUPLICATE."""
        refused: dict[str, Refused] = {}
        for start in range(0, len(jobs), FRAME_JOBS):
            self._push_frame(jobs[start : start + FRAME_JOBS], refused)
        return refused

    def _push_frame(self, jobs: Sequence[Job], refused: dict[str, Refused]) -> None:
        text = to_json(jobs)
        if len(text) > FRAME_BYTES and len(jobs) > 1:
            half = len(jobs) // 2
            self._push_frame(jobs[:half], refused)
            self._push_frame(jobs[half:], refused)
            return
        answer = self.call("PUSHB", text)
        if answer is not None and answer != b"{}":
            refused.update({jid: Refused.of(why) for jid, why in _ERRORS.decode(answer).items()})

    def cancel(self, *jids: str) -> dict[str, str]:
        """By jid "cancelled", "told" (its worker hears of it) or "unknown"."""
        return _ERRORS.decode(self.call("CANCEL", to_json(jids)) or b"{}")

    # --- workers ---

    def fetch(self, queues: Iterable[str], n: int = 1, wait: float = 2.0) -> list[Received]:
        """At most n jobs; none when within `wait` seconds (0 to 30) there was none. When it raises Unavailable, jobs
        may have been leased whose answer was lost: they wait again when all connections of this wid have ended."""
        wanted = to_json({"n": n, "queues": list(queues), "wait": wait})
        return _JOBS.decode(self.call("FETCHB", wanted) or b"[]")

    def report(
        self, done: Sequence[Done] = (), failed: Sequence[Failed] = (), released: Sequence[Released] = ()
    ) -> dict[str, str]:
        """By jid, why it was not taken: the lease is over. Returns when the rest is on the broker's disk."""
        told = {"done": done, "failed": failed, "released": released}
        return _ERRORS.decode(
            self.call("REPORT", to_json({name: said for name, said in told.items() if said})) or b"{}"
        )

    # --- progress, results, batches, schedules ---

    def track(self, jid: str) -> Track:
        return _TRACK.decode(self.call("TRACK", b"GET " + jid.encode()) or b"{}")

    def wait(self, jid: str, most: float = WAIT_SECONDS) -> Track:
        """When it has ended, or earlier; at the latest after `most` seconds."""
        if most < WAIT_SECONDS:
            time.sleep(min(ASK_AGAIN, most))
            return self.track(jid)
        return _TRACK.decode(self.call("TRACK", b"WAIT " + jid.encode()) or b"{}")

    def progress(self, jid: str, percent: int, desc: str | None) -> None:
        self.call("TRACK", b"SET " + to_json({"jid": jid, "percent": percent, "desc": desc}))

    def new_batch(self, description: str, callbacks: Mapping[str, Job]) -> str:
        """callbacks: `success`, `complete`. Returns the batch's id."""
        return (self.call("BATCH", b"NEW " + to_json({"description": description, **callbacks})) or b"").decode()

    def commit_batch(self, bid: str) -> None:
        self.call("BATCH", b"COMMIT " + bid.encode())

    def set_schedule(self, schedule: Mapping[str, Any]) -> None:
        self.call("CRON", b"SET " + to_json(schedule))

    def remove_schedule(self, name: str) -> None:
        self.call("CRON", b"REMOVE " + name.encode())

    def schedules(self) -> list[dict[str, Any]]:
        return from_json(self.call("CRON", b"LIST") or b"[]", type=list[dict[str, Any]])


class Over(Verbs):
    """The verbs over somebody else's `call`."""

    def __init__(self, transport: Transport):
        self._transport = transport

    def call(self, verb: str, argument: bytes = b"") -> bytes | None:
        return self._transport.call(verb, argument)
