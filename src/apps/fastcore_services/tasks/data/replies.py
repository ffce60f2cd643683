"""What a verb answers: bytes, or later."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec
from msgspec import Struct

from fastcore_services.tasks.core.job import BadJob
from fastcore_services.tasks.core.workers import QUEUES_MAX, Worker
from fastcore_services.tasks.data.protocol import BadRequest, error
from fastcore_services.tasks.store.interface import Refused

if TYPE_CHECKING:
    from fastcore_services.tasks.data.connection import Peer
    from fastcore_services.tasks.data.dispatch import Commands


class Later(Struct, frozen=True, eq=False):
    """Nothing yet: `again(now)` answers when there is something, `otherwise` is the answer when the time is over."""

    seconds: float
    again: Callable[[int], bytes | None]
    otherwise: bytes
    queues: tuple[str, ...] = ()
    """Where a job may come from, or:"""
    ids: tuple[str, ...] = ()
    """the entries of `JobStore.ended` to wait for."""


Answer = bytes | Later
Command = Callable[["Commands", "Peer", bytes, int], Answer]


class _Custom(Struct):
    fencing_token: int


class _Job(Struct):
    jid: str
    custom: _Custom


_jobs = msgspec.json.Decoder(_Job | list[_Job]).decode


def leases_in(answer: bytes) -> dict[str, int]:
    """Return the fencing token of each job in a fetch reply, by jid. Other replies have none."""
    try:
        found = _jobs(answer.partition(b"\r\n")[2])
    except (msgspec.DecodeError, RecursionError):
        return {}
    return {job.jid: job.custom.fencing_token for job in (found if isinstance(found, list) else [found])}


def told(problem: BadRequest | BadJob | Refused) -> bytes:
    return error(str(problem), problem.code if isinstance(problem, Refused) else "ERR")


def worker_of(peer: "Peer", queues: Sequence[str] = ()) -> Worker:
    """Who asks for jobs of these queues. Raises BadRequest."""
    if peer.worker is None:
        raise BadRequest("this is for workers: say HELLO with a wid")
    if len(queues) > QUEUES_MAX:
        raise BadRequest(f"FETCH takes at most {QUEUES_MAX} queues")
    return peer.worker
