"""The sender divides the streams of a process among requests."""

import json
import queue
from collections.abc import Iterator
from typing import Any, cast

import pytest

from fastcore_client.realtime.errors import RealtimeUnavailableError
from fastcore_client.realtime.outbox import Outbox
from fastcore_client.realtime.sender import BYTES_MAX, REQUEST_BATCHES, Sender
from fastcore_client.realtime.server_api import ServerApi

HANG_SECONDS = 30


class HeldApi:
    """Holds each request until the test has decided its reply."""

    def __init__(self) -> None:
        self._requests: queue.Queue[list[dict[str, Any]]] = queue.Queue()
        self.will_succeed: queue.Queue[bool] = queue.Queue()

    def call(self, method: str, request: bytes) -> dict[str, Any]:
        batches = json.loads(request)["batches"]
        self._requests.put(batches)
        if not self.will_succeed.get():
            raise RealtimeUnavailableError("the test has refused the request")
        receipts = [{"next": batch.get("start", 0) + len(batch["events"])} for batch in batches]
        return {"max_bytes": BYTES_MAX, "receipts": receipts}

    def next_request(self) -> dict[str, list[str]]:
        """Return the events of each stream in the next request."""
        return {batch["name"]: batch["events"] for batch in self._requests.get(timeout=HANG_SECONDS)}


@pytest.fixture
def api() -> HeldApi:
    return HeldApi()


@pytest.fixture
def last_outbox(api: HeldApi) -> Iterator[Outbox]:
    """Start sending one event for each of several streams, and return the only one that misses the first request."""
    sender = Sender(cast("ServerApi", api))
    outboxes = [Outbox(str(number), attempt=1) for number in range(REQUEST_BATCHES + 1)]
    for outbox in outboxes:
        outbox.add(b'"first"', BYTES_MAX)
        sender.wake(outbox)
    sender.thread.start()
    yield outboxes[-1]
    sender.retire()
    api.will_succeed.put(False)
    sender.thread.join()


def test_later_request_has_the_events_that_were_written_during_an_earlier_one(
    api: HeldApi, last_outbox: Outbox
) -> None:
    assert len(api.next_request()) == REQUEST_BATCHES
    last_outbox.add(b'"second"', BYTES_MAX)
    api.will_succeed.put(True)
    assert api.next_request() == {last_outbox.name: ["first", "second"]}


def test_failure_of_a_later_request_repeats_only_its_batches(api: HeldApi, last_outbox: Outbox) -> None:
    for will_succeed in (True, False):
        api.next_request()
        api.will_succeed.put(will_succeed)
    assert api.next_request() == {last_outbox.name: ["first"]}
