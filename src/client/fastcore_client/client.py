"""Network client for the broker, with automatic reconnection and failover."""

import asyncio
import math
import os
import random
import socket
import ssl
import threading
import time
import weakref
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any, NoReturn, TypeVar

from fastcore_client._internal.async_connection import AsyncConnection
from fastcore_client._internal.connection import Connection
from fastcore_client._internal.failover import failover_for
from fastcore_client._internal.forks import after_fork
from fastcore_client._internal.handshake import RESPONSIVE_SECONDS, BaseConnection, ConnectionLostError
from fastcore_client._internal.operation import Operation, arun, run, step
from fastcore_client._internal.watcher import Watcher
from fastcore_client._shared.broker_address import Address, Brokers, describe, read_addresses
from fastcore_client._shared.requests import check_long_request, to_json
from fastcore_client.commands import WAIT_SECONDS, Commands, JobStatus, from_json
from fastcore_client.errors import RejectedError, UnavailableError
from fastcore_client.job import LARGE_BYTES, WORKFLOW_JOBTYPE, Job

# For each long-polling command, the maximum seconds for which the broker may delay its reply.
BLOCKING_SECONDS = {"FETCHB": 30.0, "CANCELLED": 30.0, "FETCH": 2.0, "TRACK": WAIT_SECONDS, "WATCH": WAIT_SECONDS}
# Fetch commands are not retried after a lost reply. The broker may already have reserved jobs for this worker, and a
# silent retry would hide from the caller that those jobs were never received.
NON_RETRYABLE = ("FETCHB", "FETCH")
RETRY_DELAYS = 0.05, 1.0  # Initial and maximum delay between connection attempts, in seconds.
# Minimum seconds allowed for each broker when the client's timeout is divided among several broker addresses.
ATTEMPT_SECONDS_MIN = 2.0
# A cancelled caller that has been connecting for this many seconds makes later calls try the next broker. Otherwise,
# callers whose own timeouts are shorter than the client's would never fail over.
STALLED_SECONDS = 0.5
LATE_SECONDS = 0.25  # A timer that runs this many seconds late shows that its event loop is busy.
# Maximum connections that block while waiting for job results. Beyond that, callers poll the job's status instead.
WAIT_CONNECTIONS_MAX = 64
LARGE_JOB_BYTES = 64 << 10
POLL_SECONDS = 0.1
# On each event loop, these commands have a connection of their own, so that a burst of them delays no enqueue.
SEPARATE_COMMANDS = ("CANCEL", "TRACK", "WATCH")
_LINE_FEED = ord("\n")

AsyncConnections = weakref.WeakValueDictionary[tuple[asyncio.AbstractEventLoop, str], AsyncConnection]
T = TypeVar("T")
C = TypeVar("C", Connection, AsyncConnection)

_deadline: ContextVar[float | None] = ContextVar("fastcore_client.deadline", default=None)
"""The monotonic time at which blocking calls raise TimeoutError, inside `Client.within_op`."""


