"""The job model, and validation of the jobs that producers send.

The producer's JSON is stored verbatim and forwarded with the broker's fields appended. Unknown fields, and numbers with
more precision than a double, therefore reach the worker unchanged.
"""

import functools
import hashlib
from collections.abc import Iterable
from typing import Annotated, Any

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from fastcore._internal.json_scan import is_portable
from fastcore_client._shared import retry_backoff
from fastcore_client._shared.job_options import DEFAULT_PRIORITY, NAME_MAX, YEAR, Custom, Limit, Name
from fastcore_client.job import DEAD_LETTER_TASK, WORKFLOW_JOBTYPE
from fastcore_services.tasks.core.nesting import TOO_DEEP, is_too_deep
from fastcore_services.tasks.core.timestamps import format_time, parse_time

RESERVE_SECONDS = 1800
RESERVE_RANGE = (60, YEAR)
DEFAULT_RETRIES = 25
RETRIES_MAX = 1_000_000
SMALL_JOB_BYTES = 1000
"""The lowest `limits.line_bytes`. A job of at most this size is neither too large nor nested too deeply."""

FAKTORY_PRIORITIES = {level: DEFAULT_PRIORITY + 25 * (level - 5) for level in range(1, 10)}
"""Maps the top-level `priority` of Faktory's clients, whose default is 5, to the range of `custom.priority`."""

ERRTYPE_MAX = 100
MESSAGE_MAX = 1000
BACKTRACE_MAX = 50
LINE_MAX = 1000

# Fields that the broker sets. They are removed from the producer's JSON.
BROKER_FIELDS = ("created_at", "enqueued_at", "failure", "state")


class InvalidJobError(ValueError):
    """A job or schedule is invalid. The message names the field and the allowed values."""


DEFAULT_OPTIONS = Custom()
BROKER_OPTIONS = ("fencing_token", "report_later")
"""The fields of `custom` that the broker sets. They are removed from the producer's JSON."""
RESERVED_OPTIONS = (*Custom.__struct_encode_fields__, *BROKER_OPTIONS)
"""The fields of `custom` that cannot be stored without a look at their values."""


class Failure(Struct, array_like=True):
    """A job's most recent failure."""

    at: int
    errtype: str
    message: str
    backtrace: list[str] = []
    isolate: bool = False
    """Whether the job may have killed its process, so that its next attempt must not share one."""
    run_ms: float | None = None
    """The run time of the failed attempt, if it is known."""

    @classmethod
    def truncated(cls, at: int, errtype: str, message: str, backtrace: list[str] | None = None) -> Failure:
        """Create a failure with each field truncated to its storage limit."""
        lines = [line[:LINE_MAX] for line in (backtrace or [])[:BACKTRACE_MAX]]
        return cls(at, errtype[:ERRTYPE_MAX], message[:MESSAGE_MAX], lines)

    def ran_longer_than(self, other: Failure | None) -> bool:
        """Return whether this attempt outlasted `other` by more than a quarter and a second."""
        if other is None:
            return False
        own_ms = self.run_ms or 0
        other_ms = other.run_ms or 0
        return own_ms > other_ms * 1.25 + 1000


class Checkpoint(Struct, array_like=True, frozen=True):
    """A step that a job has finished, at Unix millisecond `at`. `result` is JSON, or empty if it is no longer kept."""

    name: str
    at: int
    result: bytes = b""

    def to_wire(self) -> dict[str, Any]:
        fields = {"name": self.name, "at": format_time(self.at)}
        return {**fields, "result": Raw(self.result)} if self.result else fields


