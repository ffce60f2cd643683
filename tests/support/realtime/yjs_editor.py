"""An editor in a process of its own: npm's y-websocket, unmodified (npm/yjs_editor.js)."""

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
        self._answers: dict[int, Any] = {}
        self.events: list[tuple[str, Any]] = []
        self._calls = 0
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                told = json.loads(line)
                with self._changed:
                    if "event" in told:
                        self.events.append((told["event"], told["context"]))
                    else:
                        self._answers[told["call"]] = told["result"]
                    self._changed.notify_all()

    def do(self, name: str, *given: Any) -> Any:
        self._calls += 1
        number = self._calls
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps({"call": number, "do": name, "with": given}) + "\n")
        self._process.stdin.flush()
        with self._changed:
            assert self._changed.wait_for(lambda: number in self._answers, SECONDS), f"no answer to {name}"
            return self._answers.pop(number)

    def wait(self, event: str, context: Any = ...) -> Any:
        """For the first such event that nobody has waited for; those before it are dropped."""

        def found() -> int | None:
            return next(
                (at for at, (name, told) in enumerate(self.events, 1) if name == event and context in (..., told)), None
            )

        with self._changed:
            assert self._changed.wait_for(found, SECONDS), f"no {event} {context}: {self.events}"
            at = found()
            assert at is not None
            _, told = self.events[at - 1]
            del self.events[:at]
            return told

    @property
    def text(self) -> str:
        return str(self.do("text"))

    def close(self) -> None:
        """As if its machine had lost power: nobody says goodbye."""
        self._process.kill()
        self._process.wait(SECONDS)
        self._reader.join(SECONDS)
        assert self._process.stdin is not None
        self._process.stdin.close()

    def __enter__(self) -> "Editor":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
