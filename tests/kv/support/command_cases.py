"""Wraps generated commands in MULTI, ONCE or a script, and compares their replies with those of Redis.

Where Redis does not define a result, the command runs on a scratch copy of its key. The other keys then stay comparable
with Redis, and scratch keys are still compared between replicas and across restarts.
"""

import re
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from tests.kv.support.command_generator import DATABASES, STREAM_ID_NAMES, Command, CommandGenerator, Spec
from tests.kv.support.redis_twin import Reply, Word
from tests.kv.support.server_cases import UNSUPPORTED

PRIVATE_KEYS = (b"{a}scratch", b"fastcore:once:")
"""Prefixes of the keys that may differ from those in Redis."""

BLOCKING_POPS = {"blmove", "blpop", "brpop", "brpoplpush", "bzpopmax", "bzpopmin"}

SCRIPT = """
local replies, at = {}, 1
while at <= #ARGV do
    local last = at + ARGV[at]
    replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, last))
    at = last + 1
end
return replies
"""
LIBRARY = f"#!lua name=fuzz\nredis.register_function('run', function(KEYS, ARGV) {SCRIPT} end)"
"""Must be loaded before any case runs."""

UNORDERED = {"smembers", "sinter", "sunion", "sdiff", "hkeys", "hvals", "keys"}
RANDOM = {"spop", "srandmember", "hrandfield", "zrandmember"}
IMPLEMENTATION_DEFINED = {"scan", "sscan", "hscan", "zscan", "randomkey", "dbsize", "object", "memory"}
TIME_TOLERANCE = {"ttl": 600, "expiretime": 600, "pttl": 600_000, "pexpiretime": 600_000}
RARE = {"flushall": 0.03, "flushdb": 0.03, "del": 0.3, "unlink": 0.3, "swapdb": 0.3, "pauseexpiry": 0}
"""Weights of commands. After PAUSEEXPIRY, keys would outlive those in Redis."""
NOT_SHARDED = {"move", "swapdb"}
FREQUENT = {"set", "rpush", "sadd", "zadd", "hset", "xadd", "xgroup|create", "xreadgroup", "geoadd"}


@dataclass
class Case:
    """One test case. `redis_requests` is empty if Redis cannot serve as the reference for it."""

    wrapper: str
    commands: list[Command]
    requests: list[list[Word]]
    redis_requests: list[list[Word]]


def is_data_command(spec: Spec) -> bool:
    has_keys = bool(spec.flags & {"write", "readonly"}) and spec.name not in UNSUPPORTED
    return has_keys and spec.group != "scripting" and spec.name != "once"


def _integers(words: list[bytes]) -> list[int]:
    return [int(word) for word in words if re.fullmatch(rb"-?\d+", word)]


def _depends_on_timing(command: Command) -> bool:
    """Return whether the key may expire during the test, or two relative TTLs are compared."""
    if command.spec.group == "stream":
        return False
    ttls = _integers(command.values("seconds", "milliseconds", "ttl"))
    return any(0 < ttl < 10**7 or command.has_token(b"GT", b"LT") for ttl in ttls)


def _relies_on_c_parsing(command: Command) -> bool:
    """Return whether Redis may accept or reject an argument only because of how C parses numbers."""
    numbers = command.values("cursor", "stop", "min", "max", *STREAM_ID_NAMES)
    is_id = command.spec.group == "stream" or bool(command.values("cursor"))
    if any(b"\0" in word or (is_id and re.match(rb"[ +]\d|$", word)) for word in numbers):
        return True
    if command.spec.name == "scan" and any(cursor != 0 for cursor in _integers(numbers)):
        return True  # A cluster rejects a cursor that it has not returned, because the scan would miss keys.
    if any(ttl > 2**63 - 2**43 for ttl in _integers(command.values("ttl"))):
        return True  # In Redis, RESTORE overflows and drops the key. We reject such a TTL.
    with suppress(ValueError):  # Redis overflows and calls such a timeout negative.
        return any(float(word) * 1000 >= 2**63 for word in command.values("timeout"))
    return False


def _is_newer_than_redis_7_0(command: Command) -> bool:
    """test_recent_commands.py covers these options."""
    if command.spec.name in ("zrank", "zrevrank"):
        return len(command.words) > 3
    return command.has_token(b"NOVALUES") or (command.spec.name == "xread" and b"+" in command.words)


def _is_lexical(command: Command) -> bool:
    return "lex" in command.spec.name or command.has_token(b"BYLEX")


