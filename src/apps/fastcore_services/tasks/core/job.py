"""A job: what its producer said of it, read strictly, and what a broker keeps.

Texts of producers are kept as they came and handed on with what the broker adds, so that a member nobody here knows, or
a number with more digits than a double has, arrives as it was sent.
"""

import hashlib
from collections.abc import Iterable
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from fastcore_services.tasks.core import retry
from fastcore_services.tasks.core.chains import following, step_ids
from fastcore_services.tasks.core.limits import Limit
from fastcore_services.tasks.core.nesting import TOO_DEEP, is_too_deep
from fastcore_services.tasks.core.retry import Backoff
from fastcore_services.tasks.core.timestamps import ms_of, text_of

NAME_MAX = 255  # bytes of a jid, jobtype or queue
PRIORITY = 128
RESERVE_SECONDS = 1800
RESERVE_RANGE = (60, 86_400)
RETRIES = 25
RETRIES_MAX = 1_000_000
THEN_MAX = 100
YEAR = 366 * 86_400
TRACK_SECONDS = 1800
"""How long `custom.track` keeps what became of a job, when it does not say how long."""

ERRTYPE_MAX, MESSAGE_MAX, BACKTRACE_MAX, LINE_MAX = 100, 1000, 50, 1000

#: Ours to say; what a producer wrote there is replaced.
OURS = ("created_at", "enqueued_at", "failure", "state")


class BadJob(ValueError):
    """The text says which member, and what it may be."""


Name = Annotated[str, Meta(min_length=1, max_length=NAME_MAX)]


class Custom(Struct, omit_defaults=True):
    """What a broker reads of a job's `custom`; everything else in it is the user's."""

    priority: Annotated[int, Meta(ge=0, le=255)] | None = None
    expires_at: str | None = None
    unique_for: Annotated[int, Meta(ge=1, le=YEAR)] | None = None
    unique_until: Literal["success", "start", "end"] = "success"
    unique_key: Name | None = None
    backoff: Backoff | None = None
    limit: Limit | None = None
    track: Annotated[int, Meta(ge=0, le=YEAR)] | bool | None = None
    then: Annotated[list[Raw], Meta(max_length=THEN_MAX)] | None = None
    takes_result: bool = False
    bid: Name | None = None
    dedupe_for: Annotated[int, Meta(ge=1, le=YEAR)] | None = None
    enqueue_token: Annotated[str, Meta(pattern=r"^[!-~]{1,64}\Z")] | None = None
    enqueue_token_ttl: Annotated[int, Meta(ge=1, le=YEAR)] = 60

    @property
    def uses_receipts(self) -> bool:
        """Whether its id is also compared with jobs that have ended; see `duplicates.py`."""
        return bool(self.dedupe_for or self.enqueue_token)

    @property
    def track_seconds(self) -> int:
        """How long what became of it is kept; 0: not at all. Faktory's clients say 1 for yes."""
        return TRACK_SECONDS if self.track in (True, 1) else int(self.track or 0)

    @property
    def later_steps(self) -> list[str]:
        """The jids of the jobs that follow it."""
        return step_ids(self.then) if self.then else []

    @property
    def is_linked(self) -> bool:
        """Whether its end concerns more than itself."""
        return bool(self.unique_for or self.limit or self.track or self.then or self.bid or self.uses_receipts)


NOTHING = Custom()


class Failure(Struct, array_like=True):
    """The last time it failed."""

    at: int
    errtype: str
    message: str
    backtrace: list[str] = []

    @classmethod
    def cut(cls, at: int, errtype: str, message: str, backtrace: list[str] | None = None) -> "Failure":
        """Within what is kept."""
        lines = [line[:LINE_MAX] for line in (backtrace or [])[:BACKTRACE_MAX]]
        return cls(at, errtype[:ERRTYPE_MAX], message[:MESSAGE_MAX], lines)


class Job(Struct, array_like=True):
    """What a broker keeps of a job. Times are milliseconds since 1970. New members come last and have defaults: stores
    have older ones."""

    jid: str
    jobtype: str
    queue: str
    priority: int
    run_at: int
    retry: int
    reserve: int
    """Seconds a worker may take."""
    created: int
    enqueued: int
    members: bytes
    """Its JSON as it came, without braces, `custom` and what is the broker's to say."""
    custom: bytes = b""
    """Members of `custom`, without braces."""
    linked: bool = False
    """Its end concerns more than itself: `Custom.is_linked`."""
    expires: int | None = None
    unique: bytes = b""
    """What no other job may be like meanwhile; empty: any may."""
    failures: int = 0
    crashes: int = 0
    failure: Failure | None = None
    died: int = 0
    place: int = 0
    """Among the members of its group. Jobs that follow one another have one place."""

    @property
    def options(self) -> Custom:
        return _CUSTOM.decode(b"{%b}" % self.custom) if self.custom else NOTHING

    def handed_out(self, token: int) -> bytes:
        """Its JSON for a worker. token: of the lease."""
        failure = b"" if self.failure is None else b',"failure":' + to_json(self.told_failure())
        return b'{%b,"created_at":"%b","enqueued_at":"%b"%b,"custom":{%b%b"fencing_token":%d}}' % (
            self.members,
            text_of(self.created).encode(),
            text_of(self.enqueued).encode(),
            failure,
            self.custom,
            b"," if self.custom else b"",
            token,
        )

    def told_failure(self) -> dict[str, Any]:
        failure = self.failure
        assert failure is not None
        made: dict[str, Any] = {
            "retry_count": max(0, self.failures - 1),
            "failed_at": text_of(failure.at),
            "message": failure.message,
            "errtype": failure.errtype,
        }
        if not self.died:
            made["next_at"] = text_of(self.run_at)
        if failure.backtrace:
            made["backtrace"] = failure.backtrace
        return made


