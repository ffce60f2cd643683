"""Runs `fastcore up --production`, and observes its process table and its site."""

import collections
import contextlib
import http.client
import json
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from tests.support.processes import command_line
from tests.support.up_command import Up
from tests.support.waiting import SECONDS, eventually

NO_SERVICES = "--without=tasks,realtime,kv"


@contextlib.contextmanager
def production(directory: Path, procfile: str, *flags: str, **options: str) -> Iterator[Up]:
    """Run the lines of `procfile`. `options` are those of Up."""
    (directory / "Procfile").write_text(procfile)
    up = Up(directory, "--production", *flags, FASTCORE_WORKER_CONCURRENCY="1", **options)
    try:
        yield up
    finally:
        status = up.stop()
        print("\n".join(up.lines[-300:]))  # pytest shows it if the test fails.
        assert status in (0, -signal.SIGKILL)


def row(up: Up, name: str = "web") -> Any:
    rows = json.loads((up.directory / "var/processes.json").read_text())["processes"]
    return next(each for each in rows if each["name"] == name)


def wait_for_state(up: Up, state: str, seconds: float = 3 * SECONDS) -> Any:
    """Return the row of the web process once it has `state`."""
    return eventually(lambda: (web := row(up))["state"] == state and web, f"web is {state}", seconds)


def wait_for_end(pid: int) -> None:
    eventually(lambda: not command_line(pid), f"process {pid} has ended", 3 * SECONDS)


def deploy(up: Up) -> int:
    """Send HUP, and return the ID of the previous web process once it has been replaced."""
    previous = int(row(up)["pid"])
    up.process.send_signal(signal.SIGHUP)
    eventually(lambda: row(up)["pid"] != previous, "web has been replaced", 6 * SECONDS)
    return previous


def connect(up: Up) -> contextlib.closing[http.client.HTTPConnection]:
    return contextlib.closing(http.client.HTTPConnection(urlsplit(up.front).netloc, timeout=6 * SECONDS))


def fetch(up: Up, path: str, method: str = "GET") -> tuple[int, str]:
    with connect(up) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        return response.status, response.read().decode()


class Load:
    """A context manager whose clients repeat a request. Each also notes the state of the web process."""

    def __init__(self, up: Up, path: str, clients: int = 4):
        self.results: list[int | str] = []
        """The status or the error of each request."""
        self.states: set[str] = set()
        self._up = up
        self._path = path
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run) for _ in range(clients)]

    def __enter__(self) -> Load:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def wait_for_more(self, count: int = 20) -> None:
        wanted = len(self.results) + count
        eventually(lambda: len(self.results) >= wanted, f"{count} more responses", 3 * SECONDS)

    def assert_undisturbed(self) -> None:
        assert set(self.results) == {200}, collections.Counter(self.results)
        assert self.states == {"running"}

    def _run(self) -> None:
        with connect(self._up) as connection:
            while not self._stop.wait(0.005):
                try:
                    connection.request("GET", self._path)
                    response = connection.getresponse()
                    response.read()
                    self.results.append(response.status)
                except (OSError, http.client.HTTPException) as error:
                    self.results.append(repr(error))
                    connection.close()
                self.states.add(row(self._up)["state"])
