"""Random commands on strings, keys and expiry times, for tests of a keyspace without a server."""

import random
from collections.abc import Callable

from tests.kv.support.redis_twin import Word

KEYS = ["a", "b", "c", "{a}d", "e\r\n", ""]

TEXTS: list[Word] = [
    "", "0", "7", "-12", "007", "+3", " 1", "1 ", "1.50", "-0", "3e2", "0x10", "inf", "-inf", "nan", "1e-400", "1e5000",
    2**63 - 1, -(2**63), 2**63, 10**25, "text", "TEXT", "two words", b"\x00\xff\r\n", "x" * 44, "y" * 45, "z" * 5000,
]  # fmt: skip

BOUNDARY_TIMES = [0, -1, 2**31, 4102444800, 2**62, 2**63, "x", "1.5", ""]
TIMES = {"TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"}


class KeyCommands:
    """Generates commands. Most are valid, and the rest contain typical client mistakes."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def pick(self, *choices: Word) -> Word:
        return self.random.choice(choices)

    def key(self) -> Word:
        return "missing" if self.random.random() < 0.03 else self.random.choice(KEYS)

    def some(self, draw: Callable[[], Word]) -> list[Word]:
        return [draw() for _ in range(self.random.randint(1, 4))]

    def text(self) -> Word:
        return self.random.choice(TEXTS) if self.random.random() < 0.6 else self.random.randint(-20, 20)

    def number(self) -> Word:
        rare = self.random.random() < 0.05
        return self.pick("x", "", "1.5", 2**63 - 1, -(2**63), 2**64) if rare else self.random.randint(-12, 12)

    def time(self, unit: str) -> Word:
        """Return a boundary value, or an expiry time late enough that the key does not expire during the test."""
        if self.random.random() < 0.15:
            return self.random.choice(BOUNDARY_TIMES)
        seconds = self.random.randint(1000, 9000) + (4_000_000_000 if unit.lower().endswith("at") else 0)
        return seconds * 1000 if unit.lower().startswith("p") else seconds

    def expiry_option(self) -> list[Word]:
        unit = str(self.pick("EX", "px", "EXAT", "PXAT"))
        return [unit, self.time(unit)]

    def options(self, *words: str) -> list[Word]:
        options: list[list[Word]] = [[word] for word in words if self.random.random() < 0.15]
        if self.random.random() < 0.3:
            options.append(self.expiry_option())
        if self.random.random() < 0.01:
            options.append(self.some(self.text))
        self.random.shuffle(options)
        return [word for option in options for word in option]

    def string_command(self) -> list[Word]:
        key = self.key()
        text = self.text
        number = self.number
        return self.random.choice([
            ["SET", key, text()],
            ["SET", key, text(), *self.options("NX", "xx", "GET", "KEEPTTL")],
            ["SET", key, text(), *self.options("NX", "XX", "get", "keepttl")],
            ["GET", key],
            ["SETNX", key, text()],
            ["SETEX", key, self.time("EX"), text()],
            ["PSETEX", key, self.time("PX"), text()],
            ["GETSET", key, text()],
            ["GETDEL", key],
            ["GETEX", key, *self.options("PERSIST")],
            ["GETEX", key, *self.expiry_option()],
            ["MGET", *self.some(self.key)],
            [self.pick("MSET", "MSETNX"), *[w for k in self.some(self.key) for w in (k, text())], *self.options()[:1]],
            ["STRLEN", key],
            ["APPEND", key, text()],
            [self.pick("GETRANGE", "SUBSTR"), key, number(), number()],
            ["SETRANGE", key, self.pick(number(), 3, 50, 2**29), text()],
            [self.pick("INCR", "DECR"), key],
            [self.pick("INCRBY", "DECRBY"), key, number()],
            ["INCRBYFLOAT", key, self.pick(number(), text(), 0.1, "-2.50", "1e-5", "3.0e3")],
            ["SET", key, "".join(self.random.choices("abcd", k=self.random.randint(0, 30)))],
            ["LCS", key, self.key(), *self.lcs_options()],
            ["OBJECT", "ENCODING", key],
        ])  # fmt: skip

    def lcs_options(self) -> list[Word]:
        options: list[list[Word]] = [["IDX"], ["LEN"], ["MINMATCHLEN", self.number()], ["WITHMATCHLEN"], ["x"]]
        probabilities = [0.5, 0.2, 0.3, 0.4, 0.02]
        return [
            w
            for option, probability in zip(options, probabilities, strict=True)
            if self.random.random() < probability
            for w in option
        ]

    def sort_command(self) -> list[Word]:
        """Return a SORT command that has no ties, because Redis leaves the order of equal weights undefined."""
        items = self.pick("items", "members", "scored", "nothing", "weight_1")
        n = self.random.randint(-1, 6)
        options: list[list[Word]] = [
            ["BY", self.pick("weight_*", "nosort", "object_*->weight", "none_*", "object_*->", "x*")],
            ["GET", self.pick("#", "weight_*", "object_*->weight", "object_*->none", "none")],
            ["get", "weight_*"],
            ["LIMIT", n, self.random.randint(-1, 4)],
            [self.pick("ASC", "desc", "DESC")],
            ["ALPHA"],
            ["STORE", "sorted"],
            [self.pick("x", "STORE", "LIMIT", "GET")],
        ]
        probabilities = [0.5, 0.4, 0.2, 0.3, 0.5, 0.4, 0.2, 0.02]
        chosen = [
            option
            for option, probability in zip(options, probabilities, strict=True)
            if self.random.random() < probability
        ]
        if ["ALPHA"] in chosen or items == "members":
            options[0][1] = "weight_*"
        return [self.pick("SORT", "SORT", "SORT_RO"), items, *[word for option in chosen for word in option]]

    def generic_command(self) -> list[Word]:
        key = self.key()
        other = self.key()
        conditions = [w for w in ("NX", "xx", "GT", "lt", "no\r\n") if self.random.random() < 0.1]
        unit = self.pick("EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT")
        pattern = self.pick("*", "?", "[a-c]", "[^a]*", "\\a", "{a}*", "*\n", "[b", "[c-a]", "**d", "", "\\", "*a*d*")
        return self.random.choice([
            [self.pick("DEL", "UNLINK", "EXISTS", "TOUCH"), *self.some(self.key)],
            ["TYPE", key],
            [unit, key, self.time(str(unit)), *conditions],
            [unit, key, self.time(str(unit)), *conditions],
            [self.pick(*TIMES), key],
            ["PERSIST", key],
            [self.pick("RENAME", "RENAMENX"), key, other],
            ["COPY", key, other, *self.random.choice([[], ["REPLACE"], ["replace", "DB", 0], ["DB", "x"], ["DB"], ["x"]])],
            ["KEYS", pattern],
            ["SCAN", 0, "COUNT", 1000, "MATCH", pattern, *self.random.choice([[], ["TYPE", self.pick("string", "SET")]])],
            ["SCAN", *self.random.choice([["x"], [0, "COUNT", 0], [0, "COUNT", "x"], [0, "MATCH"], [0, "x", 1]])],
            ["SADD", key, "a", "b"],
            ["RPUSH", key, "a", "b"],
            ["HSET", key, "a", "b"],
            ["ZADD", key, 1, "b"],
            [self.pick("FLUSHALL", "FLUSHDB"), "now"],
            [self.pick("OBJECT", "MEMORY"), self.pick("x", "ENCODING")],
        ])  # fmt: skip

    def command(self) -> list[Word]:
        words = (self.string_command if self.random.random() < 0.7 else self.generic_command)()
        if self.random.random() < 0.005:
            return words[:-1] or words
        return words
