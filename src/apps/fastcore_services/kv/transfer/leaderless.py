"""Backup and restore of leaderless (CRDT) keys.

No replica is authoritative, so key names are collected from all nodes, and each value is read with ordinary client
commands. The backup stores commands that recreate the keys, not their CRDT states. The states could be older than the
target cluster's tombstone horizon, and would then count as deleted (fc/kv/horizon.h).
"""

import contextlib
import errno
import functools
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from fastcore._internal import durable
from fastcore.resp import ReplyError, RequestReader, pack
from fastcore_services.kv.transfer.client import PROBE_SECONDS, Address, Connection, StoreClient
from fastcore_services.kv.transfer.manifest import LeaderlessFile, digest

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
        except OSError, ReplyError:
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
            found = _list_partition(store, nodes, prefix, partition)
            if found is not None:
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
    responses = 0
    read_quorum = 1
    for address in list(nodes):
        names: list[bytes] = []
        cursor = b""
        try:
            # The reply is null if the node has no replica of the partition.
            while page := store.connection(address).execute("BACKUP", "KEYS", prefix, partition, cursor):
                read_quorum, cursor, *page_names = page
                names += page_names
                if not cursor:  # Only a complete listing counts as a response.
                    found |= dict.fromkeys(names, address)
                    responses += 1
                    break
        except OSError:
            store.disconnect(address)
            nodes.remove(address)
    return found if responses >= read_quorum else None


def list_all_keys(store: StoreClient) -> Iterator[bytes]:
    """Yield the store's leaderless keys, which are replicated by quorum instead of by Raft."""
    for prefix in fetch_kinds(store):
        for names in _list_keys(store, prefix):
            yield from names


# --- backup ---


def save(
    store: StoreClient, prefix: str, kind: str, file: Path, progress: Callable[[int, float], object]
) -> LeaderlessFile:
    """Write the commands that recreate all keys with `prefix` to `file`. Raises OSError or ReplyError.

    Args:
        progress: Called with the bytes written so far and the completed fraction.
    """
    key_count = 0
    with durable.replacing(file) as writer:
        for partitions_done, names in enumerate(_list_keys(store, prefix), 1):
            for address in set(names.values()):
                keys = [key for key, replica in names.items() if replica == address]
                for key, replies in _read_values(store, address, keys, READ_COMMANDS[kind]):
                    written_bytes = writer.write(b"".join(_restore_commands(kind, key, *replies)))
                    if written_bytes > 0:  # A key that has been deleted meanwhile has no commands.
                        key_count += 1
            progress(writer.tell(), partitions_done / PARTITIONS)
    return LeaderlessFile(file.name, prefix, kind, key_count, file.stat().st_size, digest(file))


def _read_values(
    store: StoreClient, replica: Address, keys: list[bytes], commands: tuple[str, ...]
) -> Iterator[tuple[bytes, list[Any]]]:
    """Read `keys` through `replica`, or through another node once that has failed."""
    has_failed = False
    for start in range(0, len(keys), READ_BATCH):
        read = functools.partial(_read_batch, keys=keys[start : start + READ_BATCH], commands=commands)
        values = None
        if not has_failed:
            with store.attempt(replica):
                values = read(store.connection(replica))
        has_failed = values is None
        yield from values or store.run(0, read)  # Any node can read these keys, so use the leader of slot 0.


def _read_batch(node: Connection, keys: list[bytes], commands: tuple[str, ...]) -> list[tuple[bytes, list[Any]]]:
    """Run each of `commands` on each key in one round trip, and return (key, replies) pairs."""
    requests = []
    for key in keys:
        requests += [pack(command, key) for command in commands]
    node.send(b"".join(requests))
    results = []
    for key in keys:
        replies = [node.read_result() for _ in commands]
        results.append((key, replies))
    return results


def _restore_commands(kind: str, key: bytes, value: Any, ttl_ms: int = -1) -> Iterable[bytes]:
    """Return the commands that recreate a key, or none if it has been deleted since it was listed."""
    if value is None or ttl_ms == -2:  # PTTL returns -2 for a missing key, and -1 for a key that does not expire.
        return ()
    if kind == "counter":
        return [pack("INCRBY", key, value)]
    if kind == "set":
        return [pack("SADD", key, *value[start : start + SADD_BATCH]) for start in range(0, len(value), SADD_BATCH)]
    # The key has several concurrent values (siblings). On such a key, a plain SET adds a value instead of replacing the
    # others, so send one SET per value.
    if kind == "siblings":
        return [pack("SET", key, sibling) for sibling in value[1:]]  # The first element is the causal context.
    if ttl_ms < 0:
        return [pack("SET", key, value)]
    expires_at_ms = time.time_ns() // 1_000_000 + ttl_ms
    return [pack("SET", key, value, "PXAT", expires_at_ms)]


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
                f"each node {setting} under `leaderless`, which requires sharded mode",
            )


def read_commands(file: Path) -> Iterator[tuple[list[list[bytes]], int]]:
    """Yield the commands of a backup file in batches, each with the number of bytes read so far."""
    requests = RequestReader()
    with file.open("rb") as reader:
        while data := reader.read(1 << 16):
            yield list(requests.feed(data)), reader.tell()


def load(store: StoreClient, file: Path, kind: str, is_resumed: bool) -> Iterator[int]:
    """Restore leaderless keys by sending the Redis commands in the backup `file` to `store`.

    Yields the number of bytes read so far. Raises OSError or ReplyError if a command fails.

    Args:
        is_resumed: Whether an interrupted restore may already have written some of the keys.
    """
    with contextlib.ExitStack() as stack:
        writers: list[Connection] = []
        for commands, position in read_commands(file):
            for failures, _ in enumerate(store.retries("the store did not accept the leaderless keys")):
                address = store.leader(0)
                if failures:  # After a failed attempt, start with new connections, because the leader may have changed.
                    stack.close()
                    writers.clear()
                with store.attempt(address):
                    while len(writers) < WRITERS:
                        writers.append(stack.enter_context(contextlib.closing(store.connect(address))))
                    # Some of the commands may have run already, and not all of them are idempotent.
                    if is_resumed or failures:
                        _run(writers, _find_missing(writers, kind, commands))
                    else:
                        _run(writers, commands)
                    break
            yield position


def _run(writers: list[Connection], commands: list[list[bytes]]) -> list[Any]:
    for number, command in enumerate(commands):
        writers[number % WRITERS].send(pack(*command))
    return [writers[number % WRITERS].read_result() for number in range(len(commands))]


def _find_missing(writers: list[Connection], kind: str, commands: list[list[bytes]]) -> list[list[bytes]]:
    """Return the commands that complete the keys, given that some of `commands` may already have run."""
    if kind not in ("counter", "siblings"):  # The commands of the other kinds are idempotent.
        return commands
    read_command = READ_COMMANDS[kind][0].encode()
    values = _run(writers, [[read_command, key] for _, key, *_ in commands])
    missing = []
    for command, value in zip(commands, values, strict=True):
        if kind == "siblings":
            stored_siblings = (value or [])[1:]  # The first element is the causal context.
            if command[2] not in stored_siblings:
                missing.append(command)
            continue
        # The key is a counter. Add only the difference between its stored value and its total in the backup.
        name, key, total = command
        if value != total:
            increment = int(total) - int(value or 0)
            missing.append([name, key, b"%d" % increment])
    return missing
