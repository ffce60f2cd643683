"""Load that never repeats a user, channel, key or URL, so that anything a service keeps about them shows as growth."""

import contextlib
import http.client
import itertools
import json
import threading
import time
from collections import Counter
from collections.abc import Callable

import jwt
import redis
from websockets.exceptions import WebSocketException

from tests.deploy.support.compose.deployment import Deployment
from tests.realtime.support.process import Client

SETTINGS = {
    "FASTCORE_REALTIME_NAMESPACES": "{visit: {allow_subscribe_for_client: true, allow_publish_for_client: true, "
    "presence: true, allow_recovery: true, history_size: 10, history_ttl: 1m, history_meta_ttl: 1m}}"
}
"""The real-time servers' namespace for short-lived channels."""
KV_PORT = 6380
"""The port that each key-value node must publish."""
PER_SECOND = 20


class Turnover:
    """Runs PER_SECOND visits, page views and cache writes. Failures are only counted, because instances get killed."""

    def __init__(self, deployment: Deployment):
        self._deployment = deployment
        self._port = deployment.site_port
        self._stopping = threading.Event()
        self.counts = Counter[str]()
        steps = self._visit, self._view_page, self._write_key
        self._threads = [threading.Thread(target=self._repeat, args=(step,), daemon=True) for step in steps]
        for thread in self._threads:
            thread.start()

    def _repeat(self, step: Callable[[int], None]) -> None:
        name = step.__name__.lstrip("_")
        due = time.monotonic()
        for number in itertools.count():
            if self._stopping.wait(due - time.monotonic()):
                return
            due = time.monotonic() + 1 / PER_SECOND
            try:
                step(number)
                self.counts[name] += 1
            except OSError, AssertionError, KeyError, http.client.HTTPException, WebSocketException, redis.RedisError:
                self.counts[f"{name} failed"] += 1

    def _visit(self, number: int) -> None:
        token = jwt.encode(
            {"sub": f"user-{number}"}, jwt.Key.load(self._deployment.secrets["REALTIME_TOKEN_SECRET"], "HS256")
        )
        with Client(f"ws://127.0.0.1:{self._port}/connection/websocket", {"token": token}, close_timeout=1) as client:
            client.subscribe(f"visit:{number}")
            assert "error" not in client.command("publish", channel=f"visit:{number}", data="x" * 500)

    def _view_page(self, number: int) -> None:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=5)) as connection:
            connection.request("GET", f"/products/{number}")
            assert json.load(connection.getresponse())["number"] == number

    def _write_key(self, number: int) -> None:
        port = self._deployment.port(f"kv-{number % 3 + 1}", KV_PORT)
        password = self._deployment.secrets["KV_PASSWORD"]
        with redis.Redis("127.0.0.1", port, password=password, socket_timeout=5, retry=None) as node:
            # The stride mixes all sizes into each minute's keys, so that their total stays level.
            node.set(f"cache:{number}", "x" * (number * 997 % 4000), ex=60)

    def finish(self) -> dict[str, int]:
        """Stop, and return the number of steps of each kind that succeeded and failed."""
        assert all(thread.is_alive() for thread in self._threads), "a client has failed"
        self.close()
        return dict(self.counts)

    def close(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()
