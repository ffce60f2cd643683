"""Listeners are assigned to the addresses in the settings without exposing an address that has no credentials."""

from typing import Any
from unittest.mock import Mock

import pytest
from gunicorn.arbiter import Arbiter

from fastcore_client._shared.units import parse_address
from fastcore_services.common.process.listeners import assign_addresses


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
        {"myhost:1": "127.0.1.1:1", "localhost:1": "127.0.0.1:1"},
        {"0.0.0.0:1": "[::]:1"},
        {"unix:/run//./a": "unix:/run/a"},
    ],
)
@pytest.mark.parametrize("order", [list, reversed])
def test_each_configured_address_is_assigned_its_listening_socket(
    expected: dict[str, str], order: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("socket.gethostbyname", {"localhost": "127.0.0.1"}.get)
    assigned = assign_addresses([listener(text) for text in order(expected.values())], map(parse_address, expected))
    assert {found.text: address for found, address in assigned.items()} == {
        bound: parse_address(configured) for configured, bound in expected.items()
    }


@pytest.mark.parametrize("configured", ["127.0.0.1:1", "localhost:1", "0.0.0.0:2", "unix:/run/a"])
def test_worker_fails_to_boot_if_it_is_given_a_listening_socket_for_an_unconfigured_address(
    configured: str, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(SystemExit) as stopped:
        assign_addresses([listener("0.0.0.0:1")], [parse_address(configured)])
    assert stopped.value.code == Arbiter.WORKER_BOOT_ERROR
    assert "the settings do not name: 0.0.0.0:1" in caplog.text


def test_configured_address_without_a_listening_socket_is_logged_as_not_served(
    caplog: pytest.LogCaptureFixture,
) -> None:
    served = parse_address("0.0.0.0:1")
    missing = parse_address("127.0.0.1:2")
    assert list(assign_addresses([listener(str(served))], [served, missing]).values()) == [served]
    assert "127.0.0.1:2 is not served" in caplog.text
