"""Network client for the broker, with automatic reconnection and failover."""

import asyncio
import os
import random
import socket
import ssl
import threading
import time
import weakref
from collections.abc import Callable, Mapping
from typing import Any

from fastcore.tasks._internal.address import Brokers, describe, read_addresses
from fastcore.tasks._internal.connection import Connection, ConnectionLostError
from fastcore.tasks._internal.values import to_json
from fastcore.tasks.commands import WAIT_SECONDS, Commands, JobStatus, from_json
from fastcore.tasks.errors import RejectedError, UnavailableError

# For each long-polling command, the maximum seconds for which the broker may delay its reply.
BLOCKING_SECONDS = {"FETCHB": 30.0, "FETCH": 2.0, "TRACK": WAIT_SECONDS}
# Fetch commands are not retried after a lost reply. The broker may already have reserved jobs for this worker, and a
# silent retry would hide from the caller that those jobs were never received.
NON_RETRYABLE = ("FETCHB", "FETCH")
RETRY_DELAYS = 0.05, 1.0  # Initial and maximum delay between connection attempts, in seconds.
# Minimum seconds allowed for each broker when the client's timeout is divided among several broker addresses.
ATTEMPT_SECONDS_MIN = 2.0
# Maximum connections that block while waiting for job results. Beyond that, callers poll the job's status instead.
WAIT_CONNECTIONS_MAX = 64
POLL_SECONDS = 0.1


class Client(Commands):
    """A thread-safe connection to a task broker, which reconnects and fails over to the next broker address.

    Concurrent calls share the connection and get their replies in order. A blocking fetch therefore delays all later
    calls, so use a separate client for fetching. A forked child opens its own connection.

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
        """The broker addresses in failover order, starting with the one in use."""
        self.wid, self.timeout, self.tls = wid, timeout, tls
        self._hello = hello or {}
        self._connection: Connection | None = None
        self._mutex = threading.Lock()
        self._idle_wait_clients: list[Client] = []
        self._waiting = 0
        _clients.add(self)

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        """Send a command and return its reply. If the broker or its database is down, retry until the timeout.

        Raises:
            RejectedError: The broker rejected the command.
            UnavailableError: No broker executed the command within the timeout, or the reply to a fetch was lost.
        """
        request = b"%b %b\r\n" % (command.encode(), argument)
        deadline = time.monotonic() + self.timeout
        failures = 0
        # Retry immediately the first time, because the failure may only mean that the connection was stale.
        pause = 0.0
        while True:
            connection = self._get_connection()
            try:
                reply = connection.request(request, BLOCKING_SECONDS.get(command, 0.0))
            except ConnectionLostError as lost:
                reason = str(lost)
            except UnavailableError:
                # This broker's TLS certificate is invalid. Try the remaining brokers once each, and then give up.
                self._fail_over(connection)
                if (failures := failures + 1) >= len(self.addresses):
                    raise
                continue
            else:
                if not isinstance(reply, RejectedError):
                    assert reply is None or isinstance(reply, bytes)
                    return reply
                if reply.code != "UNAVAILABLE":
                    raise reply
                reason = str(reply)
            self._fail_over(connection)
            failures += 1
            tried_all = failures % len(self.addresses) == 0
            if time.monotonic() + pause * tried_all >= deadline or (
                command in NON_RETRYABLE and (connection.was_opened or tried_all)
            ):
                brokers = describe(sorted(self.addresses, key=str))
                raise UnavailableError(f"no response from the task queue at {brokers}: {reason}")
            if tried_all:
                # Random jitter keeps clients from reconnecting at the same time. It need not be cryptographically
                # secure.
                time.sleep(pause * random.uniform(0.5, 1.0))  # noqa: S311
                pause = min(max(RETRY_DELAYS[0], pause * 2), RETRY_DELAYS[1])

    async def acall(self, command: str, argument: bytes = b"") -> bytes | None:
        """Send a command like `call`, without blocking the event loop."""
        return await asyncio.to_thread(self.call, command, argument)

    async def await_job(self, jid: str, timeout: float = WAIT_SECONDS) -> JobStatus:
        """Wait for a job to end like `wait`, without blocking the event loop."""
        return await asyncio.to_thread(self.wait, jid, timeout)

    def _fail_over(self, connection: Connection) -> None:
        """Switch to the next broker after `connection` has failed, unless another thread has already switched.

        The old connection is not closed, so calls that are pending on it can still get their replies.
        """
        with self._mutex:
            if self._connection is connection:
                self._advance()

    def _advance(self) -> None:
        self._connection, self.addresses = None, (*self.addresses[1:], self.addresses[0])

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
            self._waiting += has_capacity
        if not has_capacity:
            time.sleep(POLL_SECONDS)
            return self.track(jid)
        wait_client = wait_client or Client(self.addresses, timeout=self.timeout)
        try:
            return Commands.wait(wait_client, jid)
        finally:
            with self._mutex:
                self._waiting -= 1
                self._idle_wait_clients.append(wait_client)

    def bye(self) -> None:
        """Deregister the worker and disconnect. The broker immediately requeues the worker's remaining jobs."""
        self.call("BYE")
        self.close()

    def close(self) -> None:
        """Close the connections to the broker.

        A `fetch` that is waiting for jobs raises UnavailableError. The client stays usable: the next call reconnects.
        """
        with self._mutex:
            connection, self._connection = self._connection, None
            wait_clients, self._idle_wait_clients = self._idle_wait_clients, []
        if connection is not None:
            connection.close("the client closed the connection")
        for client in wait_clients:
            client.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _get_connection(self) -> Connection:
        with self._mutex:
            if self._connection is not None and self._connection.error is not None:
                self._advance()
            if self._connection is None:
                hello = {
                    "v": 2,
                    "fastcore": 1,
                    "hostname": socket.gethostname(),
                    "pid": os.getpid(),
                    "labels": ["python"],
                    **({"wid": self.wid} if self.wid else {}),
                    **(self._hello() if callable(self._hello) else self._hello),
                }
                # Split the timeout among the brokers, so that one unresponsive broker leaves time to try the others.
                timeout = max(self.timeout / len(self.addresses), min(self.timeout / 2, ATTEMPT_SECONDS_MIN))
                self._connection = Connection(self.addresses[0], hello, timeout)
            return self._connection

    def _after_fork(self) -> None:
        self._mutex = threading.Lock()  # Another thread may have held the lock during the fork.
        self._idle_wait_clients, self._waiting = [], 0
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close_after_fork()


_clients: "weakref.WeakSet[Client]" = weakref.WeakSet()


def _after_fork() -> None:
    for client in list(_clients):
        client._after_fork()


os.register_at_fork(after_in_child=_after_fork)
