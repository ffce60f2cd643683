"""Listeners are assigned to the addresses in the settings without exposing an address that has no credentials."""

from typing import Any
from unittest.mock import Mock

import pytest
from gunicorn.arbiter import Arbiter

from fastcore_services.listening import assign
from fastcore_services.units import parse_address


def listener(text: str) -> Any:
    address = parse_address(text)
    return Mock(text=text, getsockname=lambda: address.path or (address.host, address.port))


@pytest.mark.parametrize(
    "expected",
    [
        {"127.0.0.1:1": "127.0.0.1:1", "192.0.2.1:1": "192.0.2.1:1", "unix:/run/a": "unix:/run/a"},
        {"localhost:1": "127.0.0.1:1", "192.0.2.1:1": "192.0.2.1:1"},
        {"example.org:1": "192.0.2.1:1", "localhost:1": "127.0.0.1:1"},
        {"localhost:1": "127.0.0.1:1", "127.0.0.2:1": "127.0.0.2:1"},
        {"0.0.0.0:1": "[::]:1"},
    ],
)
@pytest.mark.parametrize("order", [list, reversed])
def test_each_address_gets_its_listener(expected: dict[str, str], order: Any) -> None:
    assigned = assign([listener(text) for text in order(expected.values())], map(parse_address, expected))
    assert {str(address): found.text for address, found in assigned.items()} == expected


@pytest.mark.parametrize(
    ("bound", "configured", "message"),
    [
        (["0.0.0.0:1"], ["127.0.0.1:1"], "not configured: 0.0.0.0:1; not inherited: 127.0.0.1:1"),
        (["0.0.0.0:1", "127.0.0.1:2"], ["127.0.0.1:2"], "not configured: 0.0.0.0:1; not inherited: none"),
        (["127.0.0.1:2"], ["127.0.0.1:1", "127.0.0.1:2"], "not configured: none; not inherited: 127.0.0.1:1"),
    ],
)
def test_mismatch_stops_the_service(
    bound: list[str], configured: list[str], message: str, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(SystemExit) as stopped:
        assign(map(listener, bound), map(parse_address, configured))
    assert stopped.value.code == Arbiter.WORKER_BOOT_ERROR
    assert message in caplog.text
