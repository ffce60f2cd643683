"""The Lua libraries cjson, cmsgpack, struct and bit behave as in a real Redis, and cannot harm the server."""

import json
import random
from collections.abc import Iterator
from typing import Any

import msgpack
import pytest
import redis

from tests.kv.support.process import KvProcess
from tests.kv.support.scripts import SOON_BUSY, Pending, wait_until_busy
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED

# Defines try(), which describes the results or the error of a call independently of the order of table keys.
TRY = """
    local function show(v)
        if type(v) == 'number' then return v ~= v and 'nan' or ('%.17g'):format(v) end
        if v == cjson.null then return 'null' end
        if type(v) ~= 'table' then return type(v) .. ':' .. tostring(v) end
        local parts = {}
        for key, value in pairs(v) do parts[#parts + 1] = show(key) .. '=' .. show(value) end
        table.sort(parts)
        return '{' .. table.concat(parts, ',') .. '}'
    end
    local results = {}
    local function try(f, ...) results[#results + 1] = show({pcall(f, ...)}) end
"""
NUMBERS = [
    sign * 2**bits + step for sign in (1, -1) for bits in (0, 5, 7, 8, 15, 16, 31, 32, 52) for step in (-1, 0, 1)
]
UTF16_UNITS = [0, 0x7F, 0x80, 0x7FF, 0x800, 0xD7FF, 0xD800, 0xDBFF, 0xDC00, 0xDFFF, 0xE000, 0xFFFF]
FRACTIONS = [0.5, -0.1, 1e-310, 3.5e38, 1e300, 2.0**63, -(2.0**63), 2.0**64]


