"""Measures for how long the web process has been silent, without running the application's views or filling its log."""

import argparse
import json
import time
from collections.abc import Callable

from fastcore_client._shared.exits import CommandError
from fastcore_client._shared.units import Address
from fastcore_services.cli.control_client import ControlClient
from fastcore_services.cli.readiness import WorkerProbe
from fastcore_services.gateway.config.model import Gateway

OVERDUE_SECONDS = 2.0
GATEWAY_SECONDS = 2.0  # The supervisor does nothing else while it waits for the gateway.


class Watchdog:
    """Keeps one probe on its way to `address`.

    A probe waits in the same queue as the requests, so that of a busy server can take any time. A response that the
    gateway has received meanwhile therefore also ends the silence.

    Args:
        count_responses: Returns the number of those responses, or None if it is unknown.
    """

    def __init__(self, address: Address, count_responses: Callable[[Address], int | None]):
        self.address = address
        self.has_answered = False
        """Whether the server has finished its start-up."""
        self._count_responses = count_responses
        self._probe = WorkerProbe(address)
        self._silent_since = time.monotonic()
        self._responses: int | None = None
        """The latest count during the present silence."""

    def close(self) -> None:
        self._probe.close()

    def measure_silence(self) -> float:
        """Return for how many seconds a sign of life has been due. If the probe has ended, send the next one."""
        outcome = self._probe.poll()
        if outcome != "pending":
            self._probe.close()
            self._probe = WorkerProbe(self.address)
        if outcome == "answered":
            self.has_answered = True
            self._responses = None
            self._silent_since = time.monotonic()
        is_overdue = self.has_answered and time.monotonic() - self._silent_since > OVERDUE_SECONDS
        if is_overdue and self._has_responded():
            self._silent_since = time.monotonic()
        return time.monotonic() - self._silent_since

    def _has_responded(self) -> bool:
        before = self._responses
        count = self._count_responses(self.address)
        if count is None:
            return False
        self._responses = count
        return before is not None and count > before


def count_responses(gateway: Gateway, address: Address) -> int | None:
    """Ask the gateway how many responses the upstreams with the target `address` have sent. None means unknown."""
    try:
        client = ControlClient(gateway, argparse.Namespace(tls=False, ca=None, cert=None), "gateway")
        with client.open("GET", "/upstreams", timeout=GATEWAY_SECONDS) as body:
            upstreams = json.load(body)
    except CommandError, OSError, ValueError:
        return None
    count = 0
    for upstream in upstreams:
        if any(target["address"] == str(address) for target in upstream["targets"]):
            count += sum(row["count"] for row in upstream["responses"] if row["source"] == "upstream")
    return count
