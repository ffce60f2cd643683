"""Measure the p99 latency of small requests with and without concurrent large transfers.

usage: python -m perf.load.gateway.transfers [--seconds S] [--pairs N] [--rate R]

One download and one upload run continuously through the proxy. Their receivers read in bursts to simulate a slow link,
so transfer speed is not measured. Each row compares a proxy with itself: `ours` with the transfers and `peer` without.
A ratio of 1 means no impact.

The bursts are small because the transfers share the generator's core. With 4 MB every 20 ms, the generator itself lags,
and p99 quadruples for nginx too.
"""

import argparse
import os
import socket
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing
from types import TracebackType
from typing import Self

from perf.load.gateway import proxies
from perf.support import loadlib
from perf.support.loadlib import Row, Service

BODY_BYTES = 1 << 30
BURST_BYTES = 256 << 10
PAUSE_SECONDS = 0.05
BLOCK = bytes(1 << 18)
CONNECTIONS = 16


def read_in_bursts(sock: socket.socket, size: int, stop: threading.Event) -> None:
    """Read `size` bytes, pausing after each burst. Return early on EOF or when `stop` is set."""
    scratch = bytearray(len(BLOCK))
    burst = 0
    while size > 0 and not stop.is_set():
        got = sock.recv_into(scratch)
        if not got:
            return
        size -= got
        burst += got
        if burst >= BURST_BYTES:
            burst = 0
            stop.wait(PAUSE_SECONDS)


def write_all(sock: socket.socket, size: int, stop: threading.Event) -> None:
    while size > 0 and not stop.is_set():
        sock.sendall(BLOCK)
        size -= len(BLOCK)


def read_head(sock: socket.socket) -> bytes:
    """Read an HTTP head one byte at a time, so that the body stays in the socket."""
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        byte = sock.recv(1)
        if not byte:
            raise ConnectionResetError("connection closed before the end of the HTTP head")
        head += byte
    return head


class BulkTarget:
    """An upstream that sends a large body for GET, and reads the body of a POST in bursts."""

    def __init__(self) -> None:
        self.stop = threading.Event()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                sock, _ = self.listener.accept()
            except OSError:
                return
            threading.Thread(target=self._serve, args=(sock,), daemon=True).start()

    def _serve(self, sock: socket.socket) -> None:
        with closing(sock):
            try:
                if read_head(sock).startswith(b"GET"):
                    sock.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % BODY_BYTES)
                    write_all(sock, BODY_BYTES, self.stop)
                else:
                    read_in_bursts(sock, BODY_BYTES, self.stop)
                    sock.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            except OSError:
                return  # The client disconnects at the end of a run.

    def close(self) -> None:
        self.stop.set()
        self.listener.close()


class Transfers:
    """Context manager that runs continuous downloads and uploads through a proxy."""

    def __init__(self, service: Service):
        self.service = service
        self.stop = threading.Event()
        self.threads = [
            threading.Thread(target=self._repeat, args=(transfer,)) for transfer in (self._download, self._upload)
        ]

    def __enter__(self) -> Self:
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None) -> None:
        self.stop.set()
        for thread in self.threads:
            thread.join()

    def _repeat(self, transfer: Callable[[socket.socket], None]) -> None:
        while not self.stop.is_set():
            with socket.create_connection(("127.0.0.1", self.service.port), timeout=10) as sock:
                transfer(sock)

    def _download(self, sock: socket.socket) -> None:
        sock.sendall(b"GET /bulk HTTP/1.1\r\nHost: x\r\n\r\n")
        read_in_bursts(sock, BODY_BYTES, self.stop)

    def _upload(self, sock: socket.socket) -> None:
        sock.sendall(b"POST /bulk HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % BODY_BYTES)
        write_all(sock, BODY_BYTES, self.stop)
        if not self.stop.is_set():
            sock.recv(1024)


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description="measure the p99 latency of small requests during large transfers")
    parser.add_argument("--seconds", type=float, default=8, help="length of one run (8)")
    parser.add_argument(
        "--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs with and without transfers (11)"
    )
    parser.add_argument("--rate", type=int, default=2000, help="small requests per second (2000)")
    args = parser.parse_args(argv)
    os.sched_setaffinity(0, {loadlib.LOAD_CORE})  # Pin the transfer threads. Servers are pinned separately.
    options = ("-c", str(CONNECTIONS), "-d", f"{round(args.seconds * 1000)}ms", "-w", "500ms", "-R", str(args.rate))
    rows: list[Row] = []
    raw: dict[str, object] = {}
    print(loadlib.HEADER)
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
        bulk = stack.enter_context(closing(BulkTarget()))
        for name in ("fastcore", "nginx"):
            proxy = proxies.PROXIES[name](directory, backend.port, access_log=False, bulk=bulk.port)
            with loadlib.running(proxy, directory) as service:
                loadlib.bench(service.url, *options)
                loaded = []
                baseline = []
                for _ in range(args.pairs):
                    baseline.append(loadlib.bench(service.url, *options))
                    with Transfers(service):
                        loaded.append(loadlib.bench(service.url, *options))
                raw[name] = {"loaded": loaded, "baseline": baseline}
                title = f"{name}: {args.rate} requests/s during transfers (baseline: no transfers)"
                results = [[run.p99_ms for run in runs] for runs in (loaded, baseline)]
                rows.append(loadlib.row(title, "p99 in ms", *results, less_is_better=True, kind="baseline"))
                print(rows[-1], flush=True)
    loadlib.write_results("transfers", rows, raw, proxies.versions())


if __name__ == "__main__":
    main()
