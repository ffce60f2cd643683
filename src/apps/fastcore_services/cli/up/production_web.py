"""Supervises the web process in production: replaces it when it freezes, and on a reload without losing a request."""

import contextlib
import functools
import logging
import time
from collections.abc import Callable
from pathlib import Path

from fastcore_client._shared.exits import CommandError
from fastcore_client._shared.units import Address
from fastcore_services.cli.supervisor import Supervisor, describe_exit
from fastcore_services.cli.up import tcp_table
from fastcore_services.cli.up.application import Application
from fastcore_services.cli.up.services import free_address
from fastcore_services.cli.up.web import Web
from fastcore_services.cli.up.web_server import WebServer
from fastcore_services.common.process import listeners

START_SECONDS = 30.0  # How long the start of the gateway waits for the web process.
SUCCESSOR_SECONDS = 300.0
FROZEN_SECONDS = 30.0  # This is gunicorn's default `timeout`.
# The seconds between two checks of a server.
RUNNING_PERIOD = 3.0
STARTING_PERIOD = 0.1
FAILING_PERIOD = 1.0
PORT_ADVICE = "make it listen on 127.0.0.1:$PORT"

log = logging.getLogger("fastcore")


class ProductionWeb(Web):
    """A server that is replaced when it freezes and on a reload. `count_responses` is that of Watchdog."""

    def __init__(
        self,
        supervisor: Supervisor,
        application: Application,
        offered: Address,
        location: Path,
        count_responses: Callable[[Address], int | None],
        *,
        is_fixed: bool,
    ):
        super().__init__(supervisor, application, offered, location, is_fixed=is_fixed)
        self._observe = functools.partial(WebServer, count_responses=count_responses, is_fixed=is_fixed)
        self._server: WebServer | None = None
        """The latest execution that has been observed. It may have ended."""

    def start(self) -> None:
        row = self.child.row
        self._supervisor.start(self.child)
        self._supervisor.watch(self._check)
        self._supervisor.wait_for(lambda: row.state != "starting", START_SECONDS)
        if row.state == "starting":
            log.warning("web does not answer yet; if it is not just slow to start, %s", PORT_ADVICE)
        elif row.state == "running" and self._has_fixed_port():
            log.warning("web has the fixed address %s, so HUP cannot reload it; %s", row.address, PORT_ADVICE)

    def reload(self, application: Application) -> None:
        """Start the current code beside the running server, and move the traffic to it once it answers.

        Raises CommandError if the new code does not serve. The running server then stays in service.
        """
        if self.child.row.pid is None or self.child.row.state == "starting":  # There is no traffic to move.
            self._configure(application, self._offered)
            self._supervisor.start(self.child)
            return
        is_same_command = application.commands.web == self._application.commands.web
        if self._is_fixed or (self._has_fixed_port() and is_same_command):
            message = f"web has the fixed address {self.child.row.address}, so no new process can start beside it"
            raise CommandError(f"{message}; {PORT_ADVICE}, or restart `fastcore up`")
        offered = free_address(self._offered.host)
        run = self._supervisor.launch(application.web(offered))
        successor = self._observe(run.process, offered)
        with contextlib.ExitStack() as undo:
            undo.callback(successor.close)
            undo.callback(run.kill)
            self._wait_for_successor(successor)
            previous = self._published
            try:
                self._publish(successor.address)
            except OSError as error:
                raise CommandError(f"cannot tell the gateway where the new web listens: {error}") from None
            undo.pop_all()
        self._follow(successor)
        self._configure(application, offered)
        self.child.row.address = str(successor.address)
        is_busy = functools.partial(tcp_table.has_connections, previous.port) if previous else None
        self._supervisor.replace(self.child, run, is_busy)
        log.info("web runs the new code on %s; the previous process finishes its requests", successor.address)

    def _wait_for_successor(self, successor: WebServer) -> None:
        """Return once `successor` answers on the port that it was offered. Raises CommandError if it does not."""

        def is_ready() -> bool:
            return successor.state == "running" and not successor.has_fixed_port

        def is_decided() -> bool:
            successor.update()
            has_failed = successor.process.poll() is not None or successor.exposed is not None
            return has_failed or is_ready() or self._supervisor.is_reload_pending

        self._supervisor.wait_for(is_decided, SUCCESSOR_SECONDS)
        status = successor.process.returncode
        if status is not None:
            raise CommandError(f"the new web ended during start-up ({describe_exit(status)}); its log has the cause")
        if successor.exposed:
            raise CommandError(f"the new web {_describe_exposure(successor.exposed)}")
        if is_ready():
            return
        if self._supervisor.is_reload_pending:
            raise CommandError("another HUP arrived before the new web answered")
        raise CommandError(f"the new web did not answer on $PORT within {SUCCESSOR_SECONDS:g} s")

    def _check(self) -> float:
        """Report the state of the process, and kill it if necessary. Return the seconds until the next check."""
        child = self.child
        assert child.process is not None
        if child.row.pid is None:
            self._prepare_restart()
            return RUNNING_PERIOD
        server = self._server
        if server is None or server.process is not child.process:
            server = self._observe(child.process, self._offered)
            self._follow(server)
        server.update()
        if server.exposed:
            self._supervisor.kill(child, f"killed because it {_describe_exposure(server.exposed)}", restarts=False)
        elif server.silent_seconds >= FROZEN_SECONDS:
            self._supervisor.kill(child, f"killed after {FROZEN_SECONDS:g} s without an answer", restarts=True)
        else:
            self._report(server.state, server.address)
            self._report_second_address(server.second_address)
        return _period(server, time.time() - child.row.started_at)

    def _report_second_address(self, address: Address | None) -> None:
        row = self.child.row
        text = str(address) if address else None
        if text != row.second_address:
            row.second_address = text
            self._supervisor.record(self.child, row.state)

    def _prepare_restart(self) -> None:
        """Keep the gateway and the next execution away from the port, which another program may take now."""
        self._report(self.child.row.state, None)
        if self._is_fixed:
            return
        try:
            listeners.probe([self._offered])
        except CommandError:
            self._configure(self._application, free_address(self._offered.host))

    def _configure(self, application: Application, offered: Address) -> None:
        """Set the command and the variables with which the process is restarted."""
        self._application = application
        self._offered = offered
        self.child.adopt_command(application.web(offered))

    def _follow(self, server: WebServer) -> None:
        if self._server is not None:
            self._server.close()
        self._server = server

    def _has_fixed_port(self) -> bool:
        return self._server is not None and self._server.has_fixed_port


def _period(server: WebServer, uptime: float) -> float:
    """Return the seconds until the next check of `server`."""
    if server.state == "starting":
        # Each check of a process that does not listen searches /proc, so they become rarer during a long start-up.
        return min(max(STARTING_PERIOD, uptime / 50), RUNNING_PERIOD)
    if server.state == "running":
        return RUNNING_PERIOD
    return FAILING_PERIOD


def _describe_exposure(address: Address) -> str:
    return f"listens on {address}, where clients can bypass the gateway; {PORT_ADVICE}"
