"""Benchmark consistent hashing and checksums: `python -m perf.micro.bench_hashing [--rounds N] [--quick]`.

Rendezvous hashing looks up 10,000 distinct str keys. The peer is uhashring's default ring (MD5).
CRC-32C has no Python peer; zlib.crc32 uses another polynomial and is shown for scale.
"""

import zlib
from collections.abc import Callable, Iterable
from importlib.metadata import version

from fastcore.hashing import Rendezvous, crc16_slot, crc32c, hash64
from perf.support import microbench

try:
    import uhashring
except ImportError:
    uhashring = None

KEYS = [f"user:{i * 7919}" for i in range(10_000)]


def over_keys(function: Callable[[str], object]) -> Callable[[], None]:
    def work() -> None:
        for key in KEYS:
            function(key)

    return work


def over_bytes(function: Callable[[bytes], int], pieces: Iterable[bytes]) -> Callable[[], None]:
    listed = list(pieces)

    def work() -> None:
        for piece in listed:
            function(piece)

    return work


def main() -> None:
    versions = {"uhashring": version("uhashring")} if uhashring else {}
    bench = microbench.start("hashing", "benchmark consistent hashing and checksums", versions)
    for n in (10, 1000):
        nodes = [f"10.0.{i // 256}.{i % 256}:6379" for i in range(n)]
        peers = {"uhashring": over_keys(uhashring.HashRing(nodes=nodes).get_node)} if uhashring else {}
        bench.rate(f"rendezvous, {n} nodes", len(KEYS), {"ours": over_keys(Rendezvous(nodes).lookup), **peers})
    bench.rate("Redis slot", len(KEYS), {"ours": over_keys(crc16_slot)})
    encoded = [key.encode() for key in KEYS]
    bench.rate("hash64 of 12 bytes", len(KEYS), {"ours": over_bytes(hash64, encoded)})
    for size, label in ((100, "100-byte records"), (4096, "4 KiB blocks"), (1 << 20, "1 MiB")):
        times = max((32 << 20) // size // (20 if bench.quick else 1), 1)
        pieces = [bytes(size)] * times
        contenders = {"ours": over_bytes(crc32c, pieces), "zlib.crc32": over_bytes(zlib.crc32, pieces)}
        bench.rate(f"CRC-32C, bytes in {label}", size * times, contenders)
    microbench.finish(bench)


if __name__ == "__main__":
    main()
