"""Tests for the statsd exporter."""

import os
import re
import signal
import socket
from collections.abc import Iterator

import pytest

from fastcore.metrics import Metrics, _baseline
from fastcore.metrics.statsd import Flusher, Line
from fastcore.shm import Region
from tests.support.waiting import SECONDS


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        sock.settimeout(SECONDS)
        yield sock


def test_lines_report_the_changes_since_the_last_flush_in_the_unit_of_the_metric() -> None:
    metrics = Metrics()
    flusher = Flusher(metrics, strip=["app_"], quantiles=(0.5, 0.999))
    hits = metrics.counter("app_hits", route="/a b", code="2xx")
    depth = metrics.gauge("depth", pool="")
    wait = metrics.histogram("wait_seconds", route="#0")
    size = metrics.histogram("body_bytes", unit="bytes")
    hits.inc(3)
    metrics.counter("still").inc(9)
    wait.observe(60)
    assert flusher.take()[0] == Line("c", "hits.code.2xx.route.a_b", 3)
    hits.inc(4)
    depth.set(-2)
    for milliseconds in range(1, 101):
        wait.observe(milliseconds / 1000)
    size.observe(1 << 40)
    assert flusher.take() == [
        Line("c", "hits.code.2xx.route.a_b", 4),
        Line("g", "depth.pool.none", -2),
        Line("c", "wait_seconds.route.0.count", 100),
        Line("c", "wait_seconds.route.0.sum", pytest.approx(5.05)),
        Line("g", "wait_seconds.route.0.p50", 0.057343),
        Line("g", "wait_seconds.route.0.p99_9", 0.114687),
        Line("c", "body_bytes.count", 1),
        Line("c", "body_bytes.sum", 1 << 40),
        Line("g", "body_bytes.p50", (1 << 32) - 1),
        Line("g", "body_bytes.p99_9", (1 << 32) - 1),
    ]
    assert flusher.take() == [Line("g", "depth.pool.none", -2)]


@pytest.mark.parametrize("tags", [None, {}])
def test_any_label_value_gets_a_valid_and_distinct_name(tags: dict[str, str] | None) -> None:
    values = [
        "a_b",
        "a.b",
        "a b",
        "a:1|c\nb",
        "a,b",
        "|#",
        "",
        "none",
        "é",
        "日本",
        "x" * 300,
        "x" * 301,
        "@0.1",
        "a;b",
    ]
    metrics = Metrics()
    for value in values:
        metrics.gauge("depth", queue=value)
    names = [line.name + line.tags for line in Flusher(metrics, tags=tags).take()]
    assert len(set(names)) == len(values)
    assert names[0].endswith("a_b")
    pattern = r"depth\.queue\.[\w-]{1,73}" if tags is None else r"depth\|#queue:[\w./-]{1,73}"
    assert [name for name in names if not re.fullmatch(pattern, name, re.ASCII)] == []


def test_flush_batches_lines_within_datagram_size_limit(server: socket.socket) -> None:
    metrics = Metrics()
    for i in range(250):
        metrics.counter("hits", route=f"route-{i}").inc(2)
    metrics.gauge("depth").set(-5)
    flusher = Flusher(metrics, host="localhost", port=server.getsockname()[1], prefix="my.app", datagram_max=500)
    assert flusher.flush() == 251
    received: list[str] = []
    while len(received) < 252:
        datagram = server.recv(65536)
        assert len(datagram) <= 500
        received += datagram.decode().split("\n")
    assert received[:250] == [f"my.app.hits.route.route-{i}:2|c" for i in range(250)]
    assert flusher.flush() == 1 and server.recv(65536) == b"my.app.depth:0|g\nmy.app.depth:-5|g"


def test_dogstatsd_lines_have_tags_and_no_exponents(server: socket.socket) -> None:
    metrics = Metrics()
    metrics.gauge("depth", host="10.0.0.1:80").set(-5)
    metrics.histogram("wait_seconds").observe(0.000002)
    Flusher(metrics, port=server.getsockname()[1], tags={"env": "test"}, quantiles=()).flush()
    assert server.recv(65536).decode().split("\n") == [
        "fastcore.depth:0|g|#env:test,host:10.0.0.1_80",
        "fastcore.depth:-5|g|#env:test,host:10.0.0.1_80",
        "fastcore.wait_seconds.count:1|c|#env:test",
        "fastcore.wait_seconds.sum:0.000002|c|#env:test",
    ]


def test_full_registry_fits_in_the_shared_totals() -> None:
    metrics = Metrics(series_max=256)
    for i in range(300):
        metrics.counter("hits", n=str(i)).inc(1 << 40)
        metrics.histogram("wait_seconds", n=str(i)).observe(i / 100, 1 << 33)
    flusher = Flusher(metrics)
    assert sum(line.value for line in flusher.take() if line.name.startswith("hits")) == 300 << 40
    assert flusher.take() == []


def test_process_that_is_killed_during_a_flush_neither_loses_nor_repeats_counts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    metrics = Metrics()
    region = Region()
    counter = metrics.counter("hits")
    if (pid := os.fork()) == 0:
        try:
            other = Flusher(metrics, region=region)
            counter.inc(2)
            other.claim(1.0)
            other.take()
            counter.inc(5)
            monkeypatch.setattr(_baseline.msgpack, "packb", lambda totals: os.kill(os.getpid(), signal.SIGSTOP))
            other.take()
        finally:
            os._exit(1)
    flusher = Flusher(metrics, region=region)
    try:
        assert os.WIFSTOPPED(os.waitpid(pid, os.WUNTRACED)[1])
        monkeypatch.setattr(_baseline, "LOCK_SECONDS", 0.0)
        with pytest.raises(TimeoutError, match="holds the lock"):
            flusher.take()
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    assert [flusher.claim(1.0), flusher.claim(2.0), flusher.claim(2.0)] == [False, True, False]
    assert flusher.take() == [Line("c", "hits", 5)]


def test_invalid_prefix_or_unresolvable_host_raises() -> None:
    with pytest.raises(ValueError, match="statsd prefix 'a b'"):
        Flusher(Metrics(), prefix="a b")
    metrics = Metrics()
    metrics.counter("hits").inc()
    flusher = Flusher(metrics, host="name.invalid")
    with pytest.raises(OSError, match=r"(?i)name|resolution"):
        flusher.flush()
    assert flusher.take() == [], "the counts of an outage must not arrive later as a spike"
