"""Requests and checks that the tests of local and shared rate limits have in common."""

import contextlib
import http.client
import json
from typing import Any

import http_sf

from tests.gateway.support.process import Gateway
from tests.support.http1 import Message
from tests.support.waiting import SECONDS


def parsed(message: Message, name: str) -> dict[str, dict[str, Any]]:
    """Parse a RateLimit header with an independent RFC 9651 parser, and return the parameters by policy name."""
    lines = message.fields.all(name)
    assert lines, message.fields
    items = http_sf.parse(", ".join(lines).encode(), tltype="list")
    assert all(isinstance(item, str) and not isinstance(item, http_sf.Token) for item, _ in items)
    assert len(dict(items)) == len(items)
    return dict(items)


def post_control(gateway: Gateway, path: str, body: Any, kind: str = "application/json") -> tuple[int, Any]:
    connection = http.client.HTTPConnection("127.0.0.1", gateway.control, timeout=SECONDS)
    with contextlib.closing(connection):
        connection.request("POST", path, body=json.dumps(body), headers={"Content-Type": kind})
        response = connection.getresponse()
        return response.status, json.loads(response.read())


def count(gateway: Gateway, limit: str, outcome: str) -> float:
    return gateway.metrics()[f'limit_requests_total{{limit="{limit}",outcome="{outcome}"}}']


def statuses(gateway: Gateway, *requests: bytes, source: str = "") -> list[int]:
    with gateway.connect(source) as client:
        codes = []
        for request in requests:
            client.send(request)
            codes.append(client.read_response().status)
        return codes


def check_bound(admitted: list[tuple[int, int]], rate: int, burst: int) -> None:
    """Assert that no interval admits more than `burst` plus `rate` per second.

    `admitted` holds the times, in nanoseconds, at which each admitted request was sent and its response arrived.
    """
    send_times = sorted(sent for sent, _ in admitted)
    for first in send_times[:: max(1, len(send_times) // 50)]:
        inside = sorted(received for sent, received in admitted if sent >= first)
        for n, last in enumerate(inside, 1):
            bound = burst + (last - first) * rate / 1e9
            assert n < bound + 1, f"{n} admitted in {(last - first) / 1e9:.3f} s: the bound is {bound:.1f}"
