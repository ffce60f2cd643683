"""Runs the real-time server as a subprocess, with helpers for its API and a minimal protocol client."""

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
            f"allow_{action}_for_{role}: true"
            for action in ("subscribe", "publish", "history", "presence")
            for role in ("client", "anonymous")
        ),
    ]
)
"""Channel options that allow every action to every client."""
OPEN = f"anonymous: true\nchannels: {{{ALLOWED}}}\n"


class RealtimeProcess(ServiceProcess):
    """A running real-time server. `settings` is YAML; the default allows every action to every client.

    With `start=False`, call `launch` to run a server that may never become ready.
    """

    token = KEY

    def __init__(
        self,
        directory: Path,
        settings: str = OPEN,
        *,
        workers: int = 2,
        environment: dict[str, str] | None = None,
        start: bool = True,
    ):
        self.port, control = free_ports(2)
        file = directory / f"realtime-{self.port}.yaml"
        file.write_text(
            f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{control}'\n"
            f"workers: {workers}\napi_key: {KEY}\n{settings}"
        )
        self.expected = workers
        super().__init__("realtime", file, control, environment, start)

    def ready(self) -> bool:
        """Return whether all workers are serving."""
        return super().ready() and (self.expected == 1 or len(self.own_nodes()) == self.expected)

    def own_nodes(self) -> list[Any]:
        """Return the `info` entries of this server's workers, excluding other servers that share its Redis."""
        workers = {str(pid) for pid in self.workers()}
        nodes = self.call("info", {}).get("result", {}).get("nodes", ())  # The call fails while a worker is silent.
        return [node for node in nodes if node["name"].rpartition("-")[2] in workers]

    @property
    def url(self) -> str:
        return f"ws://127.0.0.1:{self.port}/connection/websocket"

    def readiness(self) -> tuple[int, dict[str, Any]]:
        """Return the status and body of /readyz, or status 0 if the server does not listen yet."""
        try:
            return 200, self.get("/readyz")
        except urllib.error.HTTPError as error:
            with error:
                return error.code, json.load(error)
        except OSError:
            return 0, {}

    def workers(self) -> set[int]:
        return children(self.process.pid)

    def api(self, method: str, **request: Any) -> Any:
        """Call a server API method and return its `result`. Raises OSError with the code of an `error`."""
        reply = self.call(method, request)
        if "error" in reply:
            raise OSError(reply["error"]["code"], reply["error"]["message"])
        return reply["result"]

    def call(self, method: str, request: Any, key: str = KEY) -> Any:
        sent = urllib.request.Request(
            f"http://127.0.0.1:{self.port}/api/{method}",
            request if isinstance(request, bytes) else json.dumps(request).encode(),
            {"Content-Type": "application/json", "X-API-Key": key},
        )
        with urllib.request.urlopen(sent, timeout=SECONDS) as reply:  # noqa: S310
            return json.loads(reply.read())

    def connect(self, **request: Any) -> Client:
        return Client(self.url, request)

    def connect_to_each_worker(self, count: int, **request: Any) -> list[Client]:
        """Return `count` clients per worker. On a busy machine, one worker can accept many connections in a row."""
        clients: list[Client] = []

        def connect_one() -> bool:
            client = self.connect(**request)
            if sum(other.connect_result["node"] == client.connect_result["node"] for other in clients) < count:
                clients.append(client)
            else:
                client.close()
            return len(clients) == count * self.expected

        eventually(connect_one, "every worker has accepted its clients")
        return clients


class Client:
    """A minimal Centrifugo protocol client that exposes every reply and push."""

    def __init__(self, url: str, request: dict[str, Any], **options: Any):
        self._stack = contextlib.ExitStack()
        self.socket = self._stack.enter_context(connect(url, open_timeout=SECONDS, **{"compression": None, **options}))
        self._lines: list[dict[str, Any]] = []
        self.pushes: list[dict[str, Any]] = []
        self._last_id = 0
        self.connect_result = self.command("connect", **request)["connect"]

    def command(self, kind: str, **request: Any) -> dict[str, Any]:
        """Send a command and return its reply, which may be an error. Earlier pushes are queued in `pushes`."""
        self._last_id += 1
        self.socket.send(json.dumps({"id": self._last_id, kind: request}))
        while True:
            line = self._line()
            if line.get("id") == self._last_id:
                return line
            self.pushes.append(line["push"])

    def pipeline(self, count: int, kind: str, **request: Any) -> list[dict[str, Any]]:
        """Send a command `count` times in one frame and return the replies. No push may arrive meanwhile."""
        commands = [json.dumps({"id": self._last_id + n, kind: request}) for n in range(1, count + 1)]
        self._last_id += count
        self.socket.send("\n".join(commands))
        return [self._line() for _ in commands]

    def push(self) -> dict[str, Any]:
        """Return the next push."""
        return self.pushes.pop(0) if self.pushes else self._line()["push"]

    def subscribe(self, channel: str, **request: Any) -> dict[str, Any]:
        reply = self.command("subscribe", channel=channel, **request)
        assert "error" not in reply, reply
        return dict(reply["subscribe"])

    def publications(self, channel: str) -> Iterator[dict[str, Any]]:
        """Yield a channel's publications indefinitely, skipping other pushes."""
        while True:
            push = self.push()
            if push["channel"] == channel and "pub" in push:
                yield push["pub"]

    def _line(self) -> dict[str, Any]:
        while not self._lines:
            message = self.socket.recv(SECONDS)
            for line in message.split("\n"):
                if line == "{}":
                    self.socket.send("{}")  # Reply to a ping.
                else:
                    self._lines.append(json.loads(line))
        return self._lines.pop(0)

    def close(self) -> None:
        self._stack.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
