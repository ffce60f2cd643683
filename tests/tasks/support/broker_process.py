"""A broker subprocess and a minimal protocol client for tests."""

import json
import re
import socket
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.waiting import SECONDS


class BrokerProcess(ServiceProcess):
    """Runs `fastcore tasks` with `data` as its data directory."""

    def __init__(self, data: Path, settings: str = "", environment: dict[str, str] | None = None):
        self.data = data
        self.port, control = free_ports(2)
        file = data.parent / f"tasks-{self.port}.yaml"
        file.write_text(f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{control}'\ndata: {data}\n{settings}")
        super().__init__("tasks", file, control, environment)

    def counts(self) -> dict[str, int]:
        return {state: number for state, number in self.get("/status")["jobs"].items() if number}

    def get_page(self, path: str) -> tuple[list[Any], str | None]:
        """Return one page of a listing, and the path of the next page, if there is one."""
        request = urllib.request.Request(f"http://127.0.0.1:{self.control}{path}", headers=self._authorization())
        with urllib.request.urlopen(request, timeout=SECONDS) as response:  # noqa: S310
            link = re.match("<(.+?)>", response.headers.get("Link", ""))
            return json.load(response), urllib.parse.urljoin(path, link[1]) if link else None

    def connect(self, wid: str | None = None, **hello: Any) -> "Peer":
        return Peer(self.port, wid, **hello)


class Peer:
    """A blocking protocol client. It sends HELLO unless `greet` is false."""

    def __init__(self, port: int, wid: str | None = None, *, greet: bool = True, **hello: Any):
        self.sock = socket.create_connection(("127.0.0.1", port), SECONDS)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.sock.makefile("rb")
        try:
            self.greeting = self.read_reply()
            if greet:
                fields = {"v": 2, **({"wid": wid} if wid else {}), **hello}
                assert self.call("HELLO", fields) == "OK"
        except BaseException:
            self.close()
            raise

    def send(self, command: str, argument: Any = None) -> None:
        text = argument if isinstance(argument, str) else "" if argument is None else json.dumps(argument)
        self.sock.sendall(f"{command} {text}\r\n".encode())

    def read_reply(self) -> Any:
        """Read one reply as str, bytes or None. An error reply raises OSError."""
        line = self.reader.readline()
        if not line:
            raise EOFError
        assert line.endswith(b"\r\n"), line
        kind = line[:1]
        text = line[1:-2].decode()
        if kind == b"+":
            return text
        if kind == b"-":
            raise OSError(text)
        assert kind == b"$", line
        if text == "-1":
            return None
        data = self.reader.read(int(text) + 2)
        assert data.endswith(b"\r\n")
        return data[:-2]

    def call(self, command: str, argument: Any = None) -> Any:
        self.send(command, argument)
        return self.read_reply()

    def push(self, jid: str, **members: Any) -> None:
        assert self.call("PUSH", {"jid": jid, "jobtype": "t", "args": [], **members}) == "OK"

    def fetch(self, *queues: str) -> dict[str, Any] | None:
        got = self.call("FETCH", " ".join(queues))
        return None if got is None else dict(json.loads(got))

    def close(self) -> None:
        self.reader.close()
        self.sock.close()

    def __enter__(self) -> "Peer":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
