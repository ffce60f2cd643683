"""The real-time backend as its users run it, its API, and a client that says what a test wants."""

import contextlib
import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from websockets.sync.client import connect

from tests.support.ports import free_ports
from tests.support.processes import children
from tests.support.service_process import ServiceProcess
from tests.support.waiting import SECONDS, eventually

KEY = "key-of-the-backend"
ALLOWED = ", ".join(
    [
        "presence: true, join_leave: true, history_size: 1000, history_ttl: 5m",
        "allow_recovery: true, allow_positioning: true",
        *(
            f"allow_{what}_for_{whom}: true"
            for what in ("subscribe", "publish", "history", "presence")
            for whom in ("client", "anonymous")
        ),
    ]
)
"""Options of a namespace where everybody may do everything."""
OPEN = f"anonymous: true\nchannels: {{{ALLOWED}}}\n"


class RealtimeProcess(ServiceProcess):
    """settings: YAML; by default everybody may do everything."""

    token = KEY

    def __init__(
        self, folder: Path, settings: str = OPEN, *, workers: int = 2, environment: dict[str, str] | None = None
    ):
        self.port, control = free_ports(2)
        file = folder / f"realtime-{self.port}.yaml"
        file.write_text(
            f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{control}'\n"
            f"workers: {workers}\napi_key: {KEY}\n{settings}"
        )
        self.expected = workers
        super().__init__("realtime", file, control, environment)

    def ready(self) -> bool:
        """All workers serve, not only the first."""
        return super().ready() and (self.expected == 1 or len(self._own_nodes()) == self.expected)

    def _own_nodes(self) -> list[Any]:
        """Of this machine, if it shares channels with others."""
        workers = {str(pid) for pid in self.workers()}
        return [node for node in self.api("info")["nodes"] if node["name"].rpartition("-")[2] in workers]

    @property
    def url(self) -> str:
        return f"ws://127.0.0.1:{self.port}/connection/websocket"

    def workers(self) -> set[int]:
        return children(self.process.pid)

    def api(self, method: str, **request: Any) -> Any:
        """The `result`; an `error` is an OSError with its code."""
        answer = self.call(method, request)
        if "error" in answer:
            raise OSError(answer["error"]["code"], answer["error"]["message"])
        return answer["result"]

    def call(self, method: str, request: Any, key: str = KEY) -> Any:
        sent = urllib.request.Request(
            f"http://127.0.0.1:{self.port}/api/{method}",
            request if isinstance(request, bytes) else json.dumps(request).encode(),
            {"Content-Type": "application/json", "X-API-Key": key},
        )
        with urllib.request.urlopen(sent, timeout=SECONDS) as answer:  # noqa: S310
            return json.loads(answer.read())

    def connect(self, **request: Any) -> "Client":
        return Client(self.url, request)

    def connect_to_each_worker(self, count: int) -> list["Client"]:
        """Return `count` clients per worker. On a busy machine, one worker can accept many connections in a row."""
        clients: list[Client] = []

        def connect_one() -> bool:
            client = self.connect()
            if sum(other.hello["node"] == client.hello["node"] for other in clients) < count:
                clients.append(client)
            else:
                client.close()
            return len(clients) == count * self.expected

        eventually(connect_one, "every worker has accepted its clients")
        return clients


class Client:
    """Speaks the protocol by hand: one command a message, and every line that comes."""

    def __init__(self, url: str, request: dict[str, Any], **options: Any):
        self._held = contextlib.ExitStack()
        self.socket = self._held.enter_context(connect(url, open_timeout=SECONDS, compression=None, **options))
        self._lines: list[dict[str, Any]] = []
        self.pushes: list[dict[str, Any]] = []
        self._number = 0
        self.hello = self.ask("connect", **request)["connect"]

    def ask(self, kind: str, **request: Any) -> dict[str, Any]:
        """The answer, an error too. What is pushed before it waits in `pushes`."""
        self._number += 1
        self.socket.send(json.dumps({"id": self._number, kind: request}))
        while True:
            line = self._line()
            if line.get("id") == self._number:
                return line
            self.pushes.append(line["push"])

    def pipeline(self, count: int, kind: str, **request: Any) -> list[dict[str, Any]]:
        """Send a command `count` times in one frame and return the replies. No push may arrive meanwhile."""
        commands = [json.dumps({"id": self._number + n, kind: request}) for n in range(1, count + 1)]
        self._number += count
        self.socket.send("\n".join(commands))
        return [self._line() for _ in commands]

    def push(self) -> dict[str, Any]:
        """The next one."""
        return self.pushes.pop(0) if self.pushes else self._line()["push"]

    def subscribe(self, channel: str, **request: Any) -> dict[str, Any]:
        answer = self.ask("subscribe", channel=channel, **request)
        assert "error" not in answer, answer
        return dict(answer["subscribe"])

    def publications(self, channel: str) -> Iterator[dict[str, Any]]:
        """Of a channel, for ever; other pushes are passed over."""
        while True:
            push = self.push()
            if push["channel"] == channel and "pub" in push:
                yield push["pub"]

    def _line(self) -> dict[str, Any]:
        while not self._lines:
            message = self.socket.recv(SECONDS)
            for line in message.split("\n"):
                if line == "{}":
                    self.socket.send("{}")  # a ping
                else:
                    self._lines.append(json.loads(line))
        return self._lines.pop(0)

    def close(self) -> None:
        self._held.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
