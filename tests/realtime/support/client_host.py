"""Controls unmodified client libraries that run in another process.

npm/centrifuge_clients.js describes the line protocol, and python_client_program.py implements it too. Methods, options
and events have the names that centrifuge-js gives them.
"""

import itertools
import json
import subprocess
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from tests.support.waiting import SECONDS

Event = dict[str, Any]


class ClientHost:
    """A process that hosts any number of clients."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]):
        self._process = subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self._sending = threading.Lock()  # The reader thread sends the results of callbacks.
        self.event_counts: Counter[tuple[int, str, str]] = Counter()
        self._numbers = itertools.count(1)
        self._changed = threading.Condition()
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

    def client(self, url: str, **options: Any) -> RemoteClient:
        """Return a connected client. Options are those of `new Centrifuge`; getToken and getData may be callables."""
        client = self.idle_client(url, **options)
        client.call("connect")
        client.wait("connected")
        return client

    def idle_client(self, url: str, **options: Any) -> RemoteClient:
        number = next(self._numbers)
        self.send(client=number, make={"url": url, "options": self._with_callbacks(number, "", options)})
        return RemoteClient(self, number)

    def subscription(self, client: int, channel: str, options: dict[str, Any]) -> None:
        self.send(client=client, channel=channel, make={"options": self._with_callbacks(client, channel, options)})

    def _with_callbacks(self, client: int, channel: str, options: dict[str, Any]) -> dict[str, Any]:
        for name in ("getToken", "getData"):
            if name in options:
                self._callbacks[client, channel, name] = options[name]
                options = {**options, name: True}
        return options

    def send(self, **command: Any) -> None:
        assert self._process.stdin is not None
        with self._sending:
            self._process.stdin.write(json.dumps(command) + "\n")
            self._process.stdin.flush()

    def start(self, client: int, channel: str, method: str, arguments: tuple[Any, ...]) -> int:
        """Call a method of a client or subscription without waiting, and return the number of the call."""
        number = next(self._numbers)
        target = {"channel": channel} if channel else {}
        self.send(client=client, **target, call=number, method=method, arguments=arguments)
        return number

    def call(self, client: int, channel: str, method: str, arguments: tuple[Any, ...]) -> Any:
        """Call a method of a client or subscription and return its result. Raises OSError with the error's code."""
        number = self.start(client, channel, method, arguments)
        with self._changed:
            assert self._changed.wait_for(lambda: number in self._results, SECONDS), f"no reply to {method}"
            reply = self._results.pop(number)
        if "error" in reply:
            raise OSError(reply["error"].get("code", 0), reply["error"].get("message", ""))
        return reply["result"]

    def wait(self, client: int, channel: str, name: str, matches: Callable[[Event], bool]) -> Event:
        """Return the next matching event with this name, and discard earlier events."""
        events = self._events[client, channel]
        with self._changed:
            seen: list[str] = []
            while True:
                while events:
                    event = events.pop(0)
                    if event["event"] == name and matches(event):
                        return event
                    seen.append(str(event))
                assert self._changed.wait(SECONDS), f"expected the event {name}, but received only {seen}"

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                if not line.endswith("\n"):  # The process has exited while writing.
                    return
                message = json.loads(line)
                if "callback" in message:
                    callback = self._callbacks[message["client"], message.get("channel", ""), message["for"]]
                    self.send(callback=message["callback"], result=callback(message["context"]))
                    continue
                with self._changed:
                    if "call" in message:
                        self._results[message["call"]] = message
                    else:
                        event = {"event": message["event"], **(message.get("context") or {})}
                        self._events[message["client"], message.get("channel", "")].append(event)
                        self.event_counts[message["client"], message.get("channel", ""), message["event"]] += 1
                    self._changed.notify_all()


class RemoteClient:
    """A client in a `ClientHost`, or one of its subscriptions."""

    def __init__(self, clients: ClientHost, number: int, channel: str = ""):
        self._clients = clients
        self._number = number
        self._channel = channel

    def start(self, method: str, *arguments: Any) -> None:
        self._clients.start(self._number, self._channel, method, arguments)

    def call(self, method: str, *arguments: Any) -> Any:
        return self._clients.call(self._number, self._channel, method, arguments)

    def wait(self, name: str, matches: Callable[[Event], bool] = lambda event: True) -> Event:
        return self._clients.wait(self._number, self._channel, name, matches)

    def count(self, name: str) -> int:
        """Return the number of events with this name so far, including discarded ones."""
        return self._clients.event_counts[self._number, self._channel, name]

    def data(self, n: int) -> list[Any]:
        """Return the payloads of the next `n` publications."""
        return [self.wait("publication")["data"] for _ in range(n)]

    def idle_subscription(self, channel: str, **options: Any) -> RemoteClient:
        """Create a subscription without subscribing. The result has the same interface as a client."""
        self._clients.subscription(self._number, channel, options)
        return RemoteClient(self._clients, self._number, channel)

    def subscribe(self, channel: str, **options: Any) -> RemoteClient:
        subscription = self.idle_subscription(channel, **options)
        subscription.call("subscribe")
        subscription.wait("subscribed")
        return subscription