class _Sent(Struct, gc=False):
    """A job as producers write it."""

    jid: Name
    jobtype: Name
    args: Raw
    queue: Name = "default"
    at: str | None = None
    reserve_for: Annotated[float, Meta(ge=0)] | None = None
    retry: Annotated[int, Meta(ge=-1, le=RETRIES_MAX)] | None = None
    custom: Raw | UnsetType = UNSET
    created_at: str | UnsetType | None = UNSET
    enqueued_at: Raw | UnsetType = UNSET
    failure: Raw | UnsetType = UNSET
    state: Raw | UnsetType = UNSET


class _ReadByWorkers(Struct):
    args: Any = None
    custom: Any = None


_SENT = msgspec.json.Decoder(_Sent)
_READ_BY_WORKERS = msgspec.json.Decoder(_ReadByWorkers)
_CUSTOM = msgspec.json.Decoder(Custom)
_MEMBERS = msgspec.json.Decoder(dict[str, Raw])
_ANYTHING = msgspec.json.Decoder()
to_json = msgspec.json.Encoder().encode
_sorted_json = msgspec.json.Encoder(order="deterministic").encode


def read_job(text: bytes, now: int) -> Job:
    """Parse a producer's job. `text` must be valid UTF-8.

    Raises:
        BadJob: It is invalid, or workers could not read it: it is nested too deeply or has a number like 1e999.
    """
    if is_too_deep(text):
        raise BadJob(TOO_DEEP)
    try:
        job = made_job(text, now)
        _READ_BY_WORKERS.decode(text)
    except (msgspec.DecodeError, RecursionError) as problem:
        raise BadJob(str(problem)) from None
    return job


def made_job(text: bytes, now: int) -> Job:
    """One that the broker has made of what producers and workers said. Raises BadJob."""
    try:
        sent = _SENT.decode(text)
    except (msgspec.DecodeError, RecursionError) as problem:
        raise BadJob(str(problem)) from None
    for name in (sent.jid, sent.jobtype, sent.queue):
        if not name.isprintable() or (not name.isascii() and len(name.encode()) > NAME_MAX):
            raise BadJob(f"jid, jobtype and queue have at most {NAME_MAX} bytes, all printable")
    if bytes(sent.args)[:1] != b"[":
        raise BadJob("Expected `array` - at `$.args`")
    job = Job(
        sent.jid,
        sent.jobtype,
        sent.queue,
        PRIORITY,
        now,
        RETRIES if sent.retry is None else sent.retry,
        RESERVE_SECONDS,
        now,
        now,
        b"",
    )
    if sent.at:
        job.run_at = max(now, _time(sent.at, "at"))
    if sent.reserve_for:
        job.reserve = int(min(max(sent.reserve_for, RESERVE_RANGE[0]), RESERVE_RANGE[1]))
    if sent.created_at:
        job.created = _time(sent.created_at, "created_at")
    if sent.custom is not UNSET and bytes(sent.custom) != b"null":
        _read_custom(job, sent, sent.custom)
    if (
        sent.custom is UNSET
        and sent.created_at is UNSET
        and sent.enqueued_at is UNSET
        and (sent.failure is UNSET and sent.state is UNSET)
    ):
        job.members = text.strip()[1:-1].strip()
    else:
        job.members = _joined(_MEMBERS.decode(text), (*OURS, "custom"))
    return job


def check_queue_names(names: Iterable[str]) -> None:
    """Raise BadJob if no job can have one of these queue names."""
    for name in names:
        if not name.isprintable() or not 1 <= len(name.encode()) <= NAME_MAX:
            raise BadJob(f"a queue name must have 1 to {NAME_MAX} bytes, all printable, not {name[:50]!r}")


def _read_custom(job: Job, sent: _Sent, text: Raw) -> None:
    try:
        custom = _CUSTOM.decode(text)
    except msgspec.DecodeError as problem:
        said = str(problem)
        raise BadJob(said.replace("`$", "`$.custom") if "`$" in said else f"{said} - at `$.custom`") from None
    job.custom = _joined(_MEMBERS.decode(text), ("fencing_token",))
    job.linked = custom.is_linked
    if custom.priority is not None:
        job.priority = custom.priority
    if custom.expires_at:
        job.expires = _time(custom.expires_at, "custom.expires_at")
    for number, then in enumerate(custom.then or ()):
        try:
            made_job(following([then], b"null"), job.run_at)
            step_ids([then])  # Unlike the line above, this also reads the earlier values of a repeated member.
        except (BadJob, KeyError, msgspec.DecodeError) as problem:
            raise BadJob(f"{problem} - in `$.custom.then[{number}]`") from None
    if custom.unique_for:
        job.unique = likeness(sent.jobtype, sent.queue, custom.unique_key or _ANYTHING.decode(sent.args))


def _joined(members: dict[str, Raw], without: tuple[str, ...]) -> bytes:
    """An object's members as text, without braces."""
    return b",".join([to_json(name) + b":" + bytes(text) for name, text in members.items() if name not in without])


def likeness(jobtype: str, queue: str, args: Any) -> bytes:
    """The same for jobs that do the same."""
    return hashlib.sha256(_sorted_json([jobtype, queue, args])).digest()[:16]


def policy(job: Job) -> retry.Policy:
    """How long it waits when it has failed."""
    return job.options.backoff or retry.DEFAULT


def _time(text: str, name: str) -> int:
    try:
        return ms_of(text)
    except ValueError:
        raise BadJob(f"Expected a time by RFC 3339 from 1970 on, as 2026-01-31T23:59:59.5Z - at `$.{name}`") from None
