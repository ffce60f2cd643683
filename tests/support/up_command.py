"""Runs a `fastcore up` that does not compete with other tests for the services' default ports."""

import os
import shlex
import signal
import subprocess
import sys
import threading
from pathlib import Path

from tests.support import node
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

SCRIPT = """
import sys
from fastcore_services.cli.main import main
from fastcore_services.cli.up import services
services.ServiceAddresses.__new__.__defaults__ = tuple(services.Address("127.0.0.1", port) for port in {ports})
{prelude}
sys.exit(main())
"""


def up_command(listen: int, control: int, prelude: str = "") -> list[str]:
    """Return the command, given the two ports of the gateway. It first runs the Python code `prelude`."""
    script = SCRIPT.format(ports=free_ports(8), prelude=prelude)
    return [sys.executable, "-P", "-c", script, "up", f"--listen=127.0.0.1:{listen}", f"--control=127.0.0.1:{control}"]


DONE = "Ctrl-C stops everything."


class Up:
    """A running `fastcore up`, and the lines that it has printed."""

    def __init__(self, directory: Path, *flags: str, prelude: str = "", **environment: str):
        front, control = free_ports(2)
        self.front = f"http://127.0.0.1:{front}"
        self.directory = directory
        self.console = f"http://127.0.0.1:{control}"
        self.process = subprocess.Popen(
            [*up_command(front, control, prelude), *flags],
            cwd=directory,
            env={
                **os.environ,
                "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
                "FASTCORE_DEMO_MODULES": node.environment()["NODE_PATH"],
                **environment,
            },
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.lines: list[str] = []
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        # Six services have to start.
        try:
            eventually(lambda: DONE in self.lines or not self._reader.is_alive(), DONE, 6 * SECONDS)
            assert DONE in self.lines, "\n".join(self.lines)
        except BaseException:
            self.stop(signal.SIGKILL)
            raise

    def _read(self) -> None:
        assert self.process.stdout is not None
        with self.process.stdout:
            for line in self.process.stdout:
                self.lines.append(line.rstrip())

    def command(self, start: str) -> str:
        """Return the printed example command that begins with `start`."""
        [found] = [line.strip() for line in self.lines if line.strip().startswith(start)]
        return found

    @property
    def token(self) -> str:
        """The generated control token."""
        return (self.directory / "var/control.secret").read_text()

    def shell(self, command: str) -> str:
        """Run a command in a shell that has sourced var/env, and return its output."""
        script = f"source var/env; {command}"
        return subprocess.check_output(["bash", "-c", script], cwd=self.directory, text=True)

    def python(self, code: str) -> str:
        """Run Python code with the variables of var/env, and return its output."""
        return self.shell(shlex.join([sys.executable, "-c", code]))

    def admin(self, path: str) -> tuple[int, str]:
        """Send a GET request with the token to the console, and return the status and body of the response."""
        return self.curl(f"curl {self.console}{path}", "--oauth2-bearer", self.token)

    def curl(self, command: str, *more: str) -> tuple[int, str]:
        """Run a curl command in a shell, and return the status and body of the response."""
        line = shlex.join(["-s", "-w", "\n%{http_code}", *more])
        body, _, status = self.shell(f"{command} {line}").rpartition("\n")
        return int(status), body

    def stop(self, number: int = signal.SIGINT) -> int:
        """Send a signal and return the exit status."""
        self.process.send_signal(number)
        status = self.process.wait(6 * SECONDS)  # The six services stop one after another.
        self._reader.join(SECONDS)
        return status