def _has_random_result(command: Command) -> bool:
    name = command.spec.name
    if name in (
        "sort",
        "sort_ro",
    ):  # Redis leaves the order of equal weights and of sets open; see test_sort_scan_object.py.
        return command.has_token(b"BY", b"STORE")
    if name in ("xadd", "xtrim"):  # "~" allows any number of entries to stay.
        return b"*" in command.words or command.has_token(b"~")
    if name == "pfcount":  # Redis caches the count in the value.
        return True
    if name.startswith(("georadius", "geosearch")):  # Ties are in any order; see test_bitmaps_and_geo.py.
        return command.has_token(b"COUNT", b"STOREDIST")
    return name in RANDOM


class CaseGenerator:
    def __init__(self, seed: int, table: list[Spec], redis_table: list[Spec], databases: bool = False) -> None:
        self._generator = CommandGenerator(seed, databases)
        self._random = self._generator.random
        self._redis = {spec.name: spec for spec in redis_table}
        self.specs = [spec for spec in table if is_data_command(spec) and (databases or spec.name not in NOT_SHARDED)]
        self._weights = [RARE.get(spec.name, 8 if spec.name in FREQUENT else 1) for spec in self.specs]
        self._tokens = 0
        self._select_rate = 0.05 if databases else 0

    def generate(self, spec: Spec | None = None) -> list[Case]:
        """Return a case, after those that prepare its keys. Its command is `spec`, or a random one."""
        wrapper = "plain" if spec else self._random.choice(["plain", "plain", "plain", "multi", "once", "script"])
        command = self._generator.generate(spec, may_block=False) if spec else self._command(wrapper)
        if select := self._maybe_select():
            return [self._wrap("plain", select)]
        setup: list[list[Word]] = []
        if self._random.random() < (0.5 if spec or command.values("group") else 0.1):
            setup = [request for key in command.values("key")[:2] for request in self._fill(key, command)]
        return [*([Case("setup", [], setup, setup)] if setup else []), *self._cases_of(command, wrapper)]

    def _fill(self, key: bytes, command: Command) -> list[list[Word]]:
        """Return requests after which the key has the members, or the pending entries, that the command names."""
        members = [b"a", *command.values("member", "element", "field", "pivot")[:4]]
        requests: list[list[Word]] = [["DEL", key]] if self._random.random() < 0.2 else []
        match command.spec.group:
            case "list" | "set":
                requests += [["RPUSH" if command.spec.group == "list" else "SADD", key, *members]]
            case "hash":
                requests += [["HSET", key, member, i] for i, member in enumerate(members)]
            case "sorted-set":
                requests += [["ZADD", key, i, member] for i, member in enumerate(members)]
            case "geo":
                requests += [["GEOADD", key, i / 100, 0.03, member] for i, member in enumerate(members)]
            case "stream":
                named = [word for word in command.values("id")[:3] if re.fullmatch(rb"\d{1,6}(-1)?", word)]
                entries = [*sorted(named if command.spec.name != "xadd" else []), self._generator.next_stream_id()]
                requests += [["XADD", key, entry, "field", 1] for entry in entries]
                for group in command.values("group"):
                    requests += [["XGROUP", "CREATE", key, group, 0]]
                    requests += [["XREADGROUP", "GROUP", group, "alice", "STREAMS", key, ">"]]
                requests += [["XADD", key, self._generator.next_stream_id(), "field", i] for i in range(2)]
            case "generic" if command.spec.name.startswith("sort"):
                requests += [["RPUSH", key, 2, 1]]
            case "generic" | "string" | "bitmap":
                requests += [["SET", key, 12, "NX", "EX", 10**8]]
        return requests

    def _cases_of(self, command: Command, wrapper: str) -> list[Case]:
        if not command.values("key"):  # A cluster allows these only at the top level.
            return [self._wrap("plain", [command])]
        if not self._is_ordinary(command, wrapper):
            return [*self._use_scratch_keys(command), self._wrap(wrapper, [command])]
        others = [self._command(wrapper) for _ in range(self._random.randrange(5) * (wrapper in ("multi", "script")))]
        commands = [command]
        for other in others:
            if other.values("key") and self._is_ordinary(other, wrapper):
                commands += [*self._maybe_select(), other]
        return [self._wrap(wrapper, commands)]

    def _maybe_select(self) -> list[Command]:
        if self._random.random() >= self._select_rate:
            return []
        select = Command(self._redis["select"])
        select.add("name", "select")
        select.add("index", self._random.choice([0] * 6 + [*DATABASES, 16]))  # Keep database 0 well filled.
        return [select]

    def _command(self, wrapper: str) -> Command:
        while True:
            [spec] = self._random.choices(self.specs, self._weights)
            if wrapper != "once" or ("write" in spec.flags and "blocking" not in spec.flags):
                return self._generator.generate(spec, may_block=wrapper != "plain")

    def _has_reference(self, command: Command, wrapper: str) -> bool:
        name = command.spec.name
        if name not in self._redis or command.has_token(b"IFEQ") or _depends_on_timing(command):
            return False
        if _relies_on_c_parsing(command) or _is_newer_than_redis_7_0(command):
            return False
        if wrapper == "script" and (
            name in BLOCKING_POPS or (command.spec.group == "stream" and command.has_token(b"BLOCK"))
        ):
            return False  # Redis 7.0 refuses these in scripts.
        if name == "xautoclaim" and any(count > 10**6 for count in _integers(command.values("count"))):
            return False  # Redis allocates memory for that many entries, which may fail.
        return name not in RANDOM or all(count > -(10**5) for count in _integers(command.values("count")))

    def _is_ordinary(self, command: Command, wrapper: str) -> bool:
        return self._has_reference(command, wrapper) and not _has_random_result(command) and not _is_lexical(command)

    def _use_scratch_keys(self, command: Command) -> list[Case]:
        """Replace the command's keys with scratch copies, and return the cases that make those."""
        requests: list[list[Word]] = []
        by_lex = _is_lexical(command)
        for i, role in enumerate(command.roles):
            if role in ("key", "extra"):
                key = command.words[i]
                scratch = b"{a}scratch%d" % self._random.randrange(40)
                # Lexical ranges are defined only for equal scores.
                copy: list[Word] = ["ZUNIONSTORE", scratch, 1, key, "WEIGHTS", 0] if by_lex else ["COPY", key, scratch]
                requests += [["DEL", scratch], copy]
                command.words[i] = scratch
        return [Case("setup", [], requests, requests)]

    def _wrap(self, wrapper: str, commands: list[Command]) -> Case:
        requests: list[list[Word]] = [list(command.words) for command in commands]
        redis_requests = requests
        if wrapper == "multi":
            requests = [["MULTI"], *requests, ["EXEC"]]
            redis_requests = requests
        elif wrapper == "script":
            call = self._random.choice([("EVAL", SCRIPT), ("FCALL", "run")])
            requests = [[*call, 1, "{a}", *(word for words in requests for word in (len(words), *words))]]
            redis_requests = requests
        elif wrapper == "once":
            self._tokens += 1
            requests = [["ONCE", self._tokens, 10**10, *requests[0]]] * 2
        elif "blocking" in commands[0].spec.flags:  # Redis would round the timeout up to 100 ms.
            wrapper = "blocking"
            redis_requests = [["MULTI"], *requests, ["EXEC"]]
        has_reference = all(self._has_reference(command, wrapper) for command in commands)
        return Case(wrapper, commands, requests, redis_requests if has_reference else [])


