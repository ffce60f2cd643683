"""Store access for HTTP handlers: locking, syncing before the response, and mapping store errors to HTTP errors."""

import dataclasses
import time
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

import falcon
import gevent

from fastcore_client.job import JOB_BYTES_MAX, LARGE_BYTES
from fastcore_services.common.control.inputs import is_chunked, link_next_page, read_body
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.service_state import ServiceState
from fastcore_services.tasks.core.job import InvalidJobError
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.store.interface import DATABASE_UNAVAILABLE, JobStore, RejectedError, StoreUnavailableError

T = TypeVar("T")
PageReader = Callable[[JobStore, int, str | None, int], tuple[list[T], str | None]]
"""Returns items and the next cursor, given the store, the time, a cursor and the maximum number of items."""

# Seconds that a request may spend listing or changing jobs. It then returns a partial result and a pagination cursor.
TIME_BUDGET_SECONDS = 2.0

BODY_BYTES_MAX = JOB_BYTES_MAX + LARGE_BYTES
"""Maximum size of a body with jobs. A job that is slightly too large fits, so that its error names the setting."""

INVALID_CURSOR = "`after` is not a valid cursor for this listing; use the one from the previous page"

STATUS = {"NOTUNIQUE": 409, "DUPLICATE": 409, "IDINUSE": 409, "FULL": 507, "STALE": 409, "TOOLARGE": 413, "ERR": 409}
"""HTTP status for each rejection code of the store."""


class StoreAccess:
    """Runs store operations on behalf of HTTP handlers."""

    def __init__(self, service: ServiceState):
        self._service = service

    @property
    def server(self) -> TaskServer:
        server = self._service.server
        if server is None:
            raise falcon.HTTPServiceUnavailable(
                description="the broker is not running in this process; start it with `fastcore tasks`, or check the "
                "gunicorn worker class"
            )
        return server

    def check_size(self, job: bytes) -> None:
        """Raise InvalidJobError if a job's JSON exceeds the size limit that applies on every path to the broker."""
        limit = self.server.line_bytes
        if len(job) > limit:
            raise InvalidJobError(
                f"the job has {len(job)} bytes, but the broker accepts at most {limit} (limits.line_bytes)"
            )

    def admit_in_turns(self, endpoint: Endpoint) -> Endpoint:
        """Return a copy of `endpoint` that waits for a turn before it reads a body that may be large. See `Turns`."""

        def handle(req: falcon.Request, resp: falcon.Response, **names: Any) -> None:
            if not is_chunked(req) and (req.content_length or 0) <= LARGE_BYTES:
                endpoint.handler(req, resp, **names)
                return
            turns = self.server.turns
            with turns.wait(req):
                read_body(req)
                turns.mark_received(req)
                endpoint.handler(req, resp, **names)

        return dataclasses.replace(endpoint, handler=handle) if endpoint.body_bytes > LARGE_BYTES else endpoint

    def read(self, query: Callable[[JobStore, int], T]) -> T:
        """Call `query(store, now)` under the store lock and return its result."""
        server = self.server
        try:
            with server.executor.lock:
                return query(server.store, server.clock())
        except StoreUnavailableError as failure:
            # An outage of the database affects all requests, whereas a failed read must not make a local store
            # read-only.
            if server.store.is_remote:
                server.executor.fail(str(failure))
            raise _unavailable(server, str(failure)) from None
        except RejectedError as refused:
            raise to_http_error(refused) from None

    def read_pages(
        self, req: falcon.Request, resp: falcon.Response, read: PageReader[T], limit: int, after: str | None
    ) -> list[T]:
        """Collect up to `limit` items within the time budget, and link to the rest. Raise 400 for an invalid cursor."""
        found: list[T] = []
        for _ in time_slices():
            try:
                items, after = self.read(lambda store, now: read(store, now, after, limit - len(found)))  # noqa: B023
            except ValueError:
                raise falcon.HTTPBadRequest(description=INVALID_CURSOR) from None
            found += items
            if after is None or len(found) >= limit:
                break
        if after is not None:
            link_next_page(req, resp, after=after)
        return found

    def change(self, update: Callable[[JobStore, int], T]) -> T:
        """Call `update(store, now)` under the store lock, make its changes durable, and return its result."""
        server = self.server
        if server.executor.failed:
            raise _unavailable(server, server.executor.failed)
        try:
            with server.executor.lock:
                result = update(server.store, server.clock())
            server.executor.wake()
            server.store.sync()
        except StoreUnavailableError as failure:
            server.executor.fail(str(failure))
            raise _unavailable(server, str(failure)) from None
        except RejectedError as refused:
            raise to_http_error(refused) from None
        except InvalidJobError as error:
            raise falcon.HTTPBadRequest(description=str(error)) from None
        return result


def time_slices() -> Iterator[None]:
    """Pace a loop that processes many jobs in chunks, so that it uses at most half of the CPU time.

    Each iteration is followed by a sleep as long as the CPU time that it used. The loop ends after TIME_BUDGET_SECONDS.
    """
    until = time.monotonic() + TIME_BUDGET_SECONDS
    while True:
        before = time.thread_time()
        yield
        gevent.sleep(time.thread_time() - before)
        if time.monotonic() > until:
            return


def to_http_error(refused: RejectedError) -> falcon.HTTPError:
    """Convert a store rejection to the corresponding HTTP error."""
    return falcon.HTTPError(STATUS[refused.code], description=str(refused))


def describe_failure(server: TaskServer, reason: str) -> str:
    """Return a client-safe message for a store failure. Database errors are hidden, because they name hosts and
    roles.
    """
    return DATABASE_UNAVAILABLE if server.store.is_remote else f"the store is read-only: {reason}"


def _unavailable(server: TaskServer, reason: str) -> falcon.HTTPError:
    return falcon.HTTPServiceUnavailable(description=describe_failure(server, reason))


def require_found[T](found: T | None, resource: str) -> T:
    """Return `found`, or raise 404 if it is None."""
    if found is None:
        raise falcon.HTTPNotFound(description=f"no such {resource}")
    return found
