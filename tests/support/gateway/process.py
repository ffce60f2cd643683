"""A real gateway process with its log, its control plane and connections to its data plane.

FASTCORE_TEST_ASAN=1 runs the gateway with the sanitized build that `make asan` leaves in build/asan/lib.
"""

import collections
import contextlib
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.http1 import Message, Wire
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually

ASAN = os.environ.get("FASTCORE_TEST_ASAN") == "1"
HOOKS_DIRECTORY = Path(__file__).parent
"""The value of `hooks.folder` under which a gateway finds the module hook_functions."""


def _environment() -> dict[str, str]:
    environ = {name: value for name, value in os.environ.items() if not name.startswith("FASTCORE_")}
    environ["PYTHONUNBUFFERED"] = "1"
    if ASAN:
        libraries = [
            subprocess.run(
                ["gcc", f"-print-file-name={name}"], capture_output=True, text=True, check=True
            ).stdout.strip()
            for name in ("libasan.so", "libstdc++.so")
        ]
        environ |= {
            "LD_PRELOAD": " ".join(libraries),
            "PYTHONMALLOC": "malloc",
            "ASAN_OPTIONS": "detect_leaks=0:abort_on_error=1",
            "UBSAN_OPTIONS": "print_stacktrace=1",
            "PYTHONPATH": f"{ROOT / 'build/asan/lib'}:{ROOT}",
        }
    return environ


class Gateway:
    """A gateway process. `settings` is YAML without listen and control, which are chosen here.

    Its output is read as it comes: `log` are its own lines, `access` the access log's objects when that goes to "-".
    """

    def __init__(
        self,
        folder: Path,
        settings: str,
        *,
        workers: int = 1,
        ready: bool = True,
        limit: Callable[[], None] | None = None,
    ):
        self.port, self.control = free_ports(2)
        self.file = folder / f"gateway-{self.port}.yaml"
        self.workers = workers
        self.write(settings)
        self.log: list[str] = []
        self.access: list[dict[str, Any]] = []
        self._changed = threading.Condition()
        self.process = subprocess.Popen(
            [sys.executable, "-m", "fastcore_services.cli.main", "gateway", "-c", str(self.file)],
            env=_environment(),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            preexec_fn=limit,
            start_new_session=True,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        if ready:
            try:
                self.wait_log("Listening at")
                eventually(lambda: self.get("/readyz")[0] == 200, "ready")
            except BaseException:
                self.stop()
                raise

    def text(self, settings: str) -> str:
        """The whole file."""
        return (
            f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{self.control}'\n"
            f"workers: {self.workers}\n{settings}"
        )

    def write(self, settings: str) -> None:
        self.file.write_text(self.text(settings))

    def _read(self) -> None:
        assert self.process.stdout is not None
        for raw in self.process.stdout:
            line = raw.decode()
            with self._changed:
                if line.startswith('{"time"'):
                    self.access.append(json.loads(line))
                else:
                    self.log.append(line)
                self._changed.notify_all()
        self.process.wait()
        with self._changed:
            self._changed.notify_all()

    def wait_log(self, text: str, times: int = 1) -> None:
        with self._changed:
            found = self._changed.wait_for(
                lambda: sum(text in line for line in self.log) >= times or self.process.poll() is not None, SECONDS
            )
            found = found and sum(text in line for line in self.log) >= times
            assert found, f"{text!r} never came:\n" + "".join(self.log)

    def next_access(self) -> dict[str, Any]:
        """The oldest line of the access log not taken yet."""
        with self._changed:
            assert self._changed.wait_for(lambda: self.access, SECONDS), "no line in the access log"
            return self.access.pop(0)

    def access_of(self, path: str) -> dict[str, Any]:
        """The line for a path; those before it are dropped."""
        while (line := self.next_access())["path"] != path:
            pass
        return line

    # --- control plane ---

    def get(self, path: str, **headers: str) -> tuple[int, Any]:
        connection = http.client.HTTPConnection("127.0.0.1", self.control, timeout=SECONDS)
        with contextlib.closing(connection):
            connection.request("GET", path, headers=headers)
            answer = connection.getresponse()
            body = answer.read().decode()
            is_json = "json" in (answer.getheader("content-type") or "")
            return answer.status, json.loads(body) if is_json else body

    def figures(self) -> dict[str, float]:
        """Every sample of /metrics by its name with labels; sums over labels stand under the bare name."""
        figures: dict[str, float] = collections.defaultdict(float)
        for line in self.get("/metrics")[1].splitlines():
            if not line.startswith("#"):
                name, value = line.rsplit(" ", 1)
                figures[name.removeprefix("fastcore_gateway_")] += float(value)
                if "{" in name:
                    figures[name.partition("{")[0].removeprefix("fastcore_gateway_")] += float(value)
        return figures

    def quiet(self) -> None:
        """Waits until no exchange is under way and nobody waits."""
        eventually(
            lambda: (figures := self.figures())["active_requests"] == 0 and figures["waiting_requests"] == 0,
            "all exchanges over",
        )

    @property
    def worker(self) -> int:
        return int(self.get("/status")[1]["workers"][0]["pid"])

    def resident(self, pid: int) -> int:
        """Resident memory of a worker in bytes, without pages of files."""
        text = Path(f"/proc/{pid}/status").read_text()
        return int(re.findall(r"RssAnon:\s+(\d+) kB", text)[0]) * 1024

    # --- data plane ---

    def connect(self, source: str = "", receive_buffer: int = 0) -> Wire:
        """A connection; from another loopback address than 127.0.0.1 if `source` says so."""
        sock = socket.socket()
        if source:
            sock.bind((source, 0))
        if receive_buffer:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
        sock.settimeout(SECONDS)
        sock.connect(("127.0.0.1", self.port))
        return Wire(sock)

    def ask(self, request: bytes, method: str = "GET") -> Message:
        """One request on a connection of its own."""
        with self.connect() as client:
            client.send(request)
            return client.read_response(method)

    def stop(self, number: int = signal.SIGTERM) -> int:
        if self.process.poll() is None:
            self.process.send_signal(number)
        try:
            status = self.process.wait(SECONDS)
        except subprocess.TimeoutExpired:
            raise AssertionError("the gateway did not stop:\n" + "".join(self.log)) from None
        finally:
            # Whoever is left (an upgraded master, workers of a killed one) holds the pipe, and the reader would never end.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self._reader.join(SECONDS)
            assert self.process.stdout is not None
            self.process.stdout.close()
        words = ("Sanitizer", "runtime error", "Traceback", "was sent SIGSEGV", "was sent SIGABRT", "Exception ignored")
        assert not any(word in line for line in self.log for word in words), "".join(self.log)
        assert status == 0, f"ended with {status}:\n" + "".join(self.log)
        return status
