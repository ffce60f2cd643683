"""Load for the example application of the Compose projects, and the check that no acknowledged order is lost."""

import http.client
import itertools
import json
import re
import threading
import time
from collections import Counter, deque
from collections.abc import Iterable

import msgspec

from tests.realtime.support.recording_clients import RecordingClients
from tests.support.waiting import eventually

CUSTOMERS = 4
SUBSCRIBERS = 10
KINDS = ("websocket/json", "websocket/protobuf", "http_stream/json", "sse/json")
RECOVERY_SECONDS = 120.0
KEEP_EVERY = 50
"""One of this many orders is not deleted, so that it must survive all later faults. The earliest orders are kept too."""
SHIPPED = re.compile(r"shipped order (\d+)")


class OrderResult(msgspec.Struct):
    acknowledged: int
    missing: list[int]
    """Acknowledged orders that the key-value store did not have, or whose last update it lost."""
    unshipped: list[int]
    """Acknowledged orders whose job never completed."""
    repeated_jobs: int
    missed_deliveries: int
    repeated_deliveries: int
    failed_recoveries: int
    is_order_consistent: bool
    """Whether all subscribers received the publications in the same order."""
    errors: dict[str, int]
    """The number of requests that had to be repeated, by status or exception."""
    longest_wait: float
    """The longest time until an order was acknowledged, in seconds."""


class Orders:
    """Places about `per_second` orders through the gateway at `port`, and verifies and deletes them once shipped."""

    def __init__(self, port: int, per_second: float):
        self._port = port
        self._connections: list[http.client.HTTPConnection] = []
        self._interval = CUSTOMERS / per_second
        self._numbers = itertools.count()
        self._acknowledged: list[int] = []
        self._unverified = deque[int]()
        self._verified: set[int] = set()
        self._missing: list[int] = []
        self._kept: list[int] = []
        self._longest_wait = 0.0
        self._stopping = threading.Event()
        self._finished = threading.Event()
        self.errors = Counter[str]()
        _, body = self._request(self._connection(), "GET", "/token")
        self._subscribers = RecordingClients(port, token=json.loads(body)["token"])
        self._subscribers.subscribe(SUBSCRIBERS, KINDS, ["orders"])
        self.errors.clear()
        self._customers = [threading.Thread(target=self._place, daemon=True) for _ in range(CUSTOMERS)]
        self._verifiers = [threading.Thread(target=self._verify, daemon=True) for _ in range(CUSTOMERS)]
        for thread in (*self._customers, *self._verifiers):
            thread.start()

    def _connection(self) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=15)
        self._connections.append(connection)
        return connection

    def close(self) -> None:
        """Stop all clients, also if the scenario has failed."""
        self._stopping.set()
        self._finished.set()
        for thread in (*self._customers, *self._verifiers):
            thread.join()
        for connection in self._connections:
            connection.close()
        self._subscribers.close()

    def _request(self, connection: http.client.HTTPConnection, method: str, path: str) -> tuple[int, bytes]:
        """Repeat a request until its status is below 500."""
        deadline = time.monotonic() + RECOVERY_SECONDS
        while True:
            try:
                connection.request(method, path)
                response = connection.getresponse()
                body = response.read()
                if response.status < 500:
                    return response.status, body
                error = str(response.status)
            except (OSError, http.client.HTTPException) as exception:
                connection.close()
                error = type(exception).__name__
            self.errors[error] += 1
            assert time.monotonic() < deadline, f"{method} {path} keeps failing with {error}"
            time.sleep(0.2)

    def _place(self) -> None:
        connection = self._connection()
        due = time.monotonic()
        while not self._stopping.wait(due - time.monotonic()):
            number = next(self._numbers)
            began = time.monotonic()
            due = began + self._interval
            status, body = self._request(connection, "PUT", f"/orders/{number}")
            assert status == 202, (status, body)
            self._longest_wait = max(self._longest_wait, time.monotonic() - began)
            self._acknowledged.append(number)
            self._unverified.append(number)

    def _verify(self) -> None:
        """Delete most shipped orders, so that the growth of the stored data does not look like a leak."""
        connection = self._connection()
        while not self._finished.is_set():
            try:
                number = self._unverified.popleft()
            except IndexError:
                self._finished.wait(0.2)
                continue
            status, body = self._request(connection, "GET", f"/orders/{number}")
            assert status in (200, 404), (status, body)
            if status == 404:
                self._missing.append(number)
            elif json.loads(body)["state"] == "shipped":
                if number < KEEP_EVERY or number % KEEP_EVERY == 0:
                    self._kept.append(number)
                else:
                    self._request(connection, "DELETE", f"/orders/{number}")
            else:
                self._unverified.append(number)
                self._finished.wait(0.02)
                continue
            self._verified.add(number)

    def wait_for_progress(self) -> None:
        """Wait until an order that is placed after this call has been shipped, and has reached every subscriber."""
        number = next(self._numbers)

        def has_progressed() -> bool:
            assert all(thread.is_alive() for thread in (*self._customers, *self._verifiers)), "a client has failed"
            return not self._subscribers.do("before", number)

        eventually(has_progressed, "new orders to be announced", RECOVERY_SECONDS)

    def finish(self) -> None:
        """Stop placing orders, and wait for the remaining jobs. `result` reports those that did not complete."""
        self._stopping.set()
        for thread in self._customers:
            thread.join()
        deadline = time.monotonic() + RECOVERY_SECONDS
        while time.monotonic() < deadline and not (
            len(self._verified) == len(self._acknowledged)
            and all(sum(map(len, log["runs"])) >= len(self._acknowledged) for log in self._subscribers.do("logs"))
        ):
            time.sleep(0.5)
        self._finished.set()
        connection = self._connection()
        for number in self._kept:
            status, body = self._request(connection, "GET", f"/orders/{number}")
            assert status in (200, 404), (status, body)
            if status == 404 or json.loads(body)["state"] != "shipped":
                self._missing.append(number)

    def result(self, worker_logs: Iterable[str]) -> OrderResult:
        logs = self._subscribers.do("logs")
        acknowledged = set(self._acknowledged)
        received = [[number for run in log["runs"] for number in run] for log in logs]
        runs = Counter(number for log in worker_logs for number in SHIPPED.findall(log))
        assert runs, "the workers must log their jobs"
        return OrderResult(
            acknowledged=len(acknowledged),
            missing=self._missing,
            unshipped=sorted(acknowledged - self._verified),
            repeated_jobs=sum(count > 1 for count in runs.values()),
            missed_deliveries=sum(len(acknowledged - set(numbers)) for numbers in received),
            repeated_deliveries=sum(len(numbers) - len(set(numbers)) for numbers in received),
            failed_recoveries=sum(len(log["runs"]) - 1 for log in logs),
            is_order_consistent=all(numbers == received[0] for numbers in received),
            errors=dict(self.errors),
            longest_wait=round(self._longest_wait, 1),
        )