class Servers:
    def __init__(self, kv: KvProcess, real: RedisServer) -> None:
        self.kv = kv
        self.ours = redis.Redis(port=kv.port)
        self.real = real.client()

    def compare(self, script: str, *args: Any) -> None:
        actual, expected = (side.eval(f"{TRY} {script} return results", 0, *args) for side in (self.ours, self.real))
        assert expected
        for number, (ours, theirs) in enumerate(zip(actual, expected, strict=True)):
            assert ours == theirs, args[number * len(args) // len(expected) :][:3]


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    kv = KvProcess(tmp_path_factory.mktemp("kv"), SOON_BUSY)
    real = RedisServer(tmp_path_factory.mktemp("redis"))
    both = Servers(kv, real)
    yield both
    both.ours.close()
    real.close()
    kv.stop()


def random_value(rng: random.Random, depth: int = 0) -> Any:
    size = rng.choice([0, 1, 2, 3, 15, 16] if depth == 0 else [0, 1, 2])
    match rng.randrange(6 if depth < 3 else 4):
        case 0:
            return rng.choice([None, True, False, *FRACTIONS])
        case 1:
            return rng.choice(NUMBERS)
        case 2 | 3:
            return "".join(rng.choices('ab"\\/\n\0\x7fé😀[,', k=rng.choice([0, 1, 5, 20, 200])))
        case 4:
            return [random_value(rng, depth + 1) for _ in range(size)]
    return {f"k{number}": random_value(rng, depth + 1) for number in range(size)}


def damage(rng: random.Random, data: bytes) -> bytes:
    at = rng.randrange(len(data))
    return rng.choice([data, data, data[:at], data[:at] + rng.randbytes(1) + data[at + 1 :], data + data])


def test_cjson_matches_redis_on_valid_and_damaged_documents(servers: Servers) -> None:
    rng = random.Random(SEED)
    servers.compare(
        """for _, text in ipairs(ARGV) do
            try(cjson.decode, text)
            try(function() return cjson.encode(cjson.decode(text)) end)
        end""",
        *(damage(rng, json.dumps(random_value(rng)).encode()) for _ in range(500)),
        "[" * 1001,
        "[nan, inf, 0x10, -1e999]",
    )


@pytest.mark.parametrize("invalid_numbers", ["on", "off"])
def test_cjson_decodes_arbitrary_sequences_of_tokens_as_redis_does(servers: Servers, invalid_numbers: str) -> None:
    rng = random.Random(SEED)
    tokens = [
        *'{}[]:,"+-. \t\v\0$019ex',
        "true",
        "false",
        "null",
        "nul",
        "Inf",
        "inity",
        "NaN",
        "(0xfffffffffffff)",
        '"k":',
    ]
    pieces = [*'a"\\u0é\n\0', "a" * 600, r"\n", r"\/", *(f"\\u{unit:04x}" for unit in UTF16_UNITS)]
    servers.compare(
        f"""local json = cjson.new()
        json.decode_invalid_numbers('{invalid_numbers}')
        for _, text in ipairs(ARGV) do try(json.decode, text) end""",
        *(rng.choice(["", "[", '{"k":']) + "".join(rng.choices(tokens, k=rng.randrange(5))) for _ in range(5000)),
        *('"' + "".join(rng.choices(pieces, k=rng.randrange(4))) + '"' for _ in range(2000)),
        "-nan(0xfffffffffffff)",
    )


def test_cjson_settings_and_errors_match_redis(servers: Servers) -> None:
    servers.compare("""
        local json, cycle = cjson.new(), {}
        cycle[1] = cycle
        local function encode_all()
            for _, v in ipairs({{[5] = 1}, {[20] = 1}, {[true] = 1}, {type}, 1/3, 1/0, {{{}}}, cycle, cjson.null}) do
                try(json.encode, v)
            end
        end
        encode_all()
        try(json.encode_keep_buffer) try(json.encode_max_depth, 1, 2) try(json.decode_invalid_numbers, 'null')
        try(json.encode) try(json.decode, {}) try(json.encode_max_depth, 0) try(json.encode_keep_buffer, false)
        try(json.encode_sparse_array, true) try(json.encode_max_depth, 2) try(json.encode_number_precision, 3)
        try(json.encode_invalid_numbers, 'null') try(json.decode_invalid_numbers, false) try(json.decode, 'nan')
        encode_all()
        try(json.encode_keep_buffer) try(cjson.encode, 1/3)
    """)


def test_cjson_settings_of_one_script_do_not_affect_the_next(servers: Servers) -> None:
    change = "cjson.encode_number_precision(2) cjson.encode_max_depth(1) return cjson.encode(1/3)"
    assert servers.ours.eval(change, 0) == b"0.33"
    assert servers.ours.eval("return cjson.encode({{1/3}})", 0) == b"[[0.33333333333333]]"


def test_cmsgpack_matches_redis_on_valid_and_damaged_input(servers: Servers) -> None:
    rng = random.Random(SEED)
    large = ["x" * 65535, "x" * 65536, b"binary"]
    servers.compare(
        """for _, data in ipairs(ARGV) do
            try(cmsgpack.unpack, data)
            try(cmsgpack.unpack_one, data)
            try(cmsgpack.unpack_limit, data, #data % 4 - 1, #data % 3)
            try(function() return #cmsgpack.pack(cmsgpack.unpack(data)) end)
        end""",
        *(damage(rng, msgpack.packb(random_value(rng))) for _ in range(500)),
        *map(msgpack.packb, large),
        b"\xdd\xff\xff\xff\xff",
        b"\x01" * 9000,
    )
    servers.compare(
        """for _, v in ipairs(ARGV) do try(cmsgpack.pack, tonumber(v)) end
        local cycle = {}
        cycle[1] = cycle
        try(cmsgpack.pack, cycle, {}, {[2] = 1}, {[1.5] = 1}, {1, 2, a = 3}, type, nil, true, 1/0, ('x'):rep(32))
        try(cmsgpack.pack)""",
        *NUMBERS,
        *FRACTIONS,
    )


def test_struct_matches_redis_on_random_formats(servers: Servers) -> None:
    rng = random.Random(SEED)
    options = [*"<>! xbBhHlLTiIfdscq", "!2", "!3", "i1", "i3", "I7", "I12", "i33", "c0", "c3", "Bc0", "c99999999999"]
    cases = [
        ("".join(rng.choices(options, k=rng.randrange(5))), rng.choice(NUMBERS + FRACTIONS), rng.randbytes(size))
        for size in rng.choices(range(30), k=1000)
    ]
    servers.compare(
        """for i = 1, #ARGV, 3 do
            local format, n, data = ARGV[i], tonumber(ARGV[i + 1]), ARGV[i + 2]
            if not format:find('q') then try(struct.size, format) end -- Redis ignores unknown letters here.
            try(struct.pack, format, n, n, n)
            try(struct.unpack, format, data, #data % 5)
        end""",
        *(word for case in cases for word in case),
    )


def test_bit_matches_redis(servers: Servers) -> None:
    servers.compare(
        """for _, name in ipairs({'tobit', 'tohex', 'bnot', 'band', 'bor', 'bxor', 'lshift', 'rshift', 'arshift',
                                  'rol', 'ror', 'bswap'}) do
            for _, n in ipairs(ARGV) do try(bit[name], n) try(bit[name], n, -4) try(bit[name], n, 33) end
            try(bit[name], 'x')
        end""",
        *NUMBERS,
    )
    assert servers.ours.eval("return bit.tohex(65535, -2147483648)", 0) == b"0000FFFF"


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ("cjson.decode_max_depth(2^31 - 1) cjson.decode(('['):rep(1e5))", "too many nested"),
        ("cjson.encode_max_depth(2^31 - 1) local t = {} t[1] = t cjson.encode(t)", "excessive nesting"),
        ("cmsgpack.unpack(('\\145'):rep(1e6))", "stack overflow"),
        ("cmsgpack.unpack(('\\129'):rep(1e6))", "stack overflow"),
        ("struct.unpack(('b'):rep(1e5), ('b'):rep(1e5))", "stack overflow"),
        ("struct.unpack('bc0', '\\255')", "too short"),
        ("struct.unpack('!8d', 'x', -1)", "too short"),
    ],
)
def test_hostile_library_call_gets_an_error(servers: Servers, script: str, error: str) -> None:
    with pytest.raises(redis.ResponseError, match=error):
        servers.ours.eval(script, 0)
    assert servers.ours.eval("return cjson.encode({5})", 0) == b"[5]"


@pytest.mark.parametrize("call", ["cjson.encode", "cmsgpack.pack"])
def test_script_kill_interrupts_the_encoding_of_slow_tables(servers: Servers, call: str) -> None:
    """Iterating over an emptied table takes long, but produces no output that would reach the memory limit."""
    script = f"""
        local emptied, t = {{}}, {{}}
        for i = 1, 1e5 do emptied[i], t[i] = i, emptied end
        for i = 1, 1e5 do emptied[i] = nil end
        while true do pcall({call}, t) end
    """
    with Pending(servers.kv, ("EVAL", script, 0)) as running:
        wait_until_busy(servers.ours)
        servers.ours.script_kill()
        assert "killed" in running.error()
