"""How long a node of the key-value store takes to serve again after kill -9.

usage: python -m perf.load.kv.restart [--keys N] [--value BYTES] [--folder DIR]

Prints memory of the keys, seconds until a client has its first answer, and processor seconds until then. A machine that
does other things as well changes the first of them, and hardly the second.
"""

import argparse
import socket
import tempfile
import time
from pathlib import Path

from fastcore._internal import respload
from fastcore_services.common.runtime.progress import readable_bytes
from perf.support.loadlib import ROOT, SOURCES, Service, cpu_seconds, fastcore_command, free_port, kill, running


def service(folder: Path) -> Service:
    port = free_port()
    flags = ["--data", str(folder / "keys"), "--listen", f"127.0.0.1:{port}", "--control", f"127.0.0.1:{free_port()}"]
    return Service("fastcore", [*fastcore_command(), "kv", *flags], port, environ=SOURCES)


def ask(port: int, command: bytes) -> bytes:
    """Blocks until the node answers: its port listens while the keys are loaded."""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(command + b"\r\n")
        return connection.recv(1 << 16)


def memory(port: int) -> int:
    line = next(line for line in ask(port, b"INFO memory").splitlines() if line.startswith(b"used_memory:"))
    return int(line.partition(b":")[2])


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=6_000_000, help="(6000000)")
    parser.add_argument("--value", type=int, default=100, metavar="BYTES", help="of each value (100)")
    parser.add_argument("--folder", type=Path, default=ROOT / "build", metavar="DIR", help="where the data is kept")
    chosen = parser.parse_args(argv)
    chosen.folder.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="restart-kv-", dir=chosen.folder) as name:
        folder = Path(name)
        with running(service(folder), folder) as first:
            ask(first.port, b"PING")
            respload.run(
                "127.0.0.1",
                first.port,
                clients=8,
                pipeline=128,
                keys=chosen.keys,
                value_bytes=chosen.value,
                fill=True,
                duration=0.1,
                warmup=0,
            )
            kept = memory(first.port)
            kill(first)
        began = time.monotonic()
        with running(service(folder), folder) as again:
            ask(again.port, b"PING")
            seconds, cpu = time.monotonic() - began, cpu_seconds(again.pid)
            print(f"{readable_bytes(kept)}  {seconds:.1f} s  {cpu:.1f} processor seconds")


if __name__ == "__main__":
    main()
