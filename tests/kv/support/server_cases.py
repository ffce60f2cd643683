"""Generates sessions of connection, Pub/Sub, scripting and server commands, and compares their replies with Redis's."""

import contextlib
import hashlib
import re
import socket
from typing import Any

from fastcore.resp import pack_many
from tests.kv.support.command_generator import BOUNDARIES, CommandGenerator, Spec
from tests.kv.support.rdb import payload, string
from tests.kv.support.redis_twin import Reply, Word, read_reply
from tests.support.waiting import SECONDS

SCRIPTS = ["return {KEYS, ARGV}", "return redis.call('exists', KEYS[1])", "return {map = {a = true}}", "return ("]
LIBRARIES = [
    "#!lua name=one\nredis.register_function{function_name='f', callback=function(k, a) return {k, a} end, "
    "flags={'no-writes'}}",
    "#!lua name=one\nredis.register_function('g', function() return {double = 1.5} end)",
]
CHANNELS: list[Word] = ["{a}1", "{a}1", "{a}2"]
NUMBERS: list[Word] = [0, 1, 5, 15, 128]
NAMES: list[Word] = ["a", "ab", "{a}1"]
PATTERNS: list[Word] = ["{a}*", "*1", "o?e", "hs[e]t"]
COMMAND_NAMES: list[Word] = ["get", "GET", "set", "ping", "config|get", "mset", "nosuch"]
VALUES: dict[str, list[Word]] = {
    **dict.fromkeys(["channel", "shardchannel"], CHANNELS),
    **dict.fromkeys(["command", "command-name"], COMMAND_NAMES),
    **dict.fromkeys(["count", "index", "slot", "bits", "value"], NUMBERS),
    **dict.fromkeys(["arg", "message", "clientname", "connection-name", "module-name"], NAMES),
    **dict.fromkeys(["pattern", "library-name-pattern"], PATTERNS),
    "protover": [2, 3],
    "username": ["alice", "alice", "bob"],
    "password": ["secret"],
    "rule": ["on", "on", ">secret", "+@all", "-set", "~*", "%R~a*", "&{a}1", "nopass", "reset", "(+get ~b)"],
    "category": ["hyperloglog", "GEO", "transaction"],
    "parameter": ["hash-max-listpack-entries", "zset-max-ziplist-value", "set-max-intset-entries"],
    "script": [*SCRIPTS],
    "sha1": [hashlib.sha1(script.encode(), usedforsecurity=False).hexdigest() for script in SCRIPTS],
    "function": ["f", "f", "g"],
    "function-code": [*LIBRARIES],
    "library-name": ["one"],
    "serialized-value": [payload(b"\xf5" + string(library.encode())) for library in LIBRARIES],
    "type": ["normal", "pubsub", "master", "replica"],
    "filter": ["ID", "TYPE", "USER", "ADDR", "LADDR", "SKIPME"],
    "section": ["server", "KEYSPACE"],
    "event": ["command"],
}
NO_BOUNDARIES: dict[str, list[Word]] = {
    "timeout": [0, 1, -1, "x", 0.5, 2**63],
    "numreplicas": [0, 0, -1, "x"],
    "client-id": [10**9, 10**9, -1, "x", 2**63],
}
"""Other values could block the test, or match a client of only one server."""

PREREQUISITES: dict[str, list[Word]] = {
    name: [*request]
    for names, request in {
        "exec discard": ["MULTI"],
        "evalsha evalsha_ro": ["SCRIPT", "LOAD", SCRIPTS[0]],
        "fcall fcall_ro function|delete": ["FUNCTION", "LOAD", "REPLACE", LIBRARIES[0]],
        "auth hello": ["ACL", "SETUSER", "admin", "on", ">secret", "~*", "&*", "+@all"],
        "acl|dryrun": ["ACL", "SETUSER", "alice"],
        "client|caching": ["CLIENT", "TRACKING", "ON", "OPTIN"],
    }.items()
    for name in names.split()
}
"""Requests without which a command rarely succeeds."""

SERVER_SPECIFIC = {
    *("acl|genpass", "acl|log", "client|id", "client|info", "client|list", "command", "command|count", "command|docs"),
    *("command|info", "command|list", "function|dump", "info", "lastsave", "latency|doctor", "latency|histogram"),
    *("memory|doctor", "memory|malloc-stats", "memory|stats", "monitor", "role", "slowlog|get", "slowlog|len", "time"),
    *("asking", "readonly", "readwrite", "bgrewriteaof", "bgsave", "save", "wait"),
}
"""Their successful replies describe the server, so only the type is compared."""

UNSUPPORTED = {"sync", "psync", "replconf", "replicaof", "slaveof", "failover", "migrate", "debug"}
UNSUPPORTED |= {"pfdebug", "pfselftest", "lolwut"}
NOT_COMPARABLE = {"acl|load", "acl|save", "config|rewrite", "script|debug"}
"""They need configuration files or a debugger; see test_runtime_settings.py and test_script_api.py."""

ALWAYS_FAIL = {"cluster|count-failure-reports", "cluster|replicas", "cluster|slaves", "latency|graph", "shutdown"}
ALWAYS_FAIL |= {"function|kill", "script|kill"}
"""The sessions give them no node ID, latency spike, shutdown or running script to act on."""

