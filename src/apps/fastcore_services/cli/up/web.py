"""Points the gateway and the process table at the web process."""

import logging
from abc import ABC, abstractmethod
from pathlib import Path

from fastcore_client._shared.units import Address
from fastcore_services.cli.process_table import State
from fastcore_services.cli.supervisor import Supervisor
from fastcore_services.cli.up.application import Application
from fastcore_services.cli.up.web_address import WebAddress
from fastcore_services.common.process import web_location

LISTEN_SECONDS = 10.0  # How long the start of the gateway waits for a development server to open its port.
WATCH_SECONDS = 2.0

log = logging.getLogger("fastcore")


class Web(ABC):
    """The web process of `application`.

    Args:
        offered: The address on which it is asked to listen.
        location: The file from which the gateway reads its address.
        is_fixed: Whether the user has chosen `offered`; see WebAddress.
    """

    def __init__(
        self, supervisor: Supervisor, application: Application, offered: Address, location: Path, *, is_fixed: bool
    ):
        self.child = application.web(offered)
        self._supervisor = supervisor
        self._application = application
        self._offered = offered
        self._location = location
        self._is_fixed = is_fixed
        self._published: Address | None = None
        web_location.write(location, None)

    @abstractmethod
    def start(self) -> None:
        """Start the process, and wait for a while until it serves."""

    def _publish(self, address: Address | None) -> None:
        """Point the gateway at `address`. Raises OSError."""
        if address != self._published:
            web_location.write(self._location, address)
            self._published = address

    def _report(self, state: State, address: Address | None) -> None:
        """Pass a change on to the gateway and to the process table."""
        try:
            self._publish(address)
        except OSError as error:  # The next report tries again.
            log.error("cannot tell the gateway where web listens: %s", error)
        row = self.child.row
        text = str(address) if address else None
        if (state, text) != (row.state, row.address):
            row.address = text
            self._supervisor.record(self.child, state)


class DevelopmentWeb(Web):
    """A development server, which reloads itself and may wait at a breakpoint for any time."""

    def start(self) -> None:
        self._finder = WebAddress(self._offered, is_fixed=self._is_fixed)
        self._supervisor.start(self.child)
        self._supervisor.wait_for(self._follow, LISTEN_SECONDS)
        self._supervisor.watch(self._check)

    def _check(self) -> float:
        self._follow()
        return WATCH_SECONDS

    def _follow(self) -> bool:
        """Report where the process listens, and return whether it does."""
        assert self.child.process is not None
        is_listening = self._finder.update(self.child.process.pid)
        self._report("running" if is_listening else "not listening", self._finder.found)
        return is_listening
