"""Keys that can always be written, into a backup and out of it.

No node has the one true copy of them. So all are asked which there are, and each is read as a client would read it.
What is kept are the commands that make it anew: its own history would be older than what another cluster has
forgotten, which there means deleted (fc/kv/horizon.h).
"""

import contextlib
import errno
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from fastcore import durable
from fastcore.resp import ReplyError, RequestReader, pack
from fastcore_services.kv.backup.client import Connection, Place, Store
from fastcore_services.kv.backup.manifest import Space, digest

PARTS = 64
"""FC_AVAILABLE_PARTS. The names of one are in memory at a time."""
AT_ONCE = 16
"""Keys whose values are on their way: each may have megabytes."""
MEMBERS = 10_000
"""Of a set, in one command."""
WRITERS = 32
"""Connections of a restore: each waits for a sync with every command, and together they share it."""
PROBE_SECONDS = 5.0
"""How long an unresponsive node may delay the comparison of prefixes."""
READS = {"register": ("GET", "PTTL"), "siblings": ("SIBLINGS",), "set": ("SMEMBERS",), "counter": ("GET",)}


def kinds(store: Store) -> dict[str, str]:
    """Return the kind of each prefix. Raises OSError if the reachable nodes disagree, because keys could be missed."""
    try:
        expected = _decode_kinds(store.ask(0, "BACKUP", "SPACES"))
    except ReplyError as error:
        if "unknown command" in str(error):  # a Redis
            return {}
        raise
    for place in store.nodes():
        try:
            with contextlib.closing(store.connect(place, PROBE_SECONDS)) as node:
                found = _decode_kinds(node.ask("BACKUP", "SPACES"))
        except (OSError, ReplyError):
            continue
        if found != expected:
            difference = f"{place[0]}:{place[1]} lists {found}, but another node lists {expected}"
            raise OSError(errno.EINVAL, f"`available` must be the same on all nodes: {difference}")
    return expected


def _decode_kinds(reply: list[list[bytes]]) -> dict[str, str]:
    return {prefix.decode(): kind.decode() for prefix, kind in reply}


# --- which there are ---


def _names(store: Store, prefix: str) -> Iterator[dict[bytes, Place]]:
    """For each part its keys, each with a node that has it."""
    nodes = store.nodes()
    for part in range(PARTS):
        for _ in store.tries(f"too few nodes have answered for keys that begin with {prefix!r}"):
            if (found := _names_of_part(store, nodes, prefix, part)) is not None:
                yield found
                break
            nodes = store.nodes()


def _names_of_part(store: Store, nodes: list[Place], prefix: str, part: int) -> dict[bytes, Place] | None:
    """None: fewer have answered than a read needs. Who cannot be reached is taken out of `nodes`."""
    found: dict[bytes, Place] = {}
    answered, needed = 0, 1
    for place in list(nodes):
        names: list[bytes] = []
        after = b""
        try:
            while page := store.at(place).ask("BACKUP", "KEYS", prefix, part, after):
                needed, after, *more = page
                names += more
                if not after:
                    found |= dict.fromkeys(names, place)
                    answered += 1
                    break
        except OSError:
            store.lose(place)
            nodes.remove(place)
    return found if answered >= needed else None


def has_keys(store: Store) -> bool:
    return any(any(_names(store, prefix)) for prefix in kinds(store))


# --- making ---


def save(store: Store, prefix: str, kind: str, file: Path, written: Callable[[int, float], object]) -> Space:
    """written: told of the bytes so far, and which share of all they are. Raises OSError and ReplyError."""
    count = 0
    with durable.replacing(file) as writer:
        for done, names in enumerate(_names(store, prefix), 1):
            for place in set(names.values()):
                keys = [key for key, holder in names.items() if holder == place]
                for key, answers in _values(store.at(place), keys, READS[kind]):
                    count += writer.write(b"".join(_commands(kind, key, *answers))) > 0
            written(writer.tell(), done / PARTS)
    return Space(file.name, prefix, kind, count, file.stat().st_size, digest(file))


def _values(node: Connection, keys: list[bytes], verbs: tuple[str, ...]) -> Iterator[tuple[bytes, list[Any]]]:
    for start in range(0, len(keys), AT_ONCE):
        some = keys[start : start + AT_ONCE]
        node.send(b"".join(pack(verb, key) for key in some for verb in verbs))
        for key in some:
            yield key, [node.result() for _ in verbs]


def _commands(kind: str, key: bytes, value: Any, left_ms: int = -1) -> Iterable[bytes]:
    """None of them for a key that has gone since it was named."""
    if value is None or left_ms == -2:
        return ()
    if kind == "counter":
        return [pack("INCRBY", key, value)]
    if kind == "set":
        return [pack("SADD", key, *value[start : start + MEMBERS]) for start in range(0, len(value), MEMBERS)]
    if kind == "siblings":  # who has seen nothing writes beside the others
        return [pack("SET", key, sibling) for sibling in value[1:]]
    if left_ms < 0:
        return [pack("SET", key, value)]
    return [pack("SET", key, value, "PXAT", time.time_ns() // 1_000_000 + left_ms)]


# --- restoring ---


def check_kinds(store: Store, spaces: list[Space]) -> None:
    """Elsewhere all siblings but the last would be lost without a word. Raises OSError."""
    there = kinds(store)
    for space in spaces:
        if space.keys and there.get(space.prefix) != space.kind:
            setting = f"{{prefix: {space.prefix!r}, kind: {space.kind}}}"
            raise OSError(errno.EINVAL, f"the backup has available keys: give each node {setting} under `available`")


def load(store: Store, file: Path) -> Iterator[int]:
    """Tells how many bytes are done. Nothing is repeated, for an increment would count twice. Raises OSError and
    ReplyError."""
    requests = RequestReader()
    with contextlib.ExitStack() as held, file.open("rb") as reader:
        writers = [held.enter_context(contextlib.closing(store.connect(store.leader(0)))) for _ in range(WRITERS)]
        while data := reader.read(1 << 16):
            commands = list(requests.feed(data))
            for number, command in enumerate(commands):
                writers[number % WRITERS].send(pack(*command))
            for number in range(len(commands)):
                writers[number % WRITERS].result()
            yield reader.tell()
