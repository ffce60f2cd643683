"""Builds and runs the open-loop HTTP/2 load generator, paced_http2.c."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from perf.support import cprogram, loadlib
from perf.support.loadlib import Load, Service

CONNECTIONS = 8
SOURCE_ADDRESS = "127.0.0.2"  # The other generators connect from 127.0.0.1.


class Generator:
    def __init__(self, program: Path) -> None:
        self._program = program

    def run(self, service: Service, rate: int, seconds: int, tokens: Path | None = None) -> tuple[Load, list[Load]]:
        """Send `rate` requests per second, and return the result of the whole run and that of each second."""
        command = [self._program, service.port, SOURCE_ADDRESS, CONNECTIONS, rate, seconds, *filter(None, [tokens])]
        lines = [map(int, line.split()) for line in loadlib.on_load_core(list(map(str, command))).splitlines()]
        *each_second, whole = (Load(done, 1, failed, p50 / 1000, p99 / 1000) for done, failed, p50, p99 in lines)
        whole.seconds = seconds
        return whole, each_second


@contextmanager
def built() -> Iterator[Generator]:
    with cprogram.built("load/gateway/paced_http2", "base/hist.c", libraries=["-lnghttp2"]) as program:
        yield Generator(program)
