"""Generates commands from a server's own command table (COMMAND DOCS), with many boundary arguments.

A new command needs no change here. If its arguments have new names, add them to VALUES so that it also succeeds often.
"""

import random
from dataclasses import dataclass, field
from typing import Any

from tests.kv.support.rdb import listpack, payload, repeated, string
from tests.kv.support.redis_twin import Reply, Word, words_of

INTEGERS: list[Word] = [
    *(sign * (2**bits + delta) for bits in (31, 32, 53, 62, 63, 64) for delta in (-1, 0, 1) for sign in (1, -1)),
    *(2**63 - 1, -(2**63), 2**63 - 2, 2**63 // 1000, 2**63 // 1000 + 1) * 2,
    *(0, 1, -1, 2, -2, -10, 127, 128, 129, 255, 256, 4095, 4096, 2**29),
]
FLOATS: list[Word] = [
    "inf", "-inf", "+inf", "nan", "-0", "0.0", "1e308", "-1e308", "1.7976931348623157e308", "5e-324", "1e-400", "1e400",
    "1e5000", "0.1", "1.50", "3e2", "0x10", ".5", "5.", "(", "(1", "(inf", "((1", "(nan",
]  # fmt: skip
STRINGS: list[Word] = [
    "", " ", " 1", "1 ", "+3", "007", "-", "+", "*", "$", "[", "[a", "(a", "x", b"\x00", b"1\x00", b"\xff\r\n", "%s%n",
    "x" * 44, "y" * 45, "z" * 64, "z" * 65, "w" * 4097, "1" * 130,
]  # fmt: skip
STREAM_IDS: list[Word] = [
    "0-0", "0-1", "(0-0", "1-", "-1", "1-x", "5-*", "*-5", "0-*", f"5-{2**64 - 1}", f"{2**64 - 1}-*", f"(5-{2**64 - 1}",
    f"{2**64 - 1}-{2**64 - 1}", f"({2**64 - 1}-{2**64 - 1}", f"1-{2**64}", "(-", "(+",
]  # fmt: skip
BOUNDARIES = INTEGERS * 2 + FLOATS + STRINGS

MEMBERS: list[Word] = [*range(12), *range(12), *"abcdef", 1.5, "long" * 20]
INDEXES: list[Word] = [*range(-6, 7), 0, -1, 100]
COUNTS: list[Word] = [0, 1, 1, 2, 3, 5, 200, -1, -3]
SCORES: list[Word] = [*range(-4, 5), 0.5, -2.25, 0.1]
SCORE_BOUNDS: list[Word] = [*SCORES, "-inf", "+inf", "-inf", "+inf", "(0", "(2", "(-3"]
LEX_BOUNDS: list[Word] = ["-", "+", "-", "+", "[1", "(1", "[5", "(a", "[c", "[", "("]
LENGTHS: list[Word] = [0, 1, 7.5, 300, 5000, 100_000]
PATTERNS: list[Word] = ["*", "1*", "?", "*[a-c]", "[^1]*", "{a}s*", "*\\", "[b", "[c-a]", "*a*1*", "{a}string*", "#"]
PATTERNS += ["{a}hash*->1", "nosort"]
PAYLOADS: list[Word] = [
    *map(payload, [b"\0" + string(b"12"), b"\0" + repeated(b"ab", 2, 1), b"\x12\1\2" + listpack(1, b"a")]),
    *map(payload, [b"\2\1\1a", b"\x10" + listpack(b"a", 1), b"\x11" + listpack(b"a", 1, b"b", 2), b"\x13" + bytes(10)]),
    *map(payload, [b"\2\2\1a\1a", b"\2\0", b"\x63"]),
]
VALUES: dict[str, list[Word]] = {
    **dict.fromkeys(["member", "element", "field", "value", "pivot", "comparison-value"], MEMBERS),
    **dict.fromkeys(["start", "stop", "end", "index", "offset", "rank", "increment", "decrement"], INDEXES),
    **dict.fromkeys(["count", "limit", "len", "num-matches"], COUNTS),
    **dict.fromkeys(["score", "weight"], SCORES),
    **dict.fromkeys(["min", "max"], SCORE_BOUNDS),
    **dict.fromkeys(["from", "to"], LEX_BOUNDS),
    "seconds": [10**7, 10**8, 10**9, 1],
    "milliseconds": [10**10, 10**11, 10**12, 1, 3],
    "unix-time-seconds": [5 * 10**9, 6 * 10**9, 1000],
    "unix-time-milliseconds": [5 * 10**12, 5 * 10**12 + 499, 5 * 10**12 + 500, 1000],
    "ttl": [0, 0, 0, 10**10, 5 * 10**12, 2],
    "serialized-value": PAYLOADS,
    "frequency": [0, 5, 255],
    "timeout": [0, 0.5, 10],
    "cursor": [0, 0, 0, 5],
    "pattern": PATTERNS,
    "type": ["string", "LIST", "zset", "none"],
    "bit": [0, 1],
    "encoding": ["u1", "u8", "i5", "i8", "u17", "u63", "i63", "i64", "u64"],
    "overflow": ["WRAP", "SAT", "FAIL"],
    "longitude": [-179.99, -0.01, 0, 0.02, 2.3522, 13.361389, 179.99],
    "latitude": [-33.8688, -0.01, 0, 0.03, 38.115556, 48.8566],
    **dict.fromkeys(["radius", "width", "height"], LENGTHS),
    "group": ["g", "g", "g", "g", "streams"],
    "consumer": ["alice", "alice", "bob", ""],
    "ms": [0, 10**10],
    "entries-read": [-1, 0, 3, 50],
    "entries-added": [0, 50, 1000],
}
DATABASES: list[Word] = [0, 1, 15]
SHORT_TIMEOUTS: list[Word] = [0.001, 0.001, 0.001, -1, "x", ""]
IDLE_TIMES: list[Word] = [0, 0, 0, 0, -1, 10**9, 2**63 - 1, "x"]
"""Whether an entry has been idle for these times does not depend on the speed of the test."""
STREAM_ID_NAMES = ("id", "start", "end", "threshold", "last-id", "max-deleted-id")
KEY_GROUPS = ["string", "list", "set", "sorted-set", "hash", "stream"]


def plain(reply: Reply) -> Any:
    """Convert a RESP3 reply to lists, dicts and strings."""
    kind, value = reply
    if kind == "%":
        return {plain(name): plain(item) for name, item in value}
    if isinstance(value, list):
        return [plain(item) for item in value]
    return value.decode() if isinstance(value, bytes) else value


@dataclass
class Spec:
    """A command or subcommand of the table."""

    name: str
    group: str
    flags: set[str]
    arguments: list[dict[str, Any]]


def read_table(info: Reply, docs: Reply) -> list[Spec]:
    """Return the specs in the RESP3 replies to COMMAND and COMMAND DOCS."""
    flags = {row[0]: set(row[2]) for command in plain(info) for row in (command, *command[9])}
    return [
        Spec(name, doc["group"], flags.get(name, flags[command]), form.get("arguments", []))
        for command, doc in sorted(plain(docs).items())
        for name, form in sorted(doc.get("subcommands", {command: doc}).items())
    ]


@dataclass
class Command:
    spec: Spec
    words: list[bytes] = field(default_factory=list)
    roles: list[str] = field(default_factory=list)
    """For each word: "key", "token", or the argument's name."""

    def add(self, role: str, word: Word) -> None:
        self.words += words_of((word,))
        self.roles.append(role)

    def values(self, *roles: str) -> list[bytes]:
        return [word for word, role in zip(self.words, self.roles, strict=True) if role in roles]

    def has_token(self, *tokens: bytes) -> bool:
        return any(word.upper() in tokens for word in self.values("token"))


class CommandGenerator:
    """Generates random commands whose keys all share one hash slot, and one database unless `databases` is set."""

    def __init__(self, seed: int, databases: bool = False) -> None:
        self.random = random.Random(seed)
        self._databases = databases
        self._newest_id = 1

    def generate(self, spec: Spec, may_block: bool = True) -> Command:
        """Return a command. Unless `may_block` is set, it waits for a millisecond at most."""
        self._command = Command(spec)
        self._may_block = may_block
        self._boundary_rate = self.random.choice([0, 0, 0.3, 0.8])
        self._repeats = 140 if self.random.random() < 0.01 else self.random.choice([1, 1, 2, 3])
        self._by_lex = "lex" in spec.name
        self._range_kind = self.random.choice([None, "BYSCORE", "BYLEX"])
        for word in spec.name.split("|"):
            self._command.add("name", word)
        self._add_all(spec.arguments)
        command = self._command
        mutation = self.random.random()
        if mutation < 0.01 and len(command.words) > 1 and may_block:
            del command.words[-1], command.roles[-1]
        elif mutation < 0.02 and command.roles[-1] != "timeout":  # That would become a key of another slot.
            command.add("extra", self._key())
        return command

    def _add_all(self, arguments: list[dict[str, Any]]) -> None:
        for argument in arguments:
            flags = argument.get("flags", [])
            choices = [choice.get("token") for choice in argument.get("arguments", [])]
            if "BYSCORE" in choices:
                if self._range_kind:
                    self._command.add("token", self._range_kind)
            elif "optional" not in flags or self.random.random() < 0.3:
                for i in range(self._repeats if "multiple" in flags else 1):
                    if "token" in argument and (i == 0 or "multiple_token" in flags):
                        self._command.add("token", self.random.choice([str.upper, str.lower])(argument["token"]))
                    self._add_one(argument)

    def _add_one(self, argument: dict[str, Any]) -> None:
        match argument["type"]:
            case "oneof":
                self._add_all([self.random.choice(argument["arguments"])])
            case "block":
                self._add_all(argument["arguments"])
            case "key":
                self._command.add("key", self._key())
            case "string":
                self._command.add(argument["name"], self._value(argument["name"]))

    def _key(self) -> Word:
        group = self._command.spec.group
        roll = self.random.random()
        # These values stay apart, because other commands would turn them into values for which Redis defines no result.
        if group in ("hyperloglog", "geo"):
            return f"{{a}}{group}{self.random.randrange(4)}"
        group = "string" if group == "bitmap" else group
        if group not in KEY_GROUPS or roll < 0.05:
            group = self.random.choice(KEY_GROUPS)
        return b"{a}\x00\r\n" if roll > 0.99 else f"{{a}}{group}{self.random.randrange(4)}"

    def _value(self, name: str) -> Word:
        spec = self._command.spec
        choice = self.random.choice
        is_boundary = self.random.random() < self._boundary_rate and (self._repeats < 100 or name == "numkeys")
        if not self._may_block and "blocking" in spec.flags and name in ("timeout", "milliseconds"):
            return choice(SHORT_TIMEOUTS) if name == "timeout" else choice([1, -1, "x"])
        if name in ("db", "destination-db", "index1", "index2"):
            return choice(BOUNDARIES if is_boundary else DATABASES) if self._databases else choice([0, 0, "x"])
        if name == "numkeys":  # A slightly larger number would turn an option into a key of another slot.
            return choice([0, -1, 1, "x", 2**31, 2**32 + 1, 2**63 - 1, 2**63]) if is_boundary else self._repeats
        if name == "numfields":
            return choice(BOUNDARIES) if is_boundary else self._repeats
        if name == "min-idle-time":
            return choice(IDLE_TIMES)
        if spec.group == "stream" and name in STREAM_ID_NAMES:
            return choice(choice([STREAM_IDS, BOUNDARIES])) if is_boundary else self._stream_id(name)
        if spec.group == "bitmap" and name == "offset":  # Large offsets would create strings of up to 512 MB.
            return choice([-1, 2**32, 2**63, "x", "#", "#-1"] if is_boundary else [*range(70), "#0", "#3", 40_000])
        if is_boundary or name not in VALUES:
            return choice(BOUNDARIES)
        if name in ("start", "stop") and spec.name in ("zrange", "zrangestore") and self._range_kind:
            return choice(LEX_BOUNDS if self._range_kind == "BYLEX" else SCORE_BOUNDS)
        if name in ("min", "max") and spec.name == "zrangestore":
            return choice({None: INDEXES, "BYSCORE": SCORE_BOUNDS, "BYLEX": LEX_BOUNDS}[self._range_kind])
        if name in ("min", "max") and self._by_lex:
            return choice(LEX_BOUNDS)
        if self._repeats > 100 and VALUES[name] is MEMBERS:  # Grow collections beyond their compact encodings.
            return self.random.randrange(600)
        return choice(VALUES[name])

    def next_stream_id(self) -> Word:
        self._newest_id += self.random.randrange(3)
        return self.random.choice([self._newest_id, f"{self._newest_id}-*", f"{self._newest_id}-1"])

    def _stream_id(self, name: str) -> Word:
        if self._command.spec.name == "xadd" and name == "id":
            return self.next_stream_id()
        if self._command.spec.name == "xreadgroup" and self.random.random() < 0.7:
            return ">"
        if self._command.spec.name in ("xack", "xclaim", "xdel") and self.random.random() < 0.6:
            return self._newest_id + self.random.randrange(1, 3)  # The case's setup may add this entry.
        recent = max(0, self._newest_id - self.random.randrange(40))
        special = {"start": "-", "end": "+", "threshold": 5, "last-id": self._newest_id + 1}.get(name, 0)
        return self.random.choice([recent, f"{recent}-1", special, special])
