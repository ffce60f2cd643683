"""Runs the console's commands. Each has its own connection, so none may wait for data or change that connection."""

import contextlib
import functools
from typing import Any

import falcon
from msgspec import Struct

from fastcore._internal.kvserver import command_docs
from fastcore.resp import Reader, ReplyError
from fastcore_services.kv.control import local_client
from fastcore_services.kv.control.data_api.replies import ReplyLimits, format_reply
from fastcore_services.kv.control.data_api.session import LOCAL, Session

LIMITS = ReplyLimits(string_bytes=65_536, total_bytes=262_144, elements=10_000)

_REJECTIONS = {
    "it waits for data; use its non-blocking form, or redis-cli": (
        "BLMOVE, BLMPOP, BLPOP, BRPOP, BRPOPLPUSH, BZMPOP, BZPOPMAX, BZPOPMIN, XREAD BLOCK, XREADGROUP BLOCK"
    ),
    "it belongs to a stream of messages; use redis-cli": (
        "MONITOR, PSUBSCRIBE, PUNSUBSCRIBE, SSUBSCRIBE, SUBSCRIBE, SUNSUBSCRIBE, UNSUBSCRIBE"
    ),
    "each command has its own connection; use EVAL for an atomic change, or redis-cli": (
        "DISCARD, EXEC, MULTI, UNWATCH, WATCH"
    ),
    "each command has its own connection; choose Switch user to log in": "AUTH",
    "each command has its own connection; use redis-cli": (
        "ASKING, BACKUP BEGIN, BACKUP OPEN, BACKUP READ, CLIENT CACHING, CLIENT NO-EVICT, CLIENT NO-TOUCH, "
        "CLIENT REPLY, CLIENT SETINFO, CLIENT SETNAME, CLIENT TRACKING, CONSISTENCY, "
        "CONSISTENCY READ, CONSISTENCY WRITE, HELLO, QUIT, READONLY, READWRITE, RESET, "
        "SCRIPT DEBUG, WAIT"
    ),
}
REJECTED = {name: reason for reason, names in _REJECTIONS.items() for name in names.split(", ")}
TEXT_REPLIES = frozenset(
    [
        "CLIENT INFO",
        "CLIENT LIST",
        "CLUSTER INFO",
        "CLUSTER NODES",
        "INFO",
        "LATENCY DOCTOR",
        "LATENCY GRAPH",
        "MEMORY DOCTOR",
        "MEMORY MALLOC-STATS",
    ]
)
"""redis-cli prints the replies of these commands without quoting."""
WHOLE_STORE = frozenset(
    [
        "DBSIZE",
        "FLUSHALL",
        "FLUSHDB",
        "FUNCTION DELETE",
        "FUNCTION FLUSH",
        "FUNCTION LOAD",
        "FUNCTION RESTORE",
        "KEYS",
        "SCRIPT FLUSH",
        "SCRIPT LOAD",
    ]
)
"""In a sharded cluster, these commands must be sent to every node."""
KILLS = frozenset({"FUNCTION KILL", "SCRIPT KILL"})
"""These go to every node too, because the script may have been redirected."""
ONE_NODE = frozenset({"RANDOMKEY", "SCAN"})
NODE_SETTINGS = frozenset({"ACL LOAD", "CONFIG SET"})
SKIPS_LEADERLESS = ONE_NODE | {"DBSIZE", "FLUSHALL", "FLUSHDB", "KEYS"}


class CommandResult(Struct, frozen=True):
    output: str
    """The reply, as redis-cli prints it."""
    is_error: bool
    db: int
    """The database for the next command, which SELECT changes."""
    notes: list[str]
    """Remarks on where the command ran, and on what the output omits."""


@functools.cache
def _known_commands() -> frozenset[str]:
    reader = Reader(encoding="utf-8")
    reader.feed(command_docs())
    names = [name for command, doc in reader.gets().items() for name in (command, *doc.get("subcommands", ()))]
    return frozenset(name.upper().replace("|", " ") for name in names)


def command_name(arguments: list[bytes]) -> str:
    """Return a name such as "GET" or "CONFIG SET", or "" for an unknown command, whose text could be a secret."""
    words = [word[:32].upper().decode("latin-1") for word in arguments[:2]]
    return next((name for name in (" ".join(words), words[0]) if name in _known_commands()), "")


