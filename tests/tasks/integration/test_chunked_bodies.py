"""The control planes read a chunked request body, which Node's `http.request` sends by default."""

import contextlib
import http.client
import json
from collections.abc import Iterator

import pytest

from fastcore_services.common.control.openapi import BODY_BYTES
from tests.tasks.support.broker_process import BrokerProcess


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    process = BrokerProcess(tmp_path_factory.mktemp("chunked") / "data")
    yield process
    process.stop()


def send_in_chunks(broker: BrokerProcess, method: str, path: str, body: bytes) -> tuple[int, bytes]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", broker.control)) as connection:
        connection.request(method, path, iter([body[:5], body[5:]]), {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, response.read()


@pytest.mark.parametrize("size", [1, 2 << 20])
def test_job_is_enqueued_whole(broker: BrokerProcess, size: int) -> None:
    job = {"jobtype": "t", "args": ["x" * size], "queue": f"size-{size}"}
    status, answer = send_in_chunks(broker, "POST", "/jobs", json.dumps(job).encode())
    assert status == 200, answer
    with broker.connect("worker") as worker:
        fetched = worker.fetch(f"size-{size}")
    assert fetched is not None and fetched["args"] == job["args"]


@pytest.mark.parametrize(("size", "expected"), [(BODY_BYTES, 204), (BODY_BYTES + 1, 413)])
def test_limit_of_the_endpoint_applies(broker: BrokerProcess, size: int, expected: int) -> None:
    status, answer = send_in_chunks(broker, "PUT", "/queues/a/limit", b'{"concurrency": 1}'.ljust(size))
    assert status == expected, answer