def _shape(reply: Reply) -> Any:
    kind, value = reply
    return (kind, [_shape(item) for item in value]) if isinstance(value, list) else (kind, value is None)


def _with_floats(reply: Reply) -> Any:
    """Redis 7.0 prints scores with more digits than needed."""
    kind, value = reply
    if isinstance(value, list):
        return kind, [_with_floats(item) for item in value]
    with suppress(ValueError):
        return (kind, float(value)) if kind == "$" and value and b"n" not in value else reply
    return reply


def _without_stream_times(reply: Reply, field: bytes = b"") -> Any:
    """Mask times and details of the radix tree in a reply to XINFO. `field` is the name that precedes the reply."""
    kind, value = reply
    if field in (b"idle", b"seen-time", b"radix-tree-keys", b"radix-tree-nodes"):
        return kind
    if not isinstance(value, list):
        return reply
    if field == b"pending":
        return kind, [(*row[:-2], row[-2][1] < 10**12, row[-1]) for _, row in value]
    items = [item for pair in value for item in pair] if kind == "%" else value
    names = [b"", *(item[1] if item[0] == "$" else b"" for item in items)]
    newer = {b"inactive", b"active-time"}  # Redis 7.2 added these.
    rows = zip(items, names, names[1:], strict=False)
    return kind, [_without_stream_times(item, name) for item, name, own in rows if not newer & {name, own}]


