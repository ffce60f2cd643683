"""Compare the RESP parser and encoder with hiredis-py 3. A ratio above 1 means that fastcore is faster.

    python -m perf.micro.bench_resp [--rounds N] [--quick]

Each reply is fed in one piece to a long-lived reader, as on a connection. The C results come from bench_resp.c and have
no peer. The key-value store uses that request parser and aims for 600,000 requests/s per core, so 80 ns are 5% of its
budget.
"""

from collections.abc import Callable
from typing import Any

import hiredis

from fastcore import resp
from perf.support import cprogram, microbench
from perf.support.microbench import Bench


def blob(text: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(text), text)


def repeated(head: bytes, elements: list[bytes]) -> bytes:
    return head + b"".join(elements)


REPLIES: dict[str, tuple[bytes, dict[str, Any]]] = {
    "+OK": (b"+OK\r\n", {}),
    "$3 foo": (b"$3\r\nfoo\r\n", {}),
    ":1": (b":1\r\n", {}),
    "GET, 100 bytes": (blob(b"x" * 100), {}),
    "GET, 100 bytes, decoded": (blob(b"x" * 100), {"encoding": "utf-8"}),
    "array of 1,000 strings": (repeated(b"*1000\r\n", [blob(b"value-%04d" % i) for i in range(1000)]), {}),
    "array of 1,000 strings, decoded": (
        repeated(b"*1000\r\n", [blob(b"value-%04d" % i) for i in range(1000)]),
        {"encoding": "utf-8"},
    ),
    "array of 1,000 integers": (repeated(b"*1000\r\n", [b":%d\r\n" % (i * i) for i in range(1000)]), {}),
    "array of 1,000 doubles": (repeated(b"*1000\r\n", [b",%b\r\n" % repr(i / 7).encode() for i in range(1000)]), {}),
    "100 arrays of 10 strings": (repeated(b"*100\r\n", [b"*10\r\n" + blob(b"foo") * 10] * 100), {}),
    "map of 100": (repeated(b"%100\r\n", [blob(b"field%03d" % i) + blob(b"value") for i in range(100)]), {}),
    "push of 3": (b">3\r\n" + blob(b"message") + blob(b"channel") + blob(b"x" * 50), {}),
}

COMMANDS: dict[str, tuple[Any, ...]] = {
    "GET key": ("GET", "key:000000000001"),
    "SET key, 100 bytes": ("SET", "key:000000000001", b"x" * 100),
    "ZADD, numbers": ("ZADD", "board", 1.5, "a", 100_000, "b"),
    "MSET, 100 pairs": ("MSET", *(f"key:{i}" for i in range(200))),
}


def reading(make: Callable[..., Any], wire: bytes, options: dict[str, Any], times: int) -> Callable[[], None]:
    reader = make(**options)

    def run() -> None:
        feed = reader.feed
        gets = reader.gets
        for _ in range(times):
            feed(wire)
            gets()

    return run


def packing(pack: Callable[[tuple[Any, ...]], bytes], command: tuple[Any, ...], times: int) -> Callable[[], None]:
    def run() -> None:
        for _ in range(times):
            pack(command)

    return run


def pipelined(make: Callable[..., Any], count: int) -> Callable[[], None]:
    """Feed `count` replies at once and then read them all."""
    wire = blob(b"x" * 100) * count
    reader = make()

    def run() -> None:
        gets = reader.gets
        reader.feed(wire)
        for _ in range(count):
            gets()

    return run


def large(make: Callable[..., Any], size: int) -> Callable[[], None]:
    """Feed one string in 64 KB chunks from a reused buffer, as redis-py does."""
    piece = bytearray(65536)

    def run() -> None:
        reader = make()
        reader.feed(b"$%d\r\n" % size)
        for done in range(0, size, len(piece)):
            reader.feed(piece, 0, min(len(piece), size - done))
            reader.gets()
        reader.feed(b"\r\n")
        assert len(reader.gets()) == size

    return run


def serving(count: int) -> Callable[[], None]:
    wire = resp.pack("SET", "key:000000000001", b"x" * 100) * count
    reader = resp.RequestReader()

    def run() -> None:
        reader.feed(wire)

    return run


def c_results(bench: Bench) -> None:
    with cprogram.compiled("micro/bench_resp", "proto/resp/*.c") as program:
        lines = program(1 if bench.quick else 3)
    names = {
        "request_get": "C, request GET",
        "request_set": "C, request SET, 100 bytes",
        "reply_element": "C, element of an array of 1,000",
        "reply_get": "C, reply of 100 bytes",
        "write_blob": "C, writing a string of 100 bytes",
    }
    for name, ns in lines:
        bench.report(names[name], "ns", float(ns))


def main() -> None:
    assert __doc__
    bench = microbench.start("resp", __doc__.splitlines()[0], {"hiredis": hiredis.__version__})
    budget = 20_000 if bench.quick else 2_000_000  # Input bytes per run.
    for name, (wire, options) in REPLIES.items():
        times = max(budget // (len(wire) + 40), 1)
        contenders = {
            "ours": reading(resp.Reader, wire, options, times),
            "hiredis": reading(hiredis.Reader, wire, options, times),
        }
        bench.rate(f"read {name}", times, contenders)
    count = 100 if bench.quick else 20_000
    bench.rate(
        "read 100 bytes, pipelined",
        count,
        {"ours": pipelined(resp.Reader, count), "hiredis": pipelined(hiredis.Reader, count)},
    )
    size = 1_000_000 if bench.quick else 100_000_000
    bench.rate(
        f"read one string of {size // 10**6} MB in pieces, bytes",
        size,
        {"ours": large(resp.Reader, size), "hiredis": large(hiredis.Reader, size)},
    )
    for name, command in COMMANDS.items():
        times = max(budget // (40 * len(command)), 1)
        contenders = {
            "ours": packing(resp.pack_command, command, times),
            "hiredis": packing(hiredis.pack_command, command, times),
        }
        bench.rate(f"pack {name}", times, contenders)
    bench.rate("requests into lists of bytes (SET, 100 bytes)", count, {"ours": serving(count)})
    c_results(bench)
    microbench.finish(bench)


if __name__ == "__main__":
    main()
