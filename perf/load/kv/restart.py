"""Measure how long a key-value node takes to serve again after SIGKILL.

usage: python -m perf.load.kv.restart [--keys N] [--value BYTES] [--directory DIR]

Prints the data set's memory, and the wall-clock and CPU seconds until the first reply. CPU time is less sensitive to
other load on the machine.
"""

import argparse
import socket
import tempfile
import time
from pathlib import Path

from fastcore_services.common.runtime.progress import readable_bytes
from perf.support.loadlib import ROOT, SOURCES, Service, cpu_seconds, fastcore_command, free_port, kill, running

FILL_BATCH = 10_000


def service(directory: Path) -> Service:
    port = free_port()
    flags = [
        "--data",
        str(directory / "keys"),
        "--listen",
        f"127.0.0.1:{port}",
        "--control",
        f"127.0.0.1:{free_port()}",
    ]
    return Service("fastcore", [*fastcore_command(), "kv", *flags], port, environ=SOURCES)


def execute(port: int, command: bytes) -> bytes:
    """Send an inline command and return the reply. This blocks while the node is loading its keys."""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(command + b"\r\n")
        return connection.recv(1 << 16)


def fill(port: int, keys: int, value_bytes: int) -> None:
    """Write each key that `redis-benchmark -r keys` reads. Its own SET test picks keys at random, and misses some."""
    request = b"SET key:%012d " + b"x" * value_bytes + b"\r\n"
    with socket.create_connection(("127.0.0.1", port)) as connection, connection.makefile("rb") as replies:
        for first in range(0, keys, FILL_BATCH):
            batch = range(first, min(keys, first + FILL_BATCH))
            connection.sendall(b"".join(request % number for number in batch))
            expected = b"+OK\r\n" * len(batch)
            if replies.read(len(expected)) != expected:
                raise RuntimeError(f"the node refused to write a key from number {first} on")


def memory(port: int) -> int:
    line = next(line for line in execute(port, b"INFO memory").splitlines() if line.startswith(b"used_memory:"))
    return int(line.partition(b":")[2])


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=6_000_000, help="number of keys (6000000)")
    parser.add_argument("--value", type=int, default=100, metavar="BYTES", help="size of each value (100)")
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="parent of the data directories"
    )
    args = parser.parse_args(argv)
    args.directory.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="restart-kv-", dir=args.directory) as name:
        directory = Path(name)
        with running(service(directory), directory) as first:
            fill(first.port, args.keys, args.value)
            used_memory = memory(first.port)
            kill(first)
        began = time.monotonic()
        with running(service(directory), directory) as restarted:
            execute(restarted.port, b"PING")
            seconds = time.monotonic() - began
            cpu = cpu_seconds(restarted.pid)
            print(f"{readable_bytes(used_memory)}  {seconds:.1f} s  {cpu:.1f} CPU seconds")


if __name__ == "__main__":
    main()
