"""From a request to its answer."""

import logging
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from fastcore_services.tasks.core.job import BadJob
from fastcore_services.tasks.core.timestamps import TIME_MAX
from fastcore_services.tasks.data import batching, extension_commands, faktory_commands, protocol
from fastcore_services.tasks.data.protocol import OK, BadRequest, Hello, Reader
from fastcore_services.tasks.data.replies import Answer, told
from fastcore_services.tasks.store.interface import JobStore, LocalStore, Refused, StoreFailed

if TYPE_CHECKING:
    from fastcore_services.tasks.data.connection import Peer
    from fastcore_services.tasks.data.server import TaskServer

log = logging.getLogger("fastcore.tasks")

BEAT_LEAST = 3.0  # seconds a worker may be silent: a FETCH that waits takes 2 of them
BEAT_MOST = TIME_MAX // 1000
VERBS = {**faktory_commands.VERBS, **extension_commands.VERBS}
#: In the order in which they are carried out.
ALIKE = {b"PUSH": batching.push, b"ACK": batching.ack, b"FETCH": batching.fetch}
OURS = protocol.error("this is a mistake of the broker's; it is in its log")

read_hello, read_members = Reader(Hello), Reader(dict[str, Any])


class Commands:
    def __init__(self, store: JobStore, server: "TaskServer"):
        self.store, self.server = store, server
        self.started = time.time()
        self.carried_out = 0

    def answer_to(self, peer: "Peer", request: bytes, now: int) -> Answer:
        """Raises StoreFailed."""
        try:
            return self._carry_out(peer, request, now)
        except (BadRequest, BadJob, Refused) as problem:
            return told(problem)
        except StoreFailed:
            raise
        except Exception:
            log.exception("a request could not be carried out")
            return OURS

    def together(
        self, store: LocalStore, verb: bytes, requests: "Sequence[tuple[Peer, bytes]]", now: int
    ) -> list[Answer]:
        """What many connections ask with the same verb, one of `ALIKE`; each has said HELLO. Raises StoreFailed."""
        self.carried_out += len(requests)
        try:
            return ALIKE[verb](store, requests, now)
        except Refused as refused:  # the disk is full
            return [told(refused)] * len(requests)
        except StoreFailed:
            raise
        except Exception:
            log.exception("requests could not be carried out")
            return [OURS] * len(requests)

    def _carry_out(self, peer: "Peer", request: bytes, now: int) -> Answer:
        verb, _, rest = request.partition(b" ")
        self.carried_out += 1
        if request == protocol.TOO_LONG:
            peer.greeted = False  # it is closed behind the answer
            raise BadRequest(f"a request has at most {self.server.line_bytes} bytes (limits.line_bytes)")
        if not peer.greeted:
            return self._hello(peer, verb, rest, now)
        command = VERBS.get(verb) or VERBS.get(verb.upper())
        if command is None:
            raise BadRequest(f"unknown command {verb[:20].decode('ascii', 'replace')}")
        return command(self, peer, rest, now)

    def _hello(self, peer: "Peer", verb: bytes, rest: bytes, now: int) -> bytes:
        if verb.upper() != b"HELLO":
            raise BadRequest("say HELLO first")
        hello = read_hello(rest)
        password = self.server.password
        if password and not protocol.knows_password(hello, password, peer.salt, peer.password_hash):
            raise BadRequest("wrong password")
        if hello.wid is not None:
            if not 1 <= len(hello.wid) <= 255 or "\0" in hello.wid:
                raise BadRequest("wid must be a string of 1 to 255 characters, without NUL")
            if hello.epoch and hello.holds is None:
                raise BadRequest("epoch requires holds")
            if hello.beat_timeout is not None and not BEAT_LEAST <= hello.beat_timeout <= BEAT_MOST:
                raise BadRequest(f"beat_timeout must be between {BEAT_LEAST:g} and {BEAT_MOST} seconds")
            timeout = None if hello.beat_timeout is None else int(hello.beat_timeout * 1000)
            told = {name: value for name, value in read_members(rest).items() if name not in ("pwdhash", "holds")}
            peer.worker = self.store.hello(hello.wid, told, now, timeout)
            if hello.holds is not None:
                if not self.store.release_unheld(peer.worker, frozenset(hello.holds), hello.epoch, now):
                    raise Refused("STALE", f"the worker has already connected with an epoch above {hello.epoch}")
                peer.epoch, peer.worker.epoch = hello.epoch, max(hello.epoch, peer.worker.epoch)
        peer.knows_extensions = hello.fastcore is not None
        peer.greeted = True
        if peer.connection is not None:
            peer.connection.set_deadline(None)
        return OK