class Client(Commands):
    """A thread-safe connection to a task broker, which reconnects and fails over to the next broker address.

    Concurrent calls share the connection and get their replies in order. A blocking fetch therefore delays all later
    calls, so use a separate client for fetching. A forked child opens its own connection. So does each
    event loop; its connections are closed with it. All clients of a process that have the same addresses fail over
    together.

    Args:
        url: One broker URL or a list of them, such as `tcp://:password@host:7419`. Defaults to FASTCORE_TASKS_URL, then
            to localhost.
        wid: The worker ID, which is required for fetching jobs. Several clients may share it.
        hello: Extra fields for the connection handshake, or a function that returns them for each new connection.
        timeout: Seconds that a call retries before it raises UnavailableError.
        tls: The context that verifies the brokers' certificates.
    """

    def __init__(
        self,
        url: Brokers = None,
        *,
        wid: str | None = None,
        hello: Mapping[str, Any] | Callable[[], Mapping[str, Any]] | None = None,
        timeout: float = 10.0,
        tls: ssl.SSLContext | None = None,
    ):
        self.addresses = read_addresses(url, tls)
        """The broker addresses in failover order."""
        self._failover = failover_for(self.addresses)
        self.wid = wid
        self.timeout = timeout
        self.tls = tls
        self._hello = hello or {}
        self._connection: Connection | None = None
        self._mutex = threading.Lock()
        self._idle_wait_clients: list[Client] = []
        self._waiting = 0
        self._async_connections = AsyncConnections()
        """The connections of each event loop. The loops own them; see `async_connection.py`."""
        self._watchers = weakref.WeakValueDictionary[asyncio.AbstractEventLoop, Watcher]()
        finalizer = weakref.finalize(self, _shut_down, self._async_connections)
        finalizer.atexit = False  # Other exit handlers may still enqueue jobs.
        _clients.add(self)

    def __reduce__(self) -> NoReturn:
        raise TypeError("cannot pickle 'Client' object: it holds connections to the broker")

    @property
    def address(self) -> Address:
        """The address of the broker in use."""
        return self.addresses[self._failover.index]

    def call(self, command: str, argument: bytes = b"", *, wait: float | None = None) -> bytes | None:
        """Send a command and return its reply. If the broker or its database is down, retry until the timeout.

        Args:
            wait: The seconds for which a long poll lets the broker delay its reply. The default is the command's
                maximum.

        Raises:
            RejectedError: The broker rejected the command.
            UnavailableError: No broker executed the command within the timeout, or the reply to a fetch was lost.
        """
        if _is_large_push(command, argument):
            with Client(self.addresses, timeout=self.timeout) as client:
                return client._call(command, argument, wait)
        return self._call(command, argument, wait)

    def _call(self, command: str, argument: bytes, wait: float | None) -> bytes | None:
        request = _encode_request(command, argument)
        started = time.monotonic()
        retries = None
        if wait is None:
            wait = BLOCKING_SECONDS.get(command, 0.0)
        deadline = _deadline.get()
        while True:
            connection = self._get_connection()
            try:
                reply: bytes | Exception | None = connection.request(request, wait, deadline)
            except (ConnectionLostError, UnavailableError) as error:
                reply = error.with_traceback(None)  # Its traceback would keep the connection alive in a cycle.
            except TimeoutError:
                self._fail_over(connection, "no response before the caller's deadline")
                raise
            if not isinstance(reply, Exception):
                return reply
            retries = retries or _Retries(self, command, started, wait if connection.was_opened else 0.0)
            pause = retries.after(connection, reply)
            if deadline is not None:
                remaining = deadline - time.monotonic()
                if remaining <= pause:  # There is no time for another attempt. Time out at the deadline, not earlier.
                    time.sleep(max(remaining, 0))
                    raise TimeoutError(str(reply))
            if pause:
                time.sleep(pause)

    async def acall(self, command: str, argument: bytes = b"") -> bytes | None:
        """Send a command like `call`, on the running event loop. A cancelled command may still be executed."""
        if _lacks_readers(asyncio.get_running_loop()):
            return await asyncio.to_thread(self.call, command, argument)
        if _is_large_push(command, argument):
            with Client(self.addresses, timeout=self.timeout) as client:
                return await client._acall(command, lambda _: argument)
        return await self._acall(command, lambda _: argument)

    async def _acall(self, command: str, argument_for: Callable[[AsyncConnection], bytes]) -> bytes | None:
        """Send a command with retries. `argument_for` builds its argument for the connection of each attempt."""
        started = time.monotonic()
        retries = None
        wait = BLOCKING_SECONDS.get(command, 0.0)
        while True:
            connection = self._get_async_connection(command)
            request = _encode_request(command, argument_for(connection))
            try:
                reply: bytes | Exception | None = await connection.request(request, wait)
            except (ConnectionLostError, UnavailableError) as error:
                reply = error.with_traceback(None)  # Its traceback would keep the connection alive in a cycle.
            except asyncio.CancelledError:
                # The caller has given up on a broker that has not completed the handshake. Let the next call try
                # another one.
                if not connection.was_opened and time.monotonic() - started >= STALLED_SECONDS:
                    self._fail_over(connection, "no response before the caller was cancelled")
                raise
            if not isinstance(reply, Exception):
                return reply
            retries = retries or _Retries(self, command, started, wait if connection.was_opened else 0.0)
            await asyncio.sleep(retries.after(connection, reply))

    def within_op(self, seconds: float, operation: Operation[T]) -> Operation[T]:
        """Execute an operation, and raise TimeoutError if it still waits for a silent broker after `seconds`."""
        return operation if seconds == math.inf else step(_run_within, self._arun_within, seconds, operation)

    async def _arun_within(self, seconds: float, operation: Operation[T]) -> T:
        """Execute an operation, and raise TimeoutError after `seconds`, or later if the broker is still replying."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def expire(due: float) -> None:
            """Trigger the timeout, unless there is a reason to wait longer. `due` is when this call was due."""
            nonlocal timer
            # As long as replies are arriving on the connection for status requests, the broker gets more time.
            connection = self._async_connections.get((loop, "TRACK"))
            extra_seconds = 0.0 if connection is None else connection.responsive_until - time.monotonic()
            if loop.time() - due > LATE_SECONDS:  # The loop is busy, so the broker may not be at fault.
                extra_seconds = RESPONSIVE_SECONDS
            if extra_seconds > 0:
                timer = loop.call_later(extra_seconds, expire, loop.time() + extra_seconds)
            else:
                timeout.reschedule(loop.time())

        async with asyncio.timeout(None) as timeout:  # It has no deadline until `expire` sets one.
            timer = loop.call_later(seconds, expire, loop.time() + seconds)
            try:
                return await arun(operation)
            finally:
                timer.cancel()

    def _fail_over(self, connection: BaseConnection, reason: object) -> None:
        """Stop using a connection that has failed, and switch to the next broker unless another caller has done so.

        Calls that are pending on the old connection can still get their replies, except for long polls.
        """
        with self._mutex:
            # A connection that `close` has dropped says nothing about its broker.
            was_in_use = self._connection is connection
            if was_in_use:
                self._connection = None
            for key, current in list(self._async_connections.items()):
                if current is connection:
                    was_in_use = True
                    del self._async_connections[key]
                    current.retire()
        if was_in_use:
            self._failover.report_failure(connection, reason)

    def beat(self, state: str = "", rss_kb: int = 0) -> tuple[str, list[str]]:
        """Send a worker heartbeat.

        Args:
            state: "quiet" if the worker has stopped fetching jobs, otherwise "".
            rss_kb: The worker's resident memory in KiB.

        Returns:
            The broker's instruction, and the ids of the worker's jobs that were cancelled. The instruction is ""
            (continue), "quiet" (stop fetching) or "terminate" (exit).
        """
        request = to_json({"wid": self.wid, "current_state": state, "rss_kb": rss_kb})
        reply = self.call("BEAT", request)
        if not reply or reply == b"OK":
            return "", []
        fields = from_json(reply, type=dict[str, Any])
        return fields.get("state", ""), fields.get("cancelled", [])

    def wait(self, jid: str, timeout: float = WAIT_SECONDS) -> JobStatus:
        """Wait up to `timeout` seconds for a job to end, and return its status. May return before the job has ended.

        The wait uses a dedicated connection, because it would delay all later replies on the shared one.
        """
        if timeout < WAIT_SECONDS:
            return super().wait(jid, timeout)
        with self._mutex:
            wait_client = self._idle_wait_clients.pop() if self._idle_wait_clients else None
            has_capacity = self._waiting < WAIT_CONNECTIONS_MAX
            if has_capacity:
                self._waiting += 1
        if not has_capacity:
            time.sleep(POLL_SECONDS)
            return self.track(jid)
        wait_client = wait_client or Client(self.addresses, timeout=self.timeout)
        try:
            # The base class's method sends the request. The client's own would look for yet another connection.
            return Commands.wait(wait_client, jid)
        finally:
            with self._mutex:
                self._waiting -= 1
                self._idle_wait_clients.append(wait_client)

    async def await_job(self, jid: str, timeout: float = WAIT_SECONDS) -> JobStatus:
        """Wait for a job to end like `wait`. All waiters of an event loop share one connection, and use no thread."""
        loop = asyncio.get_running_loop()
        if _lacks_readers(loop):
            return await asyncio.to_thread(self.wait, jid, timeout)
        with self._mutex:
            if (watcher := self._watchers.get(loop)) is None:
                watcher = Watcher(self._acall)
                self._watchers[loop] = watcher
        try:
            if (status := await watcher.wait(jid, timeout)) is not None:
                return status
        except RejectedError:  # The broker watches too many jobs. Poll instead.
            await asyncio.sleep(min(timeout, WAIT_SECONDS) * random.uniform(0.5, 1.0))  # noqa: S311
        return await arun(self.track_op(jid))

    def bye(self) -> None:
        """Deregister the worker and disconnect. The broker immediately requeues the worker's remaining jobs."""
        self.call("BYE")
        self.close()

    def close(self) -> None:
        """Close the connections to the broker, including those of event loops. This does not block.

        A `fetch` that is waiting for jobs raises UnavailableError. The client stays usable: the next call reconnects.
        """
        with self._mutex:
            connection = self._connection
            self._connection = None
            wait_clients = self._idle_wait_clients
            self._idle_wait_clients = []
            _shut_down(self._async_connections)
        if connection is not None:
            connection.close("the client closed the connection")
        for client in wait_clients:
            client.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def check_size(self, job: Job) -> None:
        """Raise TooLargeError if the broker would reject `job` for its size, without sending it.

        The broker announces its limit when a client connects. Only a large job makes the client connect to learn it.
        """
        command = "WORKFLOW PUSH" if job.jobtype == WORKFLOW_JOBTYPE else "PUSH"
        request = _encode_request(command, to_json(job))
        if len(request) > LARGE_JOB_BYTES and not self._get_connection().greeting:
            # This harmless request only opens the connection, which receives the greeting.
            self.call("TRACK", b"GET " + job.jid.encode())
        limit = self._get_connection().greeting.get("line_bytes")
        if limit is not None and len(request) > limit + 1:  # The broker does not count the line feed.
            check_long_request(request, limit, result_bytes=0)

    def _get_connection(self) -> Connection:
        """Return the shared blocking connection. If it has failed, replace it with one to the next broker."""
        connection = self._connection
        if connection is not None and connection.error is not None:
            self._fail_over(connection, connection.error)
        with self._mutex:
            if self._connection is None or self._connection.is_retired:
                self._connection = self._create_connection(Connection)
            return self._connection

    def _get_async_connection(self, command: str) -> AsyncConnection:
        """Return this event loop's connection for `command`. Each of SEPARATE_COMMANDS has one of its own."""
        purpose = command if command in SEPARATE_COMMANDS else ""
        key = asyncio.get_running_loop(), purpose
        connection = self._async_connections.get(key)
        if connection is not None and connection.error is not None:
            self._fail_over(connection, connection.error)
        elif connection is not None and not connection.is_retired:
            return connection
        with self._mutex:
            # Before opening another connection, close those whose event loops have been closed.
            for other in list(self._async_connections.values()):
                other.close_if_abandoned()
            connection = self._create_connection(AsyncConnection)
            self._async_connections[key] = connection
            return connection

    def _create_connection(self, connection_class: type[C]) -> C:
        """Return an unopened connection to the broker in use."""
        hello = {
            "v": 2,  # The version of Faktory's protocol.
            "fastcore": 1,  # The client uses fastcore's extensions of that protocol.
            "hostname": socket.gethostname(),
            "pid": os.getpid(),
            "labels": ["python"],
        }
        if self.wid:
            hello["wid"] = self.wid
        hello.update(self._hello() if callable(self._hello) else self._hello)
        # Split the timeout among the brokers, so that one unresponsive broker leaves time to try the others.
        equal_share = self.timeout / len(self.addresses)
        # With many brokers, a share may be too short to connect. The minimum still leaves time for a second attempt.
        shortest_attempt = min(self.timeout / 2, ATTEMPT_SECONDS_MIN)
        timeout = max(equal_share, shortest_attempt)
        return self._failover.connect(lambda index: connection_class(self.addresses[index], hello, timeout))

    def _after_fork(self) -> None:
        """Drop the connections that a forked child has inherited, so that it opens its own."""
        self._mutex = threading.Lock()  # Another thread may have held the lock during the fork.
        self._idle_wait_clients = []
        self._waiting = 0
        connection = self._connection
        self._connection = None
        if connection is not None:
            connection.close_after_fork()
        for inherited in list(self._async_connections.values()):
            inherited.close_after_fork()
        self._async_connections.clear()
        self._watchers.clear()


