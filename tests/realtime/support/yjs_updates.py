"""Yjs updates for tests: hand-made ones, ones from pycrdt, and real Yjs as a generator and an oracle."""

import json
import subprocess
from collections.abc import Iterable, Sequence
from typing import Any

from pycrdt import Doc, Text

from fastcore._internal.yjs import number
from fastcore_services.realtime.collab.protocol import block
from tests.support import node

IN_ROOT = b"\1" + block(b"array")
"""The parent of a struct in the root type "array"."""


class Typist:
    """A pycrdt document with one text, which records its updates."""

    def __init__(self) -> None:
        self.doc: Doc[Text] = Doc()
        self.updates: list[bytes] = []
        self._subscription = self.doc.observe(lambda event: self.updates.append(event.update))
        self.text = self.doc.get("text", type=Text)

    def write(self, words: str) -> bytes:
        self.text += words
        return self.updates[-1]

    def delete(self, start: int, end: int) -> bytes:
        del self.text[start:end]
        return self.updates[-1]


def text_of(*updates: bytes) -> str:
    doc: Doc[Text] = Doc()
    for update in updates:
        doc.apply_update(update)
    return str(doc.get("text", type=Text))


def update_of(*structs: bytes, client: int = 1, clock: int = 0, deleted: bytes = b"\0") -> bytes:
    return b"\1" + number(len(structs)) + number(client) + number(clock) + b"".join(structs) + deleted


def deletion(client: int, clock: int, length: int) -> bytes:
    """Encode a delete set with one range."""
    return b"\1" + number(client) + b"\1" + number(clock) + number(length)


def nested_value(depth: int) -> bytes:
    """Encode a struct with a value that consists of nested arrays."""
    return b"\x08" + IN_ROOT + b"\1" + b"\x75\1" * depth + b"\x7e"


def nested_types(count: int, client: int = 1) -> list[bytes]:
    """Encode a chain of Y.Arrays, each inside the previous one."""
    return [b"\7" + IN_ROOT + b"\0", *(b"\7\0" + number(client) + number(clock) + b"\0" for clock in range(count - 1))]


def generate(seeds: Iterable[int]) -> list[list[bytes]]:
    """Return the updates of a random Yjs editing history for each seed."""
    return [[bytes.fromhex(update) for update in history] for history in _run_yjs(generate=list(seeds))]


def apply_in_yjs(documents: Iterable[Sequence[bytes]], *, describe: bool = True) -> list[dict[str, Any]]:
    """Apply each list of updates to a new Yjs document. Each result has `error`, or else `content` and `pending`."""
    return _run_yjs(apply=[[update.hex() for update in updates] for updates in documents], describe=describe)


def _run_yjs(**request: Any) -> list[Any]:
    command = node.command("yjs_oracle.js")
    done = subprocess.run(command, env=node.environment(), input=json.dumps(request), capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return list(json.loads(done.stdout))