class Job(Struct, array_like=True, gc=False):
    """A stored job. Times are Unix milliseconds.

    Fields are serialized by position, so new fields must come last and have defaults.
    """

    jid: str
    jobtype: str
    queue: str
    priority: int
    run_at: int
    retry: int
    reserve: int
    """Lease duration, in seconds."""
    created: int
    enqueued: int
    members: bytes
    """The job's JSON as submitted, minus its outer braces, its `custom` field and the fields in BROKER_FIELDS."""
    custom: bytes = b""
    """The JSON text of the job's `custom` object (options and user metadata), without the outer braces."""
    linked: bool = False
    """Whether ending the job must update other state, such as a workflow or limit. Caches `Custom.is_linked`."""
    expires: int | None = None
    unique: bytes = b""
    """Uniqueness key, or empty if the job is not unique."""
    failures: int = 0
    crashes: int = 0
    """The number of crashes since the job last finished a new step."""
    failure: Failure | None = None
    died: int = 0
    unused: int = 0
    """Keeps the later fields in their positions. Release 0.1.0 stored a job's position in its batch here."""
    workflow: str = ""
    step: int = 0
    """The id of the workflow that the job belongs to, if any, and the number of its step."""
    fairness_key: str = ""
    """Caches `Custom.fairness_key`. It is empty if the job has none."""
    redelivered: bool = False
    """Whether an attempt was cut short by a lost lease, a crash or a shutdown."""
    checkpoints: tuple[Checkpoint, ...] = ()
    spared_by: int = 0
    """In the embedded store, the number of the purge of its queue that was unfinished when the job began to wait."""
    progress_token: int = 0
    """The fencing token of the last attempt that has finished a new step."""
    ended_token: int = 0
    """The fencing token of the last lease that has ended."""
    fault: str = ""
    """Why the stored job cannot be read, if this is its substitute, which must not run. See `unreadable.py`."""
    payload_sizes: tuple[int, ...] = ()
    """In the embedded store, the sizes of the parts of a large job's JSON that are stored apart. See `payloads.py`."""

    @property
    def is_workflow(self) -> bool:
        """Whether this describes a workflow to create. Such a job is never stored; see `workflow_plan.py`."""
        return self.jobtype == WORKFLOW_JOBTYPE

    @property
    def options(self) -> Custom:
        """The job's options, such as its rate limit. They are decoded from its `custom` JSON field on each access."""
        return _CUSTOM.decode(b"{%b}" % self.custom) if self.custom else DEFAULT_OPTIONS

    @property
    def limit(self) -> Limit | None:
        """The job's own rate or concurrency limit. It is read often, so the options are decoded only if necessary."""
        if not self.linked:
            return None
        # A backslash could be part of an escaped spelling of the name.
        may_have_limit = b'"limit"' in self.custom or b"\\" in self.custom
        return self.options.limit if may_have_limit else None

    @property
    def wants_notice(self) -> bool:
        return self.linked and self.options.notify

    @property
    def is_unique_until_start(self) -> bool:
        return bool(self.unique) and self.options.unique_until == "start"

    @property
    def size(self) -> int:
        """The approximate number of bytes that the job takes in a store."""
        checkpoint_bytes = sum(len(checkpoint.name) + len(checkpoint.result) for checkpoint in self.checkpoints)
        return len(self.members) + len(self.custom) + checkpoint_bytes

    def has_expired(self, now: int) -> bool:
        return self.expires is not None and self.expires <= now

    @property
    def backtrace_lines(self) -> int:
        """The number of lines to keep of a failure's backtrace. Faktory's `backtrace` field can lower it."""
        # This cheap search avoids decoding the JSON of most jobs.
        if b'"backtrace"' not in self.members:
            return BACKTRACE_MAX
        lines_json = bytes(_MEMBERS.decode(b"{%b}" % self.members).get("backtrace", b""))
        # Ignore a value that is not a plain number. One with more than two digits exceeds BACKTRACE_MAX.
        if not lines_json.isdigit() or len(lines_json) > 2:
            return BACKTRACE_MAX
        lines = int(lines_json)
        return lines if 0 < lines < BACKTRACE_MAX else BACKTRACE_MAX

    def to_wire(self, token: int, report_later: bool = False) -> bytes:
        """Return the JSON to send to a worker, including the lease's fencing `token`.

        `report_later` tells the worker that nothing waits for the job's success, so that its report need not hurry.
        """
        # The JSON is assembled by hand, so that the producer's fields reach the worker byte for byte.
        retry_fields = b"" if self.failure is None else b',"failure":' + to_json(self._failure_for_worker())
        if self.checkpoints:
            retry_fields += b',"checkpoints":' + to_json([checkpoint.to_wire() for checkpoint in self.checkpoints])
        return b'{%b,%b%b,"custom":{%b%b%b%b"fencing_token":%d}}' % (
            self.members,
            _encode_times(self.created, self.enqueued),
            retry_fields,
            self.custom,
            b"," if self.custom else b"",
            b'"redelivered":true,' if self.redelivered else b"",
            b'"report_later":true,' if report_later else b"",
            token,
        )

    def _failure_for_worker(self) -> dict[str, Any]:
        fields = self.failure_info()
        if not self.failures:  # `retry_count` is 0 both before and after the first retry is used.
            fields["uncounted"] = True
        if self.failure is not None and self.failure.isolate:
            fields["isolate"] = True
        return fields

    def failure_info(self) -> dict[str, Any]:
        """Return the last failure in Faktory's wire format. The job must have failed at least once."""
        failure = self.failure
        assert failure is not None
        retry_count = max(0, self.failures - 1)  # Faktory's count is 0 after the first failure.
        fields: dict[str, Any] = {
            "retry_count": retry_count,
            "remaining": 0 if self.died else max(0, self.retry - retry_count),
            "failed_at": format_time(failure.at),
            "message": failure.message,
            "errtype": failure.errtype,
        }
        if not self.died:
            fields["next_at"] = format_time(self.run_at)
        if failure.backtrace:
            fields["backtrace"] = failure.backtrace
        return fields


