"""Backup and restore of leaderless (CRDT) keys.

No replica is authoritative, so key names are collected from all nodes, and each value is read with ordinary client
commands. The backup stores commands that recreate the keys, not their CRDT states. The states could be older than the
target cluster's tombstone horizon, and would then count as deleted (fc/kv/horizon.h).
"""

import contextlib
import errno
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from fastcore import durable
from fastcore.resp import ReplyError, RequestReader, pack
from fastcore_services.kv.backup.client import Address, Connection, StoreClient
from fastcore_services.kv.backup.manifest import LeaderlessFile, digest

PARTITIONS = 64
"""The number of hash partitions into which the server divides the keys of each leaderless prefix. A backup lists one
partition at a time, to limit its memory use.
"""
READ_BATCH = 16
"""Keys per pipelined read. It is small because each value may have several megabytes."""
SADD_BATCH = 10_000
"""Maximum number of set members per SADD command."""
WRITERS = 32
"""The number of parallel connections in a restore. Every write waits for an fsync, and concurrent writes share one."""
PROBE_SECONDS = 5.0
"""Timeout for each node when the nodes' `leaderless` settings are fetched for comparison."""
READ_COMMANDS = {"register": ("GET", "PTTL"), "siblings": ("SIBLINGS",), "set": ("SMEMBERS",), "counter": ("GET",)}


def fetch_kinds(store: StoreClient) -> dict[str, str]:
    """Return {key prefix: CRDT type} for the leaderless keys, which are replicated by quorum instead of by Raft.

    Raises OSError if the reachable nodes disagree, because a backup could then miss keys.
    """
    try:
        expected = _decode_kinds(store.execute(0, "BACKUP", "SPACES"))
    except ReplyError as error:
        if "unknown command" in str(error):  # The server is Redis, which has no leaderless keys.
            return {}
        raise
    for address in store.nodes():
        try:
            with contextlib.closing(store.connect(address, PROBE_SECONDS)) as node:
                found = _decode_kinds(node.execute("BACKUP", "SPACES"))
        except (OSError, ReplyError):
            continue
        if found != expected:
            difference = f"{address[0]}:{address[1]} lists {found}, but another node lists {expected}"
            raise OSError(errno.EINVAL, f"the key prefixes in `leaderless` must be the same on all nodes: {difference}")
    return expected


def _decode_kinds(reply: list[list[bytes]]) -> dict[str, str]:
    return {prefix.decode(): kind.decode() for prefix, kind in reply}


# --- listing keys ---


def _list_keys(store: StoreClient, prefix: str) -> Iterator[dict[bytes, Address]]:
    """Yield {key: address of a node that stores it} for the keys with `prefix`, one hash partition at a time."""
    nodes = store.nodes()
    for partition in range(PARTITIONS):
        for _ in store.retries(f"too few replicas of the keys with prefix {prefix!r} responded"):
            if (found := _list_partition(store, nodes, prefix, partition)) is not None:
                yield found
                break
            nodes = store.nodes()


def _list_partition(
    store: StoreClient, nodes: list[Address], prefix: str, partition: int
) -> dict[bytes, Address] | None:
    """List the leaderless keys with `prefix` in one hash partition, by querying each of `nodes`.

    Returns {key: address of a node that stores it}, or None if too few replicas responded.

    Unreachable nodes are removed from `nodes`.
    """
    found: dict[bytes, Address] = {}
    responses, needed = 0, 1
    for address in list(nodes):
        names: list[bytes] = []
        cursor = b""
        try:
            while page := store.connection(address).execute("BACKUP", "KEYS", prefix, partition, cursor):
                needed, cursor, *more = page
                names += more
                if not cursor:
                    found |= dict.fromkeys(names, address)
                    responses += 1
                    break
        except OSError:
            store.disconnect(address)
            nodes.remove(address)
    return found if responses >= needed else None


def has_keys(store: StoreClient) -> bool:
    """Return whether the store has any leaderless keys, which are replicated by quorum instead of by Raft."""
    return any(any(_list_keys(store, prefix)) for prefix in fetch_kinds(store))


# --- backup ---


def save(
    store: StoreClient, prefix: str, kind: str, file: Path, progress: Callable[[int, float], object]
) -> LeaderlessFile:
    """Write the commands that recreate all keys with `prefix` to `file`. Raises OSError or ReplyError.

    Args:
        progress: Called with the bytes written so far and the completed fraction.
    """
    count = 0
    with durable.replacing(file) as writer:
        for done, names in enumerate(_list_keys(store, prefix), 1):
            for address in set(names.values()):
                keys = [key for key, replica in names.items() if replica == address]
                for key, replies in _read_values(store.connection(address), keys, READ_COMMANDS[kind]):
                    count += writer.write(b"".join(_restore_commands(kind, key, *replies))) > 0
            progress(writer.tell(), done / PARTITIONS)
    return LeaderlessFile(file.name, prefix, kind, count, file.stat().st_size, digest(file))


def _read_values(node: Connection, keys: list[bytes], commands: tuple[str, ...]) -> Iterator[tuple[bytes, list[Any]]]:
    for start in range(0, len(keys), READ_BATCH):
        batch = keys[start : start + READ_BATCH]
        node.send(b"".join(pack(command, key) for key in batch for command in commands))
        for key in batch:
            yield key, [node.read_result() for _ in commands]


def _restore_commands(kind: str, key: bytes, value: Any, ttl_ms: int = -1) -> Iterable[bytes]:
    """Return the commands that recreate a key, or none if it has been deleted since it was listed."""
    if value is None or ttl_ms == -2:
        return ()
    if kind == "counter":
        return [pack("INCRBY", key, value)]
    if kind == "set":
        return [pack("SADD", key, *value[start : start + SADD_BATCH]) for start in range(0, len(value), SADD_BATCH)]
    # The key has several concurrent values (siblings). On such a key, a plain SET adds a value instead of replacing the
    # others, so send one SET per value.
    if kind == "siblings":
        return [pack("SET", key, sibling) for sibling in value[1:]]
    if ttl_ms < 0:
        return [pack("SET", key, value)]
    return [pack("SET", key, value, "PXAT", time.time_ns() // 1_000_000 + ttl_ms)]


# --- restore ---


def check_kinds(store: StoreClient, entries: list[LeaderlessFile]) -> None:
    """Raise OSError unless `store` has the same CRDT type as the backup for each leaderless key prefix.

    With another type, all but one of a key's concurrent values could be lost silently.
    """
    configured = fetch_kinds(store)
    for entry in entries:
        if entry.keys and configured.get(entry.prefix) != entry.kind:
            setting = f"{{prefix: {entry.prefix!r}, kind: {entry.kind}}}"
            raise OSError(
                errno.EINVAL,
                "the backup has leaderless keys whose prefix is not configured with the same kind here: give "
                f"each node {setting} under `leaderless`",
            )


def load(store: StoreClient, file: Path) -> Iterator[int]:
    """Restore leaderless keys by sending the Redis commands in the backup `file` to `store`.

    Yields the number of bytes read so far. Raises OSError or ReplyError if a command fails.

    Commands are never retried, because an increment could be applied twice.
    """
    requests = RequestReader()
    with contextlib.ExitStack() as stack, file.open("rb") as reader:
        writers = [stack.enter_context(contextlib.closing(store.connect(store.leader(0)))) for _ in range(WRITERS)]
        while data := reader.read(1 << 16):
            commands = list(requests.feed(data))
            for number, command in enumerate(commands):
                writers[number % WRITERS].send(pack(*command))
            for number in range(len(commands)):
                writers[number % WRITERS].read_result()
            yield reader.tell()
