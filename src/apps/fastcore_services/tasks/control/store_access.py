"""What a request of the control plane does with the store: under its lock, durable before it is answered, and errors
told as problems."""

import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar

import falcon
import gevent
import msgspec

from fastcore_services.tasks.core.job import BadJob
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.store.interface import DATABASE_UNAVAILABLE, JobStore, Refused, StoreFailed

if TYPE_CHECKING:
    from fastcore_services.tasks.service import TaskService

T = TypeVar("T")

SECONDS = 2.0  # a request looks through jobs, or changes them, for so long, and says where to go on

STATUS = {"NOTUNIQUE": 409, "DUPLICATE": 409, "IDINUSE": 409, "FULL": 507, "STALE": 409, "ERR": 409}
"""Of what a store refuses."""


class Access:
    def __init__(self, service: "TaskService"):
        self._service = service

    @property
    def server(self) -> TaskServer:
        server = self._service.server
        if server is None:
            raise falcon.HTTPServiceUnavailable(description="no broker runs in this process")
        return server

    def read(self, ask: Callable[[JobStore, int], T]) -> T:
        """ask: gets the store, and what time it is."""
        server = self.server
        try:
            with server.carrier.lock:
                return ask(server.store, server.clock())
        except StoreFailed as failure:
            if server.store.waits:
                server.carrier.fail(str(failure))
            raise _unavailable(server, str(failure)) from None
        except Refused as refused:
            raise refusal(refused) from None

    def change(self, do: Callable[[JobStore, int], T]) -> T:
        """What it did is durable when this returns."""
        server = self.server
        if server.carrier.failed:
            raise _unavailable(server, server.carrier.failed)
        try:
            with server.carrier.lock:
                made = do(server.store, server.clock())
            server.carrier.came()
            server.store.sync()
        except StoreFailed as failure:
            server.carrier.fail(str(failure))
            raise _unavailable(server, str(failure)) from None
        except Refused as refused:
            raise refusal(refused) from None
        except BadJob as problem:
            raise falcon.HTTPBadRequest(description=str(problem)) from None
        return made


def pieces(*, to_the_end: bool = False) -> Iterator[None]:
    """For what takes long, a piece each time: then others have the processor for as long as it took. After SECONDS
    there are no more, unless it must come to its end."""
    until = time.monotonic() + SECONDS
    while True:
        before = time.thread_time()
        yield
        gevent.sleep(time.thread_time() - before)
        if time.monotonic() > until and not to_the_end:
            return


def refusal(refused: Refused) -> falcon.HTTPError:
    return falcon.HTTPError(STATUS[refused.code], description=str(refused))


def describe_failure(server: TaskServer, why: str) -> str:
    """Return what clients may know about a failure of the store."""
    return DATABASE_UNAVAILABLE if server.store.waits else f"the store is read-only: {why}"


def _unavailable(server: TaskServer, why: str) -> falcon.HTTPError:
    return falcon.HTTPServiceUnavailable(description=describe_failure(server, why))


def body(req: falcon.Request) -> bytes:
    """JSON in UTF-8, as far as that can be told without reading it."""
    if "body" not in req.context:
        req.context.body = req.bounded_stream.read()
    sent: bytes = req.context.body
    try:
        sent.decode()
    except UnicodeDecodeError as problem:
        raise falcon.HTTPBadRequest(description=f"byte {problem.start} of the body is no UTF-8") from None
    return sent


def sent(req: falcon.Request, kind: type[T]) -> T:
    """The body as what it must be; a problem names the member (`$.limit.rate`)."""
    try:
        return msgspec.json.decode(body(req), type=kind)
    except (msgspec.DecodeError, RecursionError) as problem:
        raise falcon.HTTPBadRequest(description=str(problem)) from None


def known(found: T | None, what: str) -> T:
    if found is None:
        raise falcon.HTTPNotFound(description=f"there is no such {what}")
    return found


def only(req: falcon.Request, names: Any) -> None:
    """A filter with a slip of the pen must not choose everything."""
    for name in req.params:
        if name not in names:
            supported = ", ".join(names) or "none"
            raise falcon.HTTPBadRequest(description=f"unknown parameter {name!r}; supported: {supported}")
