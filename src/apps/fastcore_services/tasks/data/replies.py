"""Reply types and helpers for command handlers."""

from collections.abc import Callable, Sequence

import msgspec
from msgspec import Struct

from fastcore_client.job import LARGE_BYTES
from fastcore_services.tasks.core.job import InvalidJobError
from fastcore_services.tasks.core.workers import ANONYMOUS, QUEUES_MAX, Worker
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.protocol import BadRequestError, bulk, error
from fastcore_services.tasks.store.interface import RejectedError


class DeferredReply(Struct, frozen=True, eq=False):
    """The pending reply to a blocking request.

    `poll(now)` returns the reply once it is available. After `seconds`, `timeout_reply` is sent instead.
    """

    seconds: float
    poll: Callable[[int], bytes | None]
    timeout_reply: bytes
    queues: tuple[str, ...] = ()
    """The queues that the blocked request fetches from. The request is retried when one of them gets a job."""
    ids: tuple[str, ...] = ()
    """Ids of the jobs or workflows that the blocked request waits for. The request is retried when one ends."""
    is_watch: bool = False
    """Whether the request waits for the connection's watched jobs. It times out as soon as another request arrives."""
    encode_job: Callable[[bytes], bytes] | None = None
    """For a fetch, returns the reply that delivers one job which the store has leased without a call of `poll`."""


Reply = bytes | DeferredReply


class _Custom(Struct):
    fencing_token: int


class _Job(Struct):
    jid: str
    custom: _Custom


_jobs = msgspec.json.Decoder(_Job | list[_Job]).decode


def leases_in(reply: bytes) -> dict[str, int]:
    """Return {job id: fencing token} for the jobs that a FETCH or FETCHB reply delivers, or {} for other replies."""
    payload = memoryview(reply)[reply.find(b"\r\n") + 2 :]
    try:
        found = _jobs(payload)
    except msgspec.DecodeError, RecursionError:
        return {}
    jobs = found if isinstance(found, list) else [found]
    return {job.jid: job.custom.fencing_token for job in jobs}


def abridge(reply: bytes) -> bytes:
    """Return a reply in which `leases_in` finds the same leases, and which is small enough to keep."""
    if len(reply) <= LARGE_BYTES:
        return reply
    jobs = [_Job(jid, _Custom(token)) for jid, token in leases_in(reply).items()]
    return bulk(msgspec.json.encode(jobs))


def error_reply(cause: BadRequestError | InvalidJobError | RejectedError) -> bytes:
    """Encode an exception as an error reply with the appropriate code."""
    return error(str(cause), cause.code if isinstance(cause, RejectedError) else "ERR")


def require_worker(client: ClientConnection) -> Worker:
    """Return the worker that owns the connection. Raises BadRequestError if the client sent no worker ID."""
    if client.worker is None:
        raise BadRequestError("this command is for workers: HELLO must include a wid (worker ID)")
    return client.worker


def fetching_worker(client: ClientConnection, queues: Sequence[str]) -> Worker:
    """Return the worker that gets the leases of the client's fetch. Raises BadRequestError for too many `queues`."""
    if len(queues) > QUEUES_MAX:
        raise BadRequestError(f"FETCH must name at most {QUEUES_MAX} queues")
    client.has_fetched = True
    return client.worker or ANONYMOUS


def is_superseded(client: ClientConnection, worker: Worker) -> bool:
    """Return whether the worker has replaced this connection with a newer one, so that it must get no jobs."""
    return 0 < client.epoch < worker.epoch  # The epoch is 0 if the client does not number its connections.