@functools.lru_cache(maxsize=256)  # The jobs of one request share their times.
def _encode_times(created: int, enqueued: int) -> bytes:
    return f'"created_at":"{format_time(created)}","enqueued_at":"{format_time(enqueued)}"'.encode()


class _WireJob(Struct, gc=False):
    """The wire format of a pushed job."""

    jid: Name
    jobtype: Name
    args: Raw
    queue: Annotated[str, Meta(max_length=NAME_MAX)] | None = "default"
    priority: Any = None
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


_NULL = Raw(b"null")
_WIRE_JOB = msgspec.json.Decoder(_WireJob)
_READ_BY_WORKERS = msgspec.json.Decoder(_ReadByWorkers)
_CUSTOM = msgspec.json.Decoder(Custom)
_MEMBERS = msgspec.json.Decoder(dict[str, Raw])
_ANY_JSON = msgspec.json.Decoder()
to_json = msgspec.json.Encoder().encode
_sorted_json = msgspec.json.Encoder(order="deterministic").encode


def read_job(text: bytes, now: int) -> Job:
    """Parse a producer's job. `text` must be valid UTF-8.

    Raises:
        InvalidJobError: The job is malformed, is nested too deeply, or has an out-of-range number such as 1e999.
    """
    # The scan creates no objects. Decoding a job of many small values takes seconds, and twenty times its size.
    is_doubtful = not is_portable(text)
    if is_doubtful and is_too_deep(text):
        raise InvalidJobError(TOO_DEEP)
    try:
        wire = _WIRE_JOB.decode(text)
        job = _build_job(wire, text, now)
        if is_doubtful:  # Decoding the fields that workers read rejects the numbers in them that are out of range.
            _READ_BY_WORKERS.decode(text)
    except (msgspec.DecodeError, RecursionError) as error:
        raise InvalidJobError(str(error)) from None
    priority = wire.priority
    # A missing priority, or 0, means the default. The exact type check rejects booleans and floats.
    if priority and (type(priority) is not int or priority not in FAKTORY_PRIORITIES):
        raise InvalidJobError("`$.priority` must be from 1 to 9, as in Faktory; `$.custom.priority` takes 0 to 255")
    return job


def build_job(text: bytes, now: int, is_notice: bool = False) -> Job:
    """Parse a job's JSON, or raise InvalidJobError.

    Unlike `read_job`, this does not reject deeply nested JSON or numbers that overflow a float. `is_notice` permits the
    job type of dead-letter notices, which only the broker may create.
    """
    try:
        wire = _WIRE_JOB.decode(text)
    except (msgspec.DecodeError, RecursionError) as error:
        raise InvalidJobError(str(error)) from None
    return _build_job(wire, text, now, is_notice)


def _build_job(wire: _WireJob, text: bytes, now: int, is_notice: bool = False) -> Job:
    if wire.jobtype == DEAD_LETTER_TASK and not is_notice:
        raise InvalidJobError(f"the job type {DEAD_LETTER_TASK} is reserved for the broker; choose another `$.jobtype`")
    if not wire.queue:  # Faktory's Go client sends an empty name for the default queue.
        members = _MEMBERS.decode(text) | {"queue": Raw(b'"default"')}
        return build_job(b"{%b}" % encode_members(members, ()), now)
    for name in (wire.jid, wire.jobtype, wire.queue):
        # The decoder has limited the number of characters. Only non-ASCII text can have more bytes than that.
        if not name.isprintable() or (not name.isascii() and len(name.encode()) > NAME_MAX):
            raise InvalidJobError(f"jid, jobtype and queue must each be printable text of at most {NAME_MAX} bytes")
    if memoryview(wire.args)[0] != ord("["):
        raise InvalidJobError("the job's arguments (`$.args`) must be a JSON array")
    priority = DEFAULT_PRIORITY
    if type(wire.priority) is int:
        priority = FAKTORY_PRIORITIES.get(wire.priority, DEFAULT_PRIORITY)
    job = Job(
        jid=wire.jid,
        jobtype=wire.jobtype,
        queue=wire.queue,
        priority=priority,
        run_at=now,
        retry=DEFAULT_RETRIES if wire.retry is None else wire.retry,
        reserve=RESERVE_SECONDS,
        created=now,
        enqueued=now,
        members=b"",
    )
    if wire.at:
        job.run_at = max(now, _parse_time(wire.at, "at"))
    if wire.reserve_for:
        shortest, longest = RESERVE_RANGE
        job.reserve = int(min(max(wire.reserve_for, shortest), longest))
    if wire.created_at:
        job.created = _parse_time(wire.created_at, "created_at")
    if wire.custom is not UNSET and wire.custom != _NULL:
        _read_custom(job, wire, wire.custom)
    # `job.members` must not contain `custom` or the fields that the broker sets. If the producer has sent none of them,
    # its text is kept without being encoded again.
    needs_no_filtering = (
        wire.custom is UNSET
        and wire.created_at is UNSET
        and wire.enqueued_at is UNSET
        and wire.failure is UNSET
        and wire.state is UNSET
    )
    if needs_no_filtering:
        job.members = text.strip()[1:-1].strip()  # The object without its braces.
    else:
        job.members = encode_members(_MEMBERS.decode(text), (*BROKER_FIELDS, "custom"))
    return job


