"""Finds what a source's applications use that does not work in a sharded cluster."""

import contextlib
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from fastcore.resp import ReplyError
from fastcore_services.kv.transfer.client import Address, Connection
from fastcore_services.kv.transfer.source import RedisSource, count_calls, count_keys
from fastcore_services.kv.transfer.writer import TransferError

SCAN_COUNT = 5000
ITEMS_SHOWN = 5
DATABASE_COMMANDS = ("select", "move", "swapdb")
MULTI_KEY_COMMANDS = (
    *("exec", "eval", "evalsha", "fcall", "mget", "mset", "msetnx", "rename", "renamenx", "copy"),
    *("blpop", "brpop", "lmove", "blmove", "rpoplpush", "brpoplpush", "lmpop", "blmpop", "smove", "bitop", "pfmerge"),
    *("sunion", "sunionstore", "sinter", "sinterstore", "sdiff", "sdiffstore"),
    *("zunion", "zunionstore", "zinter", "zinterstore", "zdiff", "zdiffstore", "zrangestore"),
)
LIBRARY_PREFIXES = {"Celery": (b"_kombu.binding.", b"celery-task-meta-"), "RQ": (b"rq:",)}
"""The prefixes of the keys that libraries without cluster support leave."""


def check_databases(key_counts: Mapping[int, int]) -> None:
    """Raise TransferError if a database other than 0 has keys."""
    others = [f"{count:,} in database {db}" for db, count in sorted(key_counts.items()) if db != 0]
    if others:
        raise TransferError(
            f"a sharded cluster has only database 0, but the source has keys in others: {', '.join(others)}. Make the "
            "applications use database 0, and MOVE those keys there or delete them with FLUSHDB. Without --follow, "
            "--db 0 leaves them out"
        )


def count_all_keys(source: RedisSource, servers: Sequence[Address]) -> Counter[int]:
    """Return the number of keys in each database of the source, which `servers` hold together."""
    counts = Counter[int]()
    for address in servers:
        with source.connect(address) as server:
            counts.update(count_keys(server))
    return counts


def list_obstacles(source: RedisSource) -> Iterator[str]:
    """Yield a line for each sign that an application of `source` will not work with shards.

    Signs that the source's user may not read are left out.
    """
    with source.connect(source.address) as server:
        if server.read_info("cluster").get("cluster_enabled") != "1":
            with contextlib.suppress(ReplyError):
                yield from _check_libraries(server)
            yield from _check_commands(source)
        with contextlib.suppress(ReplyError):
            yield from _check_users(server)


def _check_libraries(server: Connection) -> Iterator[str]:
    examples = dict[str, bytes]()
    all_prefixes = sum(LIBRARY_PREFIXES.values(), ())
    cursor = None
    while cursor != b"0":
        cursor, names = server.execute("SCAN", cursor or 0, "COUNT", SCAN_COUNT)
        for name in names:
            if name.startswith(all_prefixes):
                library = next(library for library, prefixes in LIBRARY_PREFIXES.items() if name.startswith(prefixes))
                examples.setdefault(library, name)
    for library, name in sorted(examples.items()):
        yield f"{library} does not work with a sharded cluster, and the source has its keys, such as {repr(name)[1:]}"


def _check_commands(source: RedisSource) -> Iterator[str]:
    calls = Counter[str]()
    for address in source.nodes:  # Each node counts only the commands of its own clients.
        with contextlib.suppress(ConnectionError, ReplyError), source.connect(address) as server:
            calls.update(count_calls(server))
    if used := _describe_calls(calls, DATABASE_COMMANDS):
        yield f"a sharded cluster has only database 0, and the source's clients have sent {used}"
    if used := _describe_calls(calls, MULTI_KEY_COMMANDS):
        yield f"all keys of a command, script or transaction must share a {{hash tag}}, and clients have sent {used}"


def _describe_calls(calls: Counter[str], names: Sequence[str]) -> str:
    """Return the commands among `names` that were called, the most frequent first."""
    return _abbreviate(
        [f"{name.upper()} ({count:,})" for name, count in calls.most_common() if count and name in names]
    )


def _abbreviate(items: Sequence[str]) -> str:
    more = f" and {len(items) - ITEMS_SHOWN} more" if len(items) > ITEMS_SHOWN else ""
    return ", ".join(items[:ITEMS_SHOWN]) + more


def _check_users(server: Connection) -> Iterator[str]:
    users = sorted(name.decode(errors="replace") for name in server.execute("ACL", "USERS") if name != b"default")
    if users:
        yield (
            "users are not imported, and ACL SETUSER does not work in a sharded cluster; define these in the "
            f"`acl_file` of every node: {_abbreviate(users)}"
        )