def normalize(name: str, reply: Reply) -> Any:
    """Remove what Redis leaves open from a successful reply to the command `name`."""
    kind, value = reply
    if not isinstance(value, list):
        return _with_floats(reply) if name.lstrip("b").startswith("z") else reply
    if name.startswith("xinfo"):
        return _without_stream_times(reply)
    if name == "xpending" and value and value[0][0] == "*":
        return kind, [(entry, owner, idle[1] > 10**8, deliveries) for _, (entry, owner, idle, deliveries) in value]
    if name.startswith("sort"):  # Redis compares with strcoll, which stops at a NUL byte.
        return kind, [item[1] and item[1].partition(b"\0")[0] for item in value]
    if name == "keys":
        return kind, sorted(item for item in value if not item[1].startswith(PRIVATE_KEYS))
    if name == "hgetall" and kind == "*":
        return kind, sorted(zip(value[::2], value[1::2], strict=True))
    if name in UNORDERED or name == "hgetall" or name.startswith(("georadius", "geosearch")):
        return kind, sorted(value)
    return _with_floats(reply) if name.lstrip("b").startswith("z") else reply


def _has_content(reply: Reply) -> bool:
    kind, value = reply
    if isinstance(value, list):
        return any(_has_content(item[1] if kind == "%" else item) for item in value)
    return kind != "-" and value not in (None, b"", b"0", b"0-0", b"none") and (kind != ":" or value > 0)


def covered_command(case: Case, expected: list[Reply]) -> str | None:
    """Return the name of the case's command if Redis's reply shows that it has found or changed something."""
    if not expected or case.wrapper not in ("plain", "blocking"):
        return None
    name = case.commands[0].spec.name
    reply = expected[-1]
    return name if _has_content(reply) or (name, reply[0]) == ("object|idletime", ":") else None


def replies_match(command: Command, actual: Reply, expected: Reply) -> bool:
    name = command.spec.name
    if actual == expected:
        return True
    if name == "dump":  # The encodings differ; test_dump_restore.py checks that each server accepts the other's.
        return _shape(actual) == _shape(expected) and actual[0] != "-"
    if name.startswith("restore") and actual[0] == expected[0] == "-":  # We add the reason and the offset.
        return bool(actual[1].startswith(expected[1] + b": "))
    if name.partition("|")[0] in IMPLEMENTATION_DEFINED:
        return (actual[0] == "-") == (expected[0] == "-")
    if "-" in (actual[0], expected[0]):  # SORT parses weights as C does.
        return (
            name.startswith("sort")
            and {actual[0], expected[0]} != {"-"}
            and "converted into" in repr((actual, expected))
        )
    if name[0] == "h" and name[1:] in TIME_TOLERANCE:
        pairs = zip(actual[1], expected[1], strict=True)
        return all(a == b or (min(a, b) >= 0 and abs(a - b) < TIME_TOLERANCE[name[1:]]) for (_, a), (_, b) in pairs)
    if name in TIME_TOLERANCE:
        return min(actual[1], expected[1]) >= 0 and abs(actual[1] - expected[1]) < TIME_TOLERANCE[name]
    if command.has_token(b"ALPHA") and command.has_token(b"GET", b"LIMIT"):  # These expose ties; see normalize.
        return actual[0] == expected[0] and (actual[0] != "*" or len(actual[1]) == len(expected[1]))
    if _has_random_result(command):
        return actual[0] == expected[0] if name.startswith("sort") else _shape(actual) == _shape(expected)
    return bool(normalize(name, actual) == normalize(name, expected))


def case_matches(case: Case, actual: list[Reply], expected: list[Reply], protocol: int) -> bool:
    """Return whether fastcore's replies to a case agree with those of Redis."""
    if case.wrapper == "once" and actual[0] != actual[1]:
        return False
    if not expected or case.wrapper == "setup":
        return True
    reply = actual[-1]
    reference = expected[-1]
    if case.wrapper == "once" and (protocol == 3 or b"'once'" in repr(reply).encode()):  # ONCE always replies in RESP2.
        return (reply[0] == "-") == (reference[0] == "-")
    if case.wrapper == "blocking":
        reference = expected[1] if expected[1][0] == "-" else reference[1][0]
        if reply[1] is None:
            return reference[1] is None
    elif case.wrapper in ("multi", "script") and reply[0] == reference[0] == "*":
        pairs = zip(case.commands, reply[1], reference[1], strict=True)
        return all(replies_match(*pair) for pair in pairs)
    return replies_match(case.commands[0], reply, reference)