def check_queue_names(names: Iterable[str]) -> None:
    """Raise InvalidJobError if any of the queue names is invalid."""
    for name in names:
        if not name.isprintable() or not 1 <= len(name.encode()) <= NAME_MAX:
            raise InvalidJobError(f"a queue name must have 1 to {NAME_MAX} bytes, all printable, not {name[:50]!r}")


def _read_custom(job: Job, wire: _WireJob, text: Raw) -> None:
    """Validate the JSON `text` of a job's `custom` field, and copy its options to `job`. Raises InvalidJobError."""
    try:
        custom = _CUSTOM.decode(text)
    except msgspec.DecodeError as error:
        message = str(error)
        # msgspec's error paths start at the decoded object, but the client needs them to start at the job.
        if "`$" in message:
            raise InvalidJobError(message.replace("`$", "`$.custom")) from None
        raise InvalidJobError(f"{message} - at `$.custom`") from None
    job.custom = encode_members(_MEMBERS.decode(text), BROKER_OPTIONS)
    job.linked = custom.is_linked
    job.fairness_key = custom.fairness_key or ""
    if custom.priority is not None:
        job.priority = custom.priority
    if custom.expires_at:
        job.expires = _parse_time(custom.expires_at, "custom.expires_at")
    if custom.unique_for:
        key = custom.unique_key or _default_unique_key(wire.args, text, custom.arg_names)
        job.unique = unique_key(job.jobtype, job.queue, key)


def _default_unique_key(args: Raw, custom: Raw, names: tuple[str, ...]) -> Any:
    """Return the job's arguments, in which the positional ones that have `names` count as keyword arguments."""
    positional = _ANY_JSON.decode(args)
    kwargs = _ANY_JSON.decode(_MEMBERS.decode(custom).get("kwargs", b"{}"))
    # This gives `f(1)` and `f(x=1)` the same key. If a name is also used as a keyword, nothing is converted.
    named = dict(zip(names, positional, strict=False))
    if isinstance(kwargs, dict) and named.keys().isdisjoint(kwargs):
        positional = positional[len(named) :]
        kwargs = named | kwargs
    return {"args": positional, "kwargs": kwargs} if kwargs else positional


def encode_members(members: dict[str, Raw], without: tuple[str, ...]) -> bytes:
    """Encode the members of a JSON object, except those in `without`, omitting the outer braces."""
    pieces: list[bytes | Raw] = []  # They are joined once, because a value can have many megabytes.
    for name, text in members.items():
        if name not in without:
            pieces += (b",", to_json(name), b":", text)
    return b"".join(pieces[1:])


def unique_key(jobtype: str, queue: str, args: Any) -> bytes:
    """Return a 16-byte uniqueness key derived from the job type, queue and arguments."""
    return hashlib.sha256(_sorted_json([jobtype, queue, args])).digest()[:16]


def retry_policy(job: Job) -> retry_backoff.Policy:
    """Return the job's retry backoff policy."""
    return job.options.backoff or retry_backoff.DEFAULT


def _parse_time(text: str, name: str) -> int:
    try:
        return parse_time(text)
    except ValueError:
        raise InvalidJobError(
            f"Expected an RFC 3339 time not before 1970, such as 2026-01-31T23:59:59.5Z - at `$.{name}`"
        ) from None
