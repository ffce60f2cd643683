"""Clients of npm's centrifuge for tests in Python: npm/centrifuge_clients.js does what is said here."""

import itertools
import json
import subprocess
import threading
from collections import defaultdict
from collections.abc import Callable
from typing import Any

from tests.support import node
from tests.support.waiting import SECONDS

Event = dict[str, Any]


class NpmClients:
    """One process for any number of clients."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            node.command("centrifuge_clients.js"),
            env=node.environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._numbers = itertools.count(1)
        self._news = threading.Condition()
        self._events: dict[tuple[int, str], list[Event]] = defaultdict(list)
        self._results: dict[int, Event] = {}
        self._callbacks: dict[tuple[int, str, str], Callable[[Event], Any]] = {}
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def close(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._process.wait(SECONDS)
        self._reader.join(SECONDS)

    def client(self, url: str, **options: Any) -> "NpmClient":
        """Connected. Options are those of `new Centrifuge`; getToken and getData may be functions of a context."""
        client = self.idle_client(url, **options)
        client.call("connect")
        client.wait("connected")
        return client

    def idle_client(self, url: str, **options: Any) -> "NpmClient":
        number = next(self._numbers)
        self.say(client=number, make={"url": url, "options": self._with_callbacks(number, "", options)})
        return NpmClient(self, number)

    def subscription(self, client: int, channel: str, options: dict[str, Any]) -> None:
        self.say(client=client, channel=channel, make={"options": self._with_callbacks(client, channel, options)})

    def _with_callbacks(self, client: int, channel: str, options: dict[str, Any]) -> dict[str, Any]:
        for name in ("getToken", "getData"):
            if name in options:
                self._callbacks[client, channel, name] = options[name]
                options = {**options, name: True}
        return options

    def say(self, **order: Any) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(order) + "\n")
        self._process.stdin.flush()

    def call(self, client: int, channel: str, method: str, arguments: tuple[Any, ...]) -> Any:
        """The result. What the client says is wrong is an OSError with its code."""
        number = next(self._numbers)
        about = {"channel": channel} if channel else {}
        self.say(client=client, **about, call=number, method=method, arguments=arguments)
        with self._news:
            assert self._news.wait_for(lambda: number in self._results, SECONDS), f"no answer to {method}"
            answer = self._results.pop(number)
        if "error" in answer:
            raise OSError(answer["error"].get("code", 0), answer["error"].get("message", ""))
        return answer["result"]

    def wait(self, client: int, channel: str, name: str, fits: Callable[[Event], bool]) -> Event:
        """The next event of this name; those before it are taken as seen."""
        events = self._events[client, channel]
        with self._news:
            seen: list[str] = []
            while True:
                while events:
                    event = events.pop(0)
                    if event["event"] == name and fits(event):
                        return event
                    seen.append(str(event))
                assert self._news.wait(SECONDS), f"no {name} but {seen}"

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                said = json.loads(line)
                if "ask" in said:
                    asked = self._callbacks[said["client"], said.get("channel", ""), said["for"]]
                    self.say(ask=said["ask"], result=asked(said["context"]))
                    continue
                with self._news:
                    if "call" in said:
                        self._results[said["call"]] = said
                    else:
                        event = {"event": said["event"], **(said.get("context") or {})}
                        self._events[said["client"], said.get("channel", "")].append(event)
                    self._news.notify_all()


class NpmClient:
    def __init__(self, clients: NpmClients, number: int, channel: str = ""):
        self._clients, self._number, self._channel = clients, number, channel

    def call(self, method: str, *arguments: Any) -> Any:
        return self._clients.call(self._number, self._channel, method, arguments)

    def wait(self, name: str, fits: Callable[[Event], bool] = lambda event: True) -> Event:
        return self._clients.wait(self._number, self._channel, name, fits)

    def data(self, n: int) -> list[Any]:
        """Of the next n publications."""
        return [self.wait("publication")["data"] for _ in range(n)]

    def idle_subscription(self, channel: str, **options: Any) -> "NpmClient":
        """The subscription speaks as the client does."""
        self._clients.subscription(self._number, channel, options)
        return NpmClient(self._clients, self._number, channel)

    def subscribe(self, channel: str, **options: Any) -> "NpmClient":
        subscription = self.idle_subscription(channel, **options)
        subscription.call("subscribe")
        subscription.wait("subscribed")
        return subscription