class _Retries:
    """Decides whether and when a failed call is repeated.

    Args:
        started: The monotonic time of the first attempt.
        wait: The seconds for which a healthy broker may have held that attempt. They do not count against the timeout.
    """

    def __init__(self, client: Client, command: str, started: float, wait: float):
        started = min(time.monotonic(), started + wait)
        self._client = client
        self._command = command
        self._deadline = started + client.timeout
        self._failures = 0
        # Retry immediately the first time, because the failure may only mean that the connection was stale.
        self._pause = 0.0

    def after(self, connection: BaseConnection, error: Exception) -> float:
        """Fail over, and return the seconds to wait before the next attempt. Raise if there must be none."""
        if isinstance(error, RejectedError) and error.code != "UNAVAILABLE":
            raise error
        client = self._client
        pause = self._pause
        client._fail_over(connection, error)
        self._failures += 1
        if isinstance(error, UnavailableError):
            # This broker's TLS certificate is invalid. Try the remaining brokers once each, and then give up.
            if self._failures >= len(client.addresses):
                raise error
            return 0.0
        # There is a pause only after each full round of the brokers.
        tried_all = self._failures % len(client.addresses) == 0
        next_attempt_at = time.monotonic() + (pause if tried_all else 0)
        # A command that is not safe to repeat may go to the next broker only if it cannot have been sent yet.
        must_not_repeat = self._command in NON_RETRYABLE and (connection.was_opened or tried_all)
        if next_attempt_at >= self._deadline or must_not_repeat:
            brokers = describe(sorted(client.addresses, key=str))
            raise UnavailableError(f"no response from the task queue at {brokers}: {error}")
        if not tried_all:
            return 0.0
        shortest, longest = RETRY_DELAYS
        self._pause = min(max(shortest, pause * 2), longest)
        # Random jitter keeps clients from reconnecting at the same time. It need not be cryptographically secure.
        return pause * random.uniform(0.5, 1.0)  # noqa: S311


