"""Drives many centrifuge-js subscribers and y-websocket editors, through npm/recording_clients.js."""

import json
import subprocess
from collections.abc import Callable, Sequence
from typing import Any

from tests.realtime.support.delivery_checker import CHANNELS, Publisher, check_subscriber, count_deliveries
from tests.support import node
from tests.support.waiting import SECONDS, eventually


class RecordingClients:
    """A Node.js process whose clients connect to `port` on `host`. Without a `token`, they are anonymous."""

    def __init__(self, port: int, host: str = "127.0.0.1", token: str = ""):
        self._process = subprocess.Popen(
            node.command("recording_clients.js", f"{host}:{port}", token),
            env=node.environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def do(self, name: str, *arguments: Any) -> Any:
        assert self._process.stdin is not None and self._process.stdout is not None
        print(json.dumps({"do": name, "with": arguments}), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def subscribe(
        self,
        count: int,
        kinds: Sequence[str] = ("websocket/json",),
        channels: Sequence[str] = CHANNELS,
        per_client: int = 1,
    ) -> None:
        """Add `count` clients with `per_client` of the `channels` each, and with all `kinds` of transport and encoding."""
        self.do("subscribe", channels, kinds, count, per_client)
        eventually(lambda: not self.do("unsubscribed"), "all clients are subscribed", 3 * SECONDS)

    def wait_for_delivery(self, publisher: Publisher) -> None:
        """Wait until every subscriber has received a publication that `publisher` sends after this call."""
        number = publisher.count + 1
        eventually(lambda: not self.do("before", number), "all subscribers receive publications", 3 * SECONDS)

    def check_delivery(
        self, sent: dict[str, dict[int, float]], counted: Callable[[int, int, int], None] | None = None
    ) -> list[dict[str, Any]]:
        """Wait for the last of the publications that were `sent`, check each subscriber's log, and return the logs.

        `counted` is called with the result of `count_deliveries` before the check.
        """
        numbers = {channel: max(sent[channel]) for channel in sent}
        times = {channel: sent[channel][number] for channel, number in numbers.items()}
        eventually(lambda: not self.do("behind", numbers, times), "all subscribers have caught up")
        logs: list[dict[str, Any]] = self.do("logs")
        if counted:
            counted(*count_deliveries(logs, sent))
        for log in logs:
            check_subscriber(log, sent[log["channel"]])
        return logs
