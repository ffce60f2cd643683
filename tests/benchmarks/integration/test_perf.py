"""Tests the parsing and arithmetic behind the published benchmark results."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from perf.support import call_times, cprogram, loadlib

WRK = """\
Running 2s test @ http://127.0.0.1:8080/
  1 threads and 64 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency     1.42ms    2.11ms  31.24ms   91.03%
    Req/Sec    55.10k     4.32k   61.03k    75.00%
  Latency Distribution
     50%  850.00us
     75%    1.47ms
     90%    2.97ms
     99%    1.05s
  109876 requests in 2.01s, 25.36MB read
{more}Requests/sec:  54664.68
Transfer/sec:     12.62MB
"""


def test_wrk_output_is_parsed_including_errors() -> None:
    load = loadlib.parse_wrk(WRK.format(more=""))
    assert load == loadlib.Load(109876, 2.01, 0, 0.85, 1050.0)
    assert load.rate == pytest.approx(109876 / 2.01)
    more = "  Socket errors: connect 1, read 2, write 3, timeout 4\n  Non-2xx or 3xx responses: 50\n"
    assert loadlib.parse_wrk(WRK.format(more=more)).failed == 60
    with pytest.raises(ValueError, match="cannot parse the output of wrk"):
        loadlib.parse_wrk("unable to connect to 127.0.0.1:8080 Connection refused\n")


def test_cpu_time_includes_running_and_exited_children() -> None:
    burn = "import time\nend = time.process_time() + 0.3\nwhile time.process_time() < end: pass\n"
    script = f"import subprocess, sys\nsubprocess.run([sys.executable, '-c', {burn!r}])\nprint(flush=True)\ninput()\n"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", script], **pipes) as parent:
        parent.stdout.readline()  # The child has exited, so its CPU time is now accounted to the parent.
        ended = loadlib.cpu_seconds(parent.pid)
        parent.communicate(b"\n")
    with subprocess.Popen([sys.executable, "-c", script.replace("run([", "Popen([")], **pipes) as parent:
        parent.stdout.readline()
        until = time.monotonic() + 20
        while loadlib.cpu_seconds(parent.pid) < 0.3 and time.monotonic() < until:
            time.sleep(0.01)
        living = loadlib.cpu_seconds(parent.pid)
        parent.communicate(b"\n")
    assert 0.29 <= ended < 5
    assert 0.3 <= living < 5
    assert loadlib.memory_bytes(os.getpid()) > 1 << 20


def test_interleaved_benchmark_rounds_alternate_the_order_of_contenders() -> None:
    services = [loadlib.Service(name, [], 0) for name in "ab"]
    seen: list[str] = []
    measured = loadlib.interleave(services, 3, lambda service: seen.append(service.name) or len(seen))
    assert seen == ["a", "b", "b", "a", "a", "b"]
    assert measured == {"a": [1, 4, 5], "b": [2, 3, 6]}


def test_result_row_reports_the_medians_of_fastcore_and_its_competitor_and_the_median_speedup() -> None:
    faster = loadlib.row("x", "requests", [10.0, 40.0, 90.0], [10.0, 20.0, 30.0])
    assert (faster.ours, faster.peer, faster.ratio) == (40.0, 20.0, 2.0)
    assert str(faster) == "x, requests | 40 | 20 | 2.00"
    assert loadlib.row("x", "ms", [5.0], [10.0], less_is_better=True).ratio == 2.0
    assert loadlib.row("x", "bytes", [0.0], [1.0], less_is_better=True).ratio == float("inf")
    assert loadlib.row("x", "bytes", [0.0], [0.0], less_is_better=True).ratio == 1


def test_c_benchmark_is_compiled_and_its_output_is_split_into_words(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "perf").mkdir()
    (tmp_path / "cext/base").mkdir(parents=True)
    (tmp_path / "perf/two.c").write_text(
        "#include <stdio.h>\nint floor_of(void);\n"
        'int main(int n, char **words) { printf("ns %s\\nsum %d\\n", words[n - 1], floor_of() + MORE); return 0; }\n'
    )
    (tmp_path / "cext/base/floor.c").write_text("int floor_of(void) { return 40; }\n")
    monkeypatch.setattr(cprogram, "ROOT", tmp_path)
    with cprogram.compiled("two", "base/*.c", flags=["-DMORE=2"]) as program:
        assert program(7) == [["ns", "7"], ["sum", "42"]]
        assert program("a", 9) == [["ns", "9"], ["sum", "42"]]
    with pytest.raises(ValueError, match="no cext/base/gone"), cprogram.compiled("two", "base/gone*.c"):
        pass


def test_latency_histogram_rounds_percentiles_below_10_ms_and_keeps_slower_calls_exact() -> None:
    times = call_times.LatencyHistogram()
    for us in range(1, 1001):
        times.add(us * 1000)
    found = times.summary()
    assert (found["p50"], found["p99"], found["p99.9"]) == (0.501, 0.991, 1.0)
    assert (found["max"], found["calls"], found["slowest"]) == (1.0, 1000, [])
    times.add(30_000_123)
    times.add(20_000_000)
    found = times.summary()
    assert (found["p99.9"], found["max"], found["slowest"]) == (20.0, 30.000123, [20.0, 30.000123])
    assert call_times.LatencyHistogram().summary()["max"] == 0.0