def command_keys(session: Session, arguments: list[bytes]) -> list[str]:
    """Return the keys that a command names, as far as the node can tell."""
    if command_name(arguments).partition(" ")[0] not in ("", "ACL", "AUTH", "CONFIG", "HELLO", "MIGRATE"):
        # The commands above are excluded because MONITOR would show their passwords as arguments of this one.
        with contextlib.suppress(local_client.LocalCommandError):
            return list(local_client.execute(session.service, "COMMAND", "GETKEYS", *arguments))
    return []


def run_command(session: Session, arguments: list[bytes]) -> CommandResult:
    """Run a command on the node or nodes that serve it. Raises HTTP 422 if the console does not support it."""
    name = command_name(arguments)
    notes = list[str]()
    variant = f"{name} BLOCK" if _has_block_option(name, arguments) else name
    if variant in REJECTED:
        raise falcon.HTTPUnprocessableEntity(
            description=f"the console does not support {variant}, because {REJECTED[variant]}"
        )
    db = session.db
    if name in KILLS:
        session.db = 0  # The script would block SELECT.
    if session.sharded_cluster and name in WHOLE_STORE | KILLS:
        reply = _run_everywhere(session, name, arguments, notes)
    else:
        [(node, reply)] = session.route([arguments], limits=LIMITS)
        if node != LOCAL:
            notes.append(f"Redirected to node {node}.")
        if session.sharded_cluster and name in ONE_NODE:
            notes.append("This covers only the groups that this node leads. The key browser scans all nodes.")
        if session.sharded_cluster and name in NODE_SETTINGS:
            notes.append("In a sharded cluster, this applies only to this node.")
    is_error = isinstance(reply, ReplyError)
    if name in SKIPS_LEADERLESS and session.service.settings.leaderless and not is_error:
        notes.append("This command ignores leaderless keys.")
    if session.was_truncated:
        notes.append("The reply is too long, so only its beginning is shown.")
    db = int(arguments[1]) if name == "SELECT" and not is_error else db
    return CommandResult(format_reply(reply, name in TEXT_REPLIES), is_error, db, notes)


def _has_block_option(name: str, arguments: list[bytes]) -> bool:
    words = iter(arguments[1:] if name in ("XREAD", "XREADGROUP") else ())
    for word in map(bytes.upper, words):
        if word in (b"BLOCK", b"STREAMS"):
            return word == b"BLOCK"
        if word == b"GROUP":  # A group or a consumer may have the name of an option.
            next(words, None)
            next(words, None)
    return False


def _run_everywhere(session: Session, name: str, arguments: list[bytes], notes: list[str]) -> Any:
    """Run a command on all nodes of a sharded cluster that are up, and combine the replies."""
    cluster = session.sharded_cluster
    assert cluster is not None
    nodes = [node.id for node in cluster.nodes if node.state not in ("down", "failed")]
    has_leaders = cluster.data_groups and all(group.leader in nodes for group in cluster.data_groups)
    if not nodes or not (has_leaders or name in KILLS):
        raise falcon.HTTPServiceUnavailable(description=f"{name} was not executed, because some groups have no leader")
    for node in nodes:  # Connect first, so that an unreachable node does not leave the command half done.
        session.pipeline(node, [])
    replies: dict[int, Any] = {}
    for node in nodes:
        [reply] = session.pipeline(node, [arguments], LIMITS)
        if not isinstance(reply, ReplyError):
            replies[node] = reply
        elif not str(reply).startswith(("READONLY", "NOTBUSY")):  # The node leads no group, or runs no script.
            notes += [f"The command failed on node {node} after it had run on {_list(replies)}."] if replies else []
            return reply
        if session.was_truncated:
            break
    notes.append(f"Executed on {_list(replies)}.")
    if name == "DBSIZE":
        return sum(replies.values())
    if name == "KEYS":
        keys = [key for part in replies.values() for key in part]
        session.was_truncated |= len(keys) > LIMITS.elements
        return keys[: LIMITS.elements]
    return next(iter(replies.values()), reply)


def _list(nodes: dict[int, Any]) -> str:
    return ", ".join(f"node {node}" for node in nodes) or "no node"
