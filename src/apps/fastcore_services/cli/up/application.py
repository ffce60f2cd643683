"""The children of `fastcore up` that run application code: the user's commands, or the demo and its task worker."""

import contextlib
import functools
import os
import re
import shlex
import shutil
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from fastcore_client._shared.units import Address, parse_duration
from fastcore_services.cli.child_process import Child
from fastcore_services.cli.process_table import Row
from fastcore_services.cli.readiness import has_worker, passes_readyz
from fastcore_services.cli.up import tracing
from fastcore_services.cli.up.procfile import Command, Commands
from fastcore_services.common.process.helper_process import helper_command

EXIT_SECONDS = 10.0  # How long a process may take to exit after its own grace period.
GRACE_OPTION = re.compile(r"--(?:grace|graceful-timeout|timeout-graceful-shutdown)[= ]+(\S+)")
"""The options with which a task worker, gunicorn and uvicorn are given time to stop."""
SHELL_OPERATOR = re.compile(r"[;&|()`]")
DEMO_WORKER = "fastcore_services.demo.tasks:app"


@dataclass(frozen=True, slots=True)
class Application:
    """Creates the children for `commands`. They get the service URLs in `variables`."""

    commands: Commands
    variables: Mapping[str, str]
    in_production: bool

    def web(self, address: Address) -> Child:
        """Return the web process, which is asked to listen on `address`."""
        assert self.commands.web is not None
        child = self._user_command("web", self.commands.web, address.port)
        child.is_observed = True
        if self.in_production:
            child.environment = {**child.environment, **self._binding_variables(address)}
        else:
            child.is_main = True
        return child

    def others(self) -> list[Child]:
        """Return the Procfile's entries other than `web`."""
        entries = enumerate(self.commands.others.items(), 1)
        # These are the ports of honcho.
        return [self._user_command(name, command, 5000 + 100 * number) for number, (name, command) in entries]

    def demo(self, address: Address) -> Child:
        """Return the demo application."""
        command = ["fastcore", "demo", "--listen", str(address)]
        row = Row(role="application", command="fastcore demo", address=str(address))
        is_ready = functools.partial(has_worker, address)
        environment = {**self.variables, **tracing.application_variables("demo")}
        return Child("demo", command, [address], environment, is_ready, is_forked=True, row=row)

    def demo_worker(self, health: Address) -> Child:
        """Return the task worker of the demos."""
        options = "--pool=threads", "--grace=5s", f"--health={health}"
        command = helper_command("fastcore_services.cli.main", "worker", DEMO_WORKER, *options)
        row = Row(role="application", command=f"fastcore worker {DEMO_WORKER}", health=str(health))
        is_ready = functools.partial(passes_readyz, health)
        environment = {**self.variables, **tracing.application_variables("demo", "-worker")}
        return Child("worker", command, (), environment, is_ready, row=row)

    def _user_command(self, name: str, command: Command, port: int) -> Child:
        """Return a process that runs `command` in the user's own environment."""
        if isinstance(command, str):
            words = _shell_command(command)
            text = command
        else:
            words = command
            text = shlex.join(command)
        environment = {
            "PYTHONUNBUFFERED": "1",  # Python would buffer what the application prints, because its output is a pipe.
            **tracing.application_variables(Path.cwd().name, "" if name == "web" else f"-{name}"),
            **self.commands.dotenv,
            **self.variables,
            "PORT": str(port),
        }
        child = Child(name, words, (), environment, is_user_command=True)
        child.row = Row(role="application", command=text)
        child.stop_seconds = self._grace_seconds(text) + EXIT_SECONDS
        return child

    def _binding_variables(self, address: Address) -> dict[str, str]:
        """Return the variables that make the servers listen on `address` unless their command line says otherwise.

        uvicorn and Granian ignore PORT, and gunicorn would open it on all interfaces.
        """
        gunicorn_options = f"--bind={address} {self._user_variable('GUNICORN_CMD_ARGS')}"
        return {
            "GUNICORN_CMD_ARGS": gunicorn_options.strip(),
            "UVICORN_PORT": str(address.port),
            "GRANIAN_PORT": str(address.port),
        }

    def _grace_seconds(self, command: str) -> float:
        """Return the time to stop that the user has given to `command`, or 0 if it is unknown."""
        option = GRACE_OPTION.search(command)
        text = option[1] if option else self._user_variable("FASTCORE_WORKER_GRACE")
        if text.isdecimal():
            return int(text)
        with contextlib.suppress(ValueError):  # The program reports an invalid value itself.
            return parse_duration(text) / 1000
        return 0

    def _user_variable(self, name: str) -> str:
        return self.commands.dotenv.get(name, os.environ.get(name, ""))


def _shell_command(line: str) -> list[str]:
    """Return the command that runs `line`. A single program replaces the shell, so that its PID and exit are listed."""
    is_single_program = not SHELL_OPERATOR.search(line) and shutil.which(line.split()[0])
    return ["/bin/sh", "-c", f"exec {line}" if is_single_program else line]
