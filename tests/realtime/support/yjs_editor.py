"""Runs npm's unmodified y-websocket client in a separate process (npm/yjs_editor.js)."""

import json
import subprocess
import threading
from typing import Any

from tests.support import node
from tests.support.waiting import SECONDS


class Editor:
    def __init__(self, url: str, room: str, **params: str):
        self._process = subprocess.Popen(
            node.command("yjs_editor.js", url, room, json.dumps(params)),
            env=node.environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._changed = threading.Condition()
        self._results: dict[int, Any] = {}
        self.events: list[tuple[str, Any]] = []
        self._calls = 0
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                payload = json.loads(line)
                with self._changed:
                    if "event" in payload:
                        self.events.append((payload["event"], payload["context"]))
                    else:
                        self._results[payload["call"]] = payload["result"]
                    self._changed.notify_all()

    def do(self, name: str, *arguments: Any) -> Any:
        self._calls += 1
        number = self._calls
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps({"call": number, "do": name, "with": arguments}) + "\n")
        self._process.stdin.flush()
        with self._changed:
            assert self._changed.wait_for(lambda: number in self._results, SECONDS), f"no reply to {name}"
            return self._results.pop(number)

    def wait(self, event: str, context: Any = ...) -> Any:
        """Wait for the next matching event and return its context. Earlier events are discarded."""

        def found() -> int | None:
            return next(
                (
                    at
                    for at, (name, payload) in enumerate(self.events, 1)
                    if name == event and context in (..., payload)
                ),
                None,
            )

        with self._changed:
            assert self._changed.wait_for(found, SECONDS), (
                f"expected the event {event} {context}, but received only {self.events}"
            )
            at = found()
            assert at is not None
            _, payload = self.events[at - 1]
            del self.events[:at]
            return payload

    @property
    def text(self) -> str:
        return str(self.do("text"))

    def close(self) -> None:
        """Kill the editor without a WebSocket close handshake."""
        self._process.kill()
        self._process.wait(SECONDS)
        self._reader.join(SECONDS)
        assert self._process.stdin is not None
        self._process.stdin.close()

    def __enter__(self) -> Editor:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
