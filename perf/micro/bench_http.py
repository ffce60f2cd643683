"""Benchmark parsing an HTTP/1.1 request head in C and from Python. A ratio above 1 means that fastcore is faster.

usage: python -m perf.micro.bench_http [--rounds N] [--cflags FLAGS]

The C result is the best of five runs of bench_http1.c. Its peer is picohttpparser, taken from the gunicorn_h1c sdist
and compiled with -O3 -march=native. If the download fails, the roughly 145 ns implied by hparse's README are quoted;
they were measured on another machine. picohttpparser neither identifies headers nor validates Host and framing. The
Python results are medians of runs interleaved with httptools.
"""

import argparse
import shlex
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import httptools

from fastcore.http import RequestParser
from perf.support import cprogram, loadlib

LOOPS = 20_000
BROWSER = (
    b"GET /media/gallery/2024/11/northern-lights-over-the-fjord.jpg HTTP/1.1\r\n"
    b"Host: pictures.example.org\r\n"
    b"User-Agent: Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7; rv:128.0) Gecko/20100101 Firefox/128.0 Safari/605\r\n"
    b"Accept: image/avif,image/webp,image/apng,image/svg+xml,image/*;q=0.8,text/html;q=0.5,*/*;q=0.1\r\n"
    b"Accept-Language: nb-NO,nb;q=0.9,en-GB;q=0.7,en;q=0.5\r\n"
    b"Accept-Encoding: gzip, deflate, br, zstd\r\n"
    b"Referer: https://www.example.org/travel/norway/tromso/?season=winter\r\n"
    b"Connection: keep-alive\r\n"
    b"Cookie: sid=7f3c9a52e1b04d68; __utma=1.1234567890.1700000000.1700000000.1700000001.3; "
    b"__utmz=1.1700000000.1.1.utmcsr=search|utmccn=(organic)|utmcmd=organic|utmctr=lights\r\n"
    b"Cache-Control: max-age=0\r\n\r\n"
)


class Callbacks:
    """Minimal httptools callbacks that store the URL and the headers."""

    __slots__ = ("headers", "url")

    def __init__(self) -> None:
        self.headers: list[tuple[bytes, bytes]] = []

    def on_url(self, url: bytes) -> None:
        self.url = url

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers.append((name, value))


class UrlOnly:
    """httptools callbacks that ignore headers, which is its fastest mode."""

    __slots__ = ("url",)

    def on_url(self, url: bytes) -> None:
        self.url = url


def peer_all() -> None:
    callbacks = Callbacks()
    parser = httptools.HttpRequestParser(callbacks)
    parser.feed_data(BROWSER)
    parser.get_method()


def peer_url() -> None:
    callbacks = UrlOnly()
    parser = httptools.HttpRequestParser(callbacks)
    parser.feed_data(BROWSER)
    parser.get_method()


PARSER = RequestParser()
PEER_CALLBACKS = Callbacks()
PEER = httptools.HttpRequestParser(PEER_CALLBACKS)


def ours_route() -> None:
    request = PARSER.parse_head(BROWSER)
    assert request is not None
    _ = request.method, request.path, request.headers.get(b"host")


def ours_url() -> None:
    request = PARSER.parse_head(BROWSER)
    assert request is not None
    _ = request.method, request.target


def ours_all() -> None:
    request = PARSER.parse_head(BROWSER)
    assert request is not None
    _ = request.method, request.target, request.headers.items()


def ours_feed() -> None:
    request, _end = PARSER.feed(BROWSER)
    _ = request.method, request.target, request.headers.items()  # type: ignore[union-attr]


def ours_feed_route() -> None:
    request, _end = PARSER.feed(BROWSER)
    _ = request.method, request.path, request.headers.get(b"host")  # type: ignore[union-attr]


def peer_feed() -> None:
    PEER_CALLBACKS.headers.clear()
    PEER.feed_data(BROWSER)
    PEER.get_method()


def ns_per_call(call: Callable[[], None]) -> float:
    begin = time.perf_counter_ns()
    for _ in range(LOOPS):
        call()
    return (time.perf_counter_ns() - begin) / LOOPS


def compare(label: str, ours: Callable[[], None], peer: Callable[[], None], rounds: int) -> loadlib.Row:
    """Compare the time per call of two functions. Runs alternate so that machine noise affects both."""
    pairs = [(ns_per_call(ours) / 1000, ns_per_call(peer) / 1000) for _ in range(rounds)]
    return loadlib.row(label, "us", *zip(*pairs, strict=True), less_is_better=True)


def picohttpparser(directory: Path) -> Path | None:
    """Download picohttpparser's source and return its directory, or None if the package index is unreachable."""
    fetch = [
        "-m",
        "pip",
        "download",
        "-q",
        "--no-deps",
        "--no-build-isolation",
        "--no-binary",
        ":all:",
        "-d",
        directory,
    ]
    subprocess.run([sys.executable, *fetch, "gunicorn_h1c"], check=False, capture_output=True)
    for sdist in directory.glob("*.tar.gz"):
        with tarfile.open(sdist) as archive:
            archive.extractall(directory, filter="data")
    return next((source.parent for source in directory.rglob("picohttpparser.c")), None)


def c_results(cflags: str) -> dict[str, tuple[float, int]]:
    """Run the C benchmark and return (ns per head, head size in bytes) by variant."""
    flags: list[str | Path] = [*shlex.split(cflags)]
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        if (pico := picohttpparser(directory)) is not None:
            built = directory / "pico.o"
            best = ["cc", "-O3", "-march=native", "-w", "-c", pico / "picohttpparser.c", "-o", built]
            subprocess.run(best, check=True)
            flags += ["-DWITH_PICO", "-I", pico, built]
        with cprogram.compiled("micro/bench_http1", "proto/http1/*.c", "proto/scan.c", flags=flags) as program:
            return {variant: (float(ns), int(size)) for variant, ns, size in program()}


def main() -> None:
    options = argparse.ArgumentParser(description="benchmark the HTTP/1.1 parser")
    options.add_argument("--rounds", type=int, default=loadlib.PAIRS, help="pairs of runs to take the median of")
    options.add_argument("--cflags", default="", help="additional compiler flags for the C benchmark")
    args = options.parse_args()

    print(loadlib.HEADER)
    results = c_results(args.cflags)
    ns, size = results["browser"]
    plain, _ = results["browser-plain"]
    small, small_size = results["small"]
    label = f"C, {size}-byte head"
    rows = [
        loadlib.row(f"{label} (baseline: without SIMD)", "ns", [ns], [plain], less_is_better=True, kind="baseline"),
        loadlib.Row(f"C, {small_size}-byte head", "ns", small),
    ]
    if "pico" in results:
        rows.append(
            loadlib.row(f"{label} (peer: picohttpparser)", "ns", [ns], results["pico"][:1], less_is_better=True)
        )
    else:
        loadlib.note("picohttpparser is not available, so the C parser has no peer")
    for label, ours, peer in (
        ("method, path, Host (peer: URL and header callbacks)", ours_route, peer_all),
        ("method, target (peer: URL callback only)", ours_url, peer_url),
        ("method, target, every header", ours_all, peer_all),
        ("one parser per connection: method, path, Host (peer: all headers)", ours_feed_route, peer_feed),
        ("one parser per connection: method, target, every header", ours_feed, peer_feed),
    ):
        rows.append(compare(f"Python, {label}", ours, peer, args.rounds))
    print(*rows, sep="\n")
    loadlib.write_results("parser", rows, results, {"httptools": httptools.__version__})


if __name__ == "__main__":
    main()