UNORDERED = {"acl|cat", "config|get", "function|list", "pubsub|channels", "pubsub|shardchannels"}
UNSUBSCRIBE = {"unsubscribe", "punsubscribe", "sunsubscribe"}
LAST = {"client|reply", "multi", "quit", "shutdown", *UNORDERED, *UNSUBSCRIBE}
"""Commands that only end a session."""

NOT_IN_TRANSACTION = {"acl|deluser", "acl|setuser", "config|set", "subscribe", "psubscribe", "ssubscribe"}
"""We check changes of settings when they are queued, and never put a message inside the reply to EXEC."""

LENIENT = ("", "007", "-0", b"\x00", b"1\x00", b"\xff\r\n", "z" * 65, "1" * 130, "w" * 4097)
"""Numbers that only we accept, names that only Redis accepts, and text that errors quote differently."""


def is_server_specific(spec: Spec) -> bool:
    return spec.name in SERVER_SPECIFIC or spec.name.endswith("|help") or spec.group == "cluster"


def is_login(request: list[Word]) -> bool:
    return request[0] == b"auth" or (request[0] == b"hello" and len(request) > 4)


class SessionGenerator(CommandGenerator):
    def __init__(self, seed: int, specs: list[Spec]) -> None:
        super().__init__(seed)
        self._context = [spec for spec in specs if not is_server_specific(spec) and spec.name not in LAST]
        # Patterns would match all parameters, and Redis reports an unclosed ACL selector before any other invalid rule.
        self._boundaries = [word for word in BOUNDARIES if word not in LENIENT and str(word)[0] not in "*(["]

    def session(self, spec: Spec) -> list[list[Word]]:
        """Return requests that end with the command `spec`. The earlier ones change the connection's state."""
        context = self.random.choices(self._context, k=0 if is_server_specific(spec) else self.random.choice([0, 2, 6]))
        if spec.name in ("exec", "discard"):
            context = [each for each in context if each.name not in NOT_IN_TRANSACTION]
        requests: list[list[Word]] = [list(self.generate(each).words) for each in (*context, spec)]
        if spec.name in ("exec", "discard"):  # We accept a login only as the last command of a transaction.
            requests[:-2] = [request for request in requests[:-2] if not is_login(request)]
        if spec.name.startswith("command|getkeys") and self.random.random() < 0.5:
            requests[-1] += ["{a}", 1]
        if spec.name == "shutdown":
            requests[-1].append("ABORT")
        return [PREREQUISITES[spec.name], *requests] if spec.name in PREREQUISITES else requests

    def _value(self, name: str) -> Word:
        if name in NO_BOUNDARIES:
            return self.random.choice(NO_BOUNDARIES[name])
        if name == "username" and self._command.spec.group == "connection":  # test_acl.py fuzzes restricted users.
            return self.random.choice(["admin", "admin", "nobody"])
        if name == "prefix":  # Redis replies twice if some of them overlap.
            return self.random.randbytes(4)
        if name == "numkeys":
            return super()._value(name)
        is_boundary = name not in VALUES or self.random.random() < self._boundary_rate
        # The limits of parameters differ; test_administration.py compares those that are the same.
        return self.random.choice(self._boundaries if is_boundary and name != "value" else VALUES[name])


def run_session(port: int, requests: list[list[Word]], protocol: int) -> list[Reply]:
    """Return all replies and messages that a new connection receives for the requests."""
    received = b""
    with socket.create_connection(("127.0.0.1", port), 3 * SECONDS) as connection:
        connection.sendall(pack_many([["HELLO", protocol], *requests, ["QUIT"]]))
        with contextlib.suppress(ConnectionResetError):
            while chunk := connection.recv(1 << 20):
                received += chunk
    replies = []
    offset = 0
    while offset < len(received):
        found = read_reply(received, offset)
        assert found is not None, f"incomplete reply: {received[offset : offset + 200]!r}"
        replies.append(found[0])
        offset = found[1]
    return replies[1:]


def is_saving(replies: list[Reply]) -> bool:
    """Return whether Redis refused a command because an earlier BGSAVE or BGREWRITEAOF is still running."""
    return any(kind == "-" and (b"already in progress" in text or b"child process" in text) for kind, text in replies)


def _masked(reply: Reply) -> Reply:
    """Remove the client ID and version from a reply to HELLO, and the wording from an error about a subcommand's arguments."""
    kind, value = reply
    if kind == "-" and re.match(rb"ERR (unknown subcommand|wrong number of arguments for '\w+\|)", value):
        return kind, b"ERR subcommand"
    if kind == "%":
        return kind, [pair for pair in value if pair[0] not in (("$", b"id"), ("$", b"version"))]
    if kind != "*" or not value:
        return reply
    return kind, value[:2] + value[4:6] + value[8:] if value[0] == ("$", b"server") else [
        _masked(item) for item in value
    ]


def comparable(spec: Spec, replies: list[Reply]) -> list[Any]:
    """Remove what Redis leaves open from the replies to a session that ends with the command `spec`."""
    replies = [_masked(reply) for reply in replies]
    if is_server_specific(spec):
        return [replies[0] if replies[0][0] == "-" else replies[0][0]]
    if spec.name in UNSUBSCRIBE:  # Without arguments, the channels come in any order.
        return sorted(repr(part) for reply in replies for part in (reply[1] if isinstance(reply[1], list) else [reply]))
    if spec.name in UNORDERED and len(replies) > 1 and isinstance(replies[-2][1], list):
        replies = [*replies[:-2], (replies[-2][0], sorted(replies[-2][1]))]
    return replies
