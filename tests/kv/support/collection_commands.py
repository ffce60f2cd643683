"""Random commands on hashes, lists, sets, sorted sets and streams, for tests of a keyspace without a server."""

import random
from collections.abc import Callable

from tests.kv.support.redis_twin import Word

KEYS = {
    "list": ["l1", "l2", "l3"],
    "set": ["s1", "s2", "s3"],
    "zset": ["z1", "z2", "z3"],
    "hash": ["h1", "h2"],
    "stream": ["x1", "x2"],
}


class CollectionCommands:
    """Generates commands. Most are valid, and the rest contain typical client mistakes."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.newest = 1  # The highest stream ID so far.

    def pick(self, *choices: Word) -> Word:
        return self.random.choice(choices)

    def some(self, draw: Callable[[], Word], limit: int = 3) -> list[Word]:
        """Return 1 to `limit` values, or occasionally 200, so that a collection outgrows its compact encoding."""
        count = 200 if self.random.random() < 0.01 else self.random.randint(1, limit)
        return [draw() for _ in range(count)]

    def maybe(self, *words: Word) -> list[Word]:
        return list(words) if self.random.random() < 0.3 else []

    def key(self, kind: str) -> Word:
        if self.random.random() < 0.01:
            kind = self.random.choice(list(KEYS))
        return "missing" if self.random.random() < 0.02 else self.random.choice(KEYS[kind])

    def member(self) -> Word:
        number = self.random.randrange(400 if self.random.random() < 0.2 else 20)
        return f"{number}" + ("long" * 20 if number % 50 == 49 else "")

    def number(self) -> Word:
        return "x" if self.random.random() < 0.01 else self.random.randint(-12, 12)

    def count(self) -> Word:
        return self.random.choice([-1, 0, 1, 1, 2, 3, 50, "x"] if self.random.random() < 0.1 else [1, 2, 3])

    def score(self) -> Word:
        rare = self.random.random() < 0.04
        return self.pick("inf", "-inf", "nan", "x", "1e3", " 1", "") if rare else self.random.randint(-20, 20) / 2

    def score_bound(self) -> Word:
        bound = self.pick("-inf", "+inf", "x") if self.random.random() < 0.2 else self.random.randint(-20, 20) / 2
        return f"{self.pick('', '', '(')}{bound}"

    def lex_bound(self) -> Word:
        return self.pick("-", "+", "x") if self.random.random() < 0.2 else f"{self.pick('[', '(')}{self.member()}"

    def limit(self) -> list[Word]:
        return self.maybe("LIMIT", self.number(), self.number())

    def numkeys_and_keys(self, *kinds: str) -> list[Word]:
        """Return a `numkeys` argument followed by the keys."""
        keys = [self.key(self.random.choice(kinds)) for _ in range(self.random.randint(1, 3))]
        number = self.pick(0, 9, "x", -1) if self.random.random() < 0.02 else len(keys)
        return [number, *keys]

    def hash_command(self) -> list[Word]:
        key = self.key("hash")
        m = self.member
        pairs = [word for field in self.some(m) for word in (field, self.pick(self.number(), m(), 1.5, 2**63 - 5))]
        return self.random.choice([
            ["HSET", key, *pairs],
            ["HSET", key, *pairs, *self.maybe("odd")],
            ["HMSET", key, *pairs],
            ["HSETNX", key, m(), m()],
            ["HGET", key, m()],
            ["HMGET", key, *self.some(m)],
            ["HDEL", key, *self.some(m, 6)],
            ["HPEXPIRE", key, self.pick(0, 5, 500), *self.maybe("NX"), "FIELDS", 2, m(), m()],
            ["HSETEX", key, "PX", self.pick(5, 500), "FIELDS", len(pairs) // 2, *pairs],
            [self.pick("HPERSIST", "HGETDEL", "HPEXPIRETIME"), key, "FIELDS", 1, m()],
            ["HLEN", key],
            ["HSTRLEN", key, m()],
            ["HEXISTS", key, m()],
            ["HGETALL", key],
            ["HKEYS", key],
            ["HVALS", key],
            ["HINCRBY", key, m(), self.number()],
            ["HINCRBYFLOAT", key, m(), self.pick(self.number(), 0.25, "1e2", "inf", "nan")],
        ])  # fmt: skip

    def list_command(self) -> list[Word]:
        key = self.key("list")
        other = self.key("list")
        m = self.member
        n = self.number
        side = self.pick("LEFT", "left", "RIGHT", "Right")
        end = self.pick("LEFT", "RIGHT", "RIGHT", "UP")
        keys = [self.key("list") for _ in range(self.random.randint(1, 3))]
        timeout = self.pick(0, 0.1, 5, -1, "x") if self.random.random() < 0.1 else 0
        return self.random.choice([
            [self.pick("LPUSH", "RPUSH", "LPUSHX", "RPUSHX"), key, *self.some(m, 5)],
            [self.pick("LPUSH", "RPUSH"), key, *self.some(m, 5)],
            [self.pick("LPOP", "RPOP"), key, *self.maybe(self.count())],
            ["LLEN", key],
            ["LRANGE", key, n(), n()],
            ["LRANGE", key, 0, -1],
            ["LINDEX", key, n()],
            ["LSET", key, n(), m()],
            ["LINSERT", key, self.pick("BEFORE", "after", "BEFORE", "after", "at"), m(), m()],
            ["LREM", key, n(), m()],
            ["LTRIM", key, self.pick(n(), 0), self.pick(n(), -1, -2)],
            ["LPOS", key, m(), *self.maybe("RANK", n()), *self.maybe("COUNT", self.count()), *self.maybe("MAXLEN", n())],
            ["LMOVE", key, other, side, end],
            ["RPOPLPUSH", key, other],
            ["LMPOP", *self.numkeys_and_keys("list"), end, *self.maybe("COUNT", self.count())],
            [self.pick("BLPOP", "BRPOP"), *keys, timeout],
            ["BLMOVE", key, other, side, end, timeout],
            ["BRPOPLPUSH", key, other, timeout],
            ["BLMPOP", timeout, *self.numkeys_and_keys("list"), side, *self.maybe("COUNT", self.count())],
        ])  # fmt: skip

    def set_command(self) -> list[Word]:
        key = self.key("set")
        m = self.member
        keys = [self.key("set") for _ in range(self.random.randint(1, 3))]
        return self.random.choice([
            ["SADD", key, *self.some(m, 5)],
            ["SADD", key, *self.some(m, 5)],
            ["SREM", key, *self.some(m, 6)],
            ["SISMEMBER", key, m()],
            ["SMISMEMBER", key, *self.some(m)],
            ["SMEMBERS", key],
            ["SCARD", key],
            ["SPOP", key, *self.maybe(self.count())],
            ["SMOVE", key, self.key("set"), m()],
            [self.pick("SINTER", "SUNION", "SDIFF"), *keys],
            [self.pick("SINTERSTORE", "SUNIONSTORE", "SDIFFSTORE"), key, *keys],
            ["SINTERCARD", *self.numkeys_and_keys("set"), *self.maybe("LIMIT", self.count())],
        ])  # fmt: skip

    def zset_command(self) -> list[Word]:
        key = self.key("zset")
        m = self.member
        n = self.number
        scores = self.maybe("WITHSCORES")
        pairs = [word for member in self.some(m) for word in (self.score(), member)]
        options = [w for w in ("NX", "xx", "GT", "LT", "CH", "INCR") if self.random.random() < 0.08]
        s1 = self.score_bound()
        s2 = self.score_bound()
        n1 = self.lex_bound()
        n2 = self.lex_bound()
        sources = self.numkeys_and_keys("zset", "zset", "set")
        weights = self.maybe("WEIGHTS", *[self.score() for _ in sources[1:]])
        weights += self.maybe("AGGREGATE", self.pick("SUM", "min", "MAX", "avg"))
        ends = self.pick("MIN", "max")
        timeout = self.pick(0, 0.1, -1, "x") if self.random.random() < 0.1 else 0
        rev = self.maybe("REV")
        return self.random.choice([
            ["ZADD", key, *pairs],
            ["ZADD", key, *options, *pairs],
            ["ZADD", key, *options, *pairs[:2]],
            ["ZREM", key, *self.some(m, 5)],
            ["ZSCORE", key, m()],
            ["ZMSCORE", key, *self.some(m)],
            ["ZINCRBY", key, self.score(), m()],
            ["ZCARD", key],
            ["ZCOUNT", key, s1, s2],
            [self.pick("ZRANK", "ZREVRANK"), key, m()],
            ["ZRANGE", key, 0, -1, "WITHSCORES"],
            ["ZRANGE", key, n(), n(), *rev, *scores, *self.limit()[:2]],
            ["ZRANGE", key, s1, s2, "BYSCORE", *rev, *self.limit(), *scores],
            ["ZRANGE", "names", n1, n2, *rev, *self.limit(), "BYLEX", *scores],
            ["ZADD", "names", *[word for member in self.some(m) for word in (0, member)]],
            ["ZREVRANGE", key, n(), n(), *scores],
            [self.pick("ZRANGEBYSCORE", "ZREVRANGEBYSCORE"), key, s1, s2, *scores, *self.limit(), *rev],
            [self.pick("ZRANGEBYLEX", "ZREVRANGEBYLEX"), "names", n1, n2, *self.limit()],
            ["ZLEXCOUNT", "names", n1, n2],
            ["ZRANGESTORE", key, self.key("zset"), s1, s2, "BYSCORE", *rev, *self.limit()],
            ["ZRANGESTORE", key, self.key("zset"), n(), n(), *rev],
            ["ZREMRANGEBYRANK", key, n(), n()],
            ["ZREMRANGEBYSCORE", key, s1, s2],
            ["ZREMRANGEBYLEX", "names", n1, n2],
            [self.pick("ZPOPMIN", "ZPOPMAX"), key, *self.maybe(self.count())],
            ["ZMPOP", *self.numkeys_and_keys("zset"), ends, *self.maybe("COUNT", self.count())],
            [self.pick("BZPOPMIN", "BZPOPMAX"), key, self.key("zset"), timeout],
            ["BZMPOP", timeout, *self.numkeys_and_keys("zset"), ends, *self.maybe("COUNT", self.count())],
            [self.pick("ZUNION", "ZINTER"), *sources, *weights, *scores],
            ["ZDIFF", *sources, *scores],
            [self.pick("ZUNIONSTORE", "ZINTERSTORE"), key, *sources, *weights],
            ["ZDIFFSTORE", key, *sources],
            ["ZINTERCARD", *sources, *self.maybe("LIMIT", self.count())],
        ])  # fmt: skip

    def entry_id(self) -> Word:
        """Return a recent stream ID, or occasionally a boundary or invalid one."""
        rare = self.pick("x", "", "-", "0-0", 2**64, f"{2**64 - 1}-{2**64 - 1}", "1-x", "(5")
        found = self.random.randint(max(0, self.newest - 60), self.newest)
        return rare if self.random.random() < 0.03 else self.pick(found, f"{found}-1", f"{found}-0")

    def new_id(self) -> Word:
        self.newest += self.pick(0, 1, 1, 2)  # type: ignore[operator]
        return self.pick(self.newest, f"{self.newest}-*", f"{self.newest}-1", self.entry_id())

    def stream_command(self) -> list[Word]:
        key = self.key("stream")
        other = self.key("stream")
        m = self.member
        entry = self.entry_id
        pairs = [word for field in self.some(m) for word in (field, m())]
        trim = [self.pick("MAXLEN", "maxlen", "MINID"), *self.maybe("="), self.pick(entry(), 0, 40, 100, -1)]
        low, high = (self.pick(bound, entry(), entry(), f"({entry()}") for bound in "-+")
        count = self.maybe("COUNT", self.count())
        return self.random.choice([
            ["XADD", key, self.new_id(), *pairs],
            ["XADD", key, self.new_id(), *pairs],
            ["XADD", key, *self.maybe("NOMKSTREAM"), *trim, *self.maybe("LIMIT", 5)[:2], self.new_id(), *pairs],
            ["XADD", key, self.new_id(), *pairs, *self.maybe("odd")],
            ["XTRIM", key, *trim, *self.maybe(*trim)[:3]],
            ["XDEL", key, *self.some(entry)],
            ["XLEN", key],
            ["XRANGE", key, low, high, *count],
            ["XREVRANGE", key, high, low, *count],
            ["XREAD", *count, "STREAMS", key, entry()],
            ["XREAD", *count, "streams", key, other, entry(), self.pick("$", entry()), *self.maybe("odd")],
        ])  # fmt: skip

    def random_member_or_scan(self) -> list[Word]:
        kind, draw, scan, both = self.random.choice([
            ("set", "SRANDMEMBER", "SSCAN", []),
            ("hash", "HRANDFIELD", "HSCAN", ["WITHVALUES"]),
            ("zset", "ZRANDMEMBER", "ZSCAN", ["WITHSCORES"]),
        ])  # fmt: skip
        if self.random.random() < 0.5:
            return [scan, self.key(kind), self.pick(0, 5, 100), *self.maybe("COUNT", 50), *self.maybe("MATCH", "1*")]
        return [draw, self.key(kind), *self.maybe(self.number(), *both)]

    def command(self) -> list[Word]:
        if self.random.random() < 0.05:
            key = self.random.choice(sum(KEYS.values(), ["names"]))
            return self.random.choice([["DEL", key], ["PEXPIREAT", key, 9 * 10**12], ["PEXPIRETIME", key]])
        return self.random.choice(
            [self.hash_command, self.list_command, self.set_command, self.zset_command, self.stream_command]
        )()
