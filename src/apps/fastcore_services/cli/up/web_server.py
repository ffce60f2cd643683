"""Observes one execution of the web command in production."""

import re
import subprocess
from collections.abc import Callable

from fastcore_client._shared.units import Address
from fastcore_services.cli.process_table import State
from fastcore_services.cli.up.busy_gunicorn import BusyGunicorn
from fastcore_services.cli.up.watchdog import Watchdog
from fastcore_services.cli.up.web_address import WebAddress, find_public_address

SILENT_SECONDS = 8.0  # The probe may have been sent up to one period after the server froze.
PORT_VARIABLE = re.compile(r"\$\{?PORT\b")
INFORMED_SERVER = re.compile(r"\b(?:gunicorn|uvicorn|granian)\b")  # A variable of its own tells it the offered port.
ADDRESS_OPTION = re.compile(r"\s(?:-b|--bind|--port)|_PORT=")


class WebServer:
    """The server in the group of `process`, which has been offered the address `offered`. See WebAddress."""

    def __init__(
        self,
        process: subprocess.Popen[bytes],
        offered: Address,
        count_responses: Callable[[Address], int | None],
        *,
        is_fixed: bool,
    ):
        self.process = process
        self.state: State = "starting"
        self.silent_seconds = 0.0
        """How long the server has not answered. This is 0 while it starts, which may take any time, or is busy."""
        self.second_address: Address | None = None
        """Another port that other machines could reach when the server first answered. It may be an exporter's."""
        self._offered = offered
        self._is_fixed = is_fixed
        self._count_responses = count_responses
        self._finder = WebAddress(offered, is_fixed=is_fixed, takes_offer=_takes_offer(process))
        self._watchdog: Watchdog | None = None
        self._busy_gunicorn: BusyGunicorn | None = None

    @property
    def address(self) -> Address | None:
        """Where the server listens, or has listened last."""
        return self._finder.found

    @property
    def exposed(self) -> Address | None:
        """The address at which other machines can reach the server, if there is one."""
        return self._finder.exposed

    @property
    def has_fixed_port(self) -> bool:
        """Whether the server listens on a port of its own choice, which no second execution could open."""
        return self._is_fixed or (self.address is not None and self.address.port != self._offered.port)

    def close(self) -> None:
        if self._watchdog is not None:
            self._watchdog.close()

    def update(self) -> None:
        """Update the attributes, without waiting for the server."""
        is_listening = self._finder.update(self.process.pid)
        if self.address is not None and (self._watchdog is None or self._watchdog.address != self.address):
            self.close()
            self._watchdog = Watchdog(self.address, self._count_responses)
        if self._watchdog is None:
            return
        silent_seconds = self._watchdog.measure_silence()
        if not self._watchdog.has_answered:
            self.state = "starting"
            self.silent_seconds = 0
            return
        if self.state == "starting" and not self._is_fixed:
            self.second_address = find_public_address(self.process.pid)
        if silent_seconds < SILENT_SECONDS:
            self._busy_gunicorn = None
        elif self._is_busy(self._watchdog.address):
            silent_seconds = 0
        self.silent_seconds = silent_seconds
        if not is_listening:
            self.state = "not listening"
        elif silent_seconds >= SILENT_SECONDS:
            self.state = "not responding"
        else:
            self.state = "running"

    def _is_busy(self, address: Address) -> bool:
        if self._busy_gunicorn is None:
            self._busy_gunicorn = BusyGunicorn(self.process.pid, address.port)
        return self._busy_gunicorn.explains_silence()


def _takes_offer(process: subprocess.Popen[bytes]) -> bool:
    """Return whether the command shows that its server will listen on the offered port."""
    assert isinstance(process.args, list | tuple)
    command = " ".join(map(str, process.args))
    if PORT_VARIABLE.search(command):
        return True
    return bool(INFORMED_SERVER.search(command)) and not ADDRESS_OPTION.search(command)