def _lacks_readers(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether `loop` cannot watch a socket, like the default loop on Windows. Calls then use threads."""
    return type(loop).add_reader is asyncio.AbstractEventLoop.add_reader


def _run_within(seconds: float, operation: Operation[T]) -> T:
    token = _deadline.set(time.monotonic() + seconds)
    try:
        return run(operation)
    finally:
        _deadline.reset(token)


def _is_large_push(command: str, argument: bytes) -> bool:
    """Return whether a request needs a connection of its own, because the calls of other threads would wait for it."""
    return len(argument) > LARGE_BYTES and command in ("PUSH", "PUSHB", "WORKFLOW")


def _encode_request(command: str, argument: bytes) -> bytes:
    # A line break would start a second request, whose reply another caller would receive.
    if _LINE_FEED in argument:
        raise RejectedError(f"an id or name must not contain a line break: {command} {argument[:100]!r}")
    return b"%b %b\r\n" % (command.encode(), argument)


def _shut_down(connections: AsyncConnections) -> None:
    for connection in list(connections.values()):
        connection.shut_down()
    connections.clear()


_clients: "weakref.WeakSet[Client]" = weakref.WeakSet()


def _after_fork() -> None:
    for client in list(_clients):
        client._after_fork()


after_fork(_after_fork)
