"""A gunicorn subprocess and a raw HTTP/1 client for tests."""

import contextlib
import os
import re
import socket
import ssl
import sys
import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support.logged_process import LoggedProcess

TIMEOUT = 20.0
FASTCORE = "fastcore.worker.FastcoreWorker"


class Gunicorn(LoggedProcess):
    """Context manager that runs gunicorn and collects its log, so that tests can wait for log lines."""

    def __init__(
        self, app: str, *options: str, worker_class: str = FASTCORE, workers: int = 1, bind: str = "127.0.0.1:0"
    ):
        command = [
            str(Path(sys.executable).parent / "gunicorn"), "-k", worker_class, "-w", str(workers), "-b", bind,
            "--no-control-socket", *options, app,
        ]  # fmt: skip
        super().__init__()
        self.spawn(command, env={**os.environ, "PYTHONWARNINGS": "error"})

    def wait_for(self, pattern: str, times: int = 1) -> list[re.Match[str]]:
        """Wait until at least `times` log lines match `pattern`, and return the matches."""

        def matches() -> list[re.Match[str]]:
            return [match for line in self.log if (match := re.search(pattern, line))]

        self.wait_for_output(lambda: len(matches()) >= times, f"{times} lines that match {pattern!r}")
        return matches()

    def __enter__(self) -> Self:
        self.wait_until_bound()
        with Client(self.address) as client:  # Wait until a worker responds.
            assert client.get("/hello").startswith(b"HTTP/1.1 ")
        return self

    def wait_until_bound(self) -> None:
        """Set `address` to the first address that the master has bound. Clients then wait in the listen backlog."""
        address = self.wait_for(r"Listening at: ([^,\s]+)")[0][1]
        self.address: tuple[str, int] | str
        if address.startswith("unix:"):
            self.address = address[5:]
        else:
            host, _, port = address.partition("://")[2].rpartition(":")
            self.address = (host, int(port))

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, tb: TracebackType | None) -> None:
        self.terminate()

    def close(self) -> int:
        """Wait for the master to exit, and return its exit status."""
        status = self.process.wait(TIMEOUT)
        self.reader.join(TIMEOUT)
        return status

    def signal(self, number: int) -> None:
        """Send the master a signal."""
        self.process.send_signal(number)

    def pids(self) -> list[int]:
        """Return the PIDs of all workers in start order, including those that have exited."""
        return [int(m[1]) for m in self.wait_for(r"Booting worker with pid: (\d+)")]

    @property
    def url(self) -> str:
        """Address for HTTP clients; TCP only."""
        return f"http://{self.address[0]}:{self.address[1]}"


@contextlib.contextmanager
def configured(app: str, directory: Path, settings: str, *worker_classes: str) -> Iterator[list[Gunicorn]]:
    """Run a server of each worker class with the config file text `settings`, and kill them afterwards."""
    config = directory / "gunicorn_settings.py"
    config.write_text(textwrap.dedent(settings))
    with contextlib.ExitStack() as stack:
        servers = []
        for worker_class in worker_classes:
            servers.append(Gunicorn(app, "-c", str(config), worker_class=worker_class))
            stack.callback(servers[-1].kill)
        for server in servers:
            server.wait_until_bound()
        yield servers


def without_date(response: bytes) -> bytes:
    """Remove the Date header, so that two responses can be compared."""
    return re.sub(rb"(?m)^Date: [^\r]*\r\n", b"", response)


def with_crlf_before_error_page(response: bytes) -> bytes:
    """From Python 3.14, textwrap.dedent removes the CR from the empty line of gunicorn's error responses. Restore it."""
    return response.replace(b"\r\n\n<html>", b"\r\n\r\n<html>")


class Client:
    """An HTTP/1 client that sends and returns raw bytes."""

    def __init__(self, address: tuple[str, int] | str, tls: ssl.SSLContext | None = None):
        family = socket.AF_UNIX if isinstance(address, str) else socket.AF_INET
        self.sock = socket.socket(family, socket.SOCK_STREAM)
        self.sock.settimeout(TIMEOUT)
        try:
            self.sock.connect(address)
            if tls is not None:
                self.sock = tls.wrap_socket(self.sock, server_hostname="127.0.0.1")
        except OSError:
            self.sock.close()
            raise
        self.pending = b""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.sock.close()

    def send(self, data: bytes) -> None:
        """Send all of `data`."""
        self.sock.sendall(data)

    def _receive(self) -> bool:
        try:
            block = self.sock.recv(262144)
        except ConnectionResetError:
            block = b""
        self.pending += block
        return bool(block)

    def head(self) -> bytes:
        """Read the next response head, including its empty line. It is incomplete if the connection closes first."""
        while b"\r\n\r\n" not in self.pending and self._receive():
            pass
        end = self.pending.find(b"\r\n\r\n")
        end = len(self.pending) if end < 0 else end + 4
        head = self.pending[:end]
        self.pending = self.pending[end:]
        return head

    def take(self, n: int) -> bytes:
        """Read `n` bytes, or fewer if the connection closes."""
        blocks = [self.pending]
        total = len(self.pending)
        while total < n:
            try:
                block = self.sock.recv(262144)
            except ConnectionResetError:
                break
            if not block:
                break
            blocks.append(block)
            total += len(block)
        data = b"".join(blocks)
        self.pending = data[n:]
        return data[:n]

    def read_response(self, head_only: bool = False) -> bytes:
        """Read the next response without decoding its transfer coding."""
        head = self.head()
        if head_only or not head or re.match(rb"HTTP/1.. (204|304|1..)", head):
            return head
        if length := re.search(rb"(?i)\r\ncontent-length: (\d+)", head):
            return head + self.take(int(length[1]))
        if re.search(rb"(?i)\r\ntransfer-encoding: chunked", head):
            body = b""
            while True:
                while b"\r\n" not in self.pending and self._receive():
                    pass
                line, _, _ = self.pending.partition(b"\r\n")
                if not line:
                    return head + body + self.pending
                size = int(line, 16)
                body += self.take(len(line) + 2 + size + 2)
                if size == 0:
                    return head + body
        return head + self.rest()

    def rest(self) -> bytes:
        """Read until the connection closes."""
        while self._receive():
            pass
        data = self.pending
        self.pending = b""
        return data

    def get(self, path: str, *fields: str) -> bytes:
        """Send a GET request and return the raw response."""
        self.send(request("GET", path, *fields))
        return self.read_response()


def request(method: str, path: str, *fields: str, body: bytes = b"", version: str = "1.1") -> bytes:
    """Serialize a request. A body gets a Content-Length unless `fields` includes Transfer-Encoding."""
    lines = [f"{method} {path} HTTP/{version}", "Host: test"]
    if body and not any(f.lower().startswith("transfer-encoding") for f in fields):
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, *fields, "", ""]).encode("latin-1") + body


def body_of(response: bytes) -> bytes:
    """Return the undecoded bytes after the response head."""
    return response.partition(b"\r\n\r\n")[2]


def chunks(blocks: Sequence[bytes]) -> bytes:
    """Encode `blocks` with the chunked transfer coding."""
    return b"".join(b"%x\r\n%b\r\n" % (len(block), block) for block in blocks if block) + b"0\r\n\r\n"
