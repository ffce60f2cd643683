"""Tests the flame graph command, its parsers and its SVG output."""

import os
import subprocess
import sys
import xml.dom.minidom
from collections import Counter
from pathlib import Path

import pytest

from perf.flame import inlining, profilers, stacks, svg, workloads
from perf.flame.stacks import Frame
from tests.support.ports import free_ports
from tests.support.processes import ROOT

KINDS = {"Python", "Cython", "C"}
RECORDINGS_MAX = 30
PERF = """\
python
\t    7f31c0 __pyx_pw_run_once+0x12 (/x/reactor.cpython-311-x86_64-linux-gnu.so)
\t    55d0a1 main (/usr/bin/python)

python
\tffffffff81 tcp_sendmsg ([kernel.kallsyms])
\t    7f31c4 [unknown] (/usr/lib/libc.so.6)
\t    55d0a1 main (/usr/bin/python)
\t    7ffd1d [unknown] ([stack])

python
\t    7f31c4 [unknown] ([unknown])

"""
PY_SPY = """\
process 7:"python -c a;
b --key secret";0x7ffd (?);stale (a.so);greenlet::UserGreenlet::inner_bootstrap (g.cpp:4);Hub.run (hub.py:6);\
run_once (reactor.pyx:79);run_once (reactor.pyx:80);walk (tree.c:1);walk (tree.c:2) 3
process 7:"python";Hub.run (hub.py:6);epoll_poll (corecext.so);epoll_wait (libc.so.6) 9
process 7:"python" 1
"""
INLINED = """\
volatile int ticks;
static inline __attribute__((always_inline)) void tick(void) { ticks++; }
void loop(void (*callback)(void)) {
    callback();
    tick();
}
"""
BUSY = """\
from fastcore.metrics import Metrics
metrics = Metrics()
for i in range(500):
    metrics.histogram("a_seconds", n=str(i))
print(flush=True)
while True:
    metrics.openmetrics()
"""


def described(profile: stacks.Profile) -> dict[str, int]:
    return {"; ".join(f"{f.kind} {f.label}" for f in stack): n for stack, n in stacks.simplify(profile).items()}


def frames_of(text: str) -> list[xml.dom.minidom.Element]:
    return list(xml.dom.minidom.parseString(text).getElementsByTagName("g"))  # noqa: S318 (ours)


def flame(*arguments: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "perf.flame", *map(str, arguments)]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True)


def test_perf_output_is_folded_into_classified_stacks() -> None:
    assert described(stacks.parse_perf(PERF)) == {
        "C main (python); Cython __pyx_pw_run_once (reactor.so)": 1,
        "C main (python); C [libc.so.6]; kernel tcp_sendmsg ([kernel.kallsyms])": 1,
        "unknown [unknown]": 1,
    }


def test_py_spy_output_loses_command_lines_stale_frames_and_sleeping_threads() -> None:
    assert described(stacks.parse_py_spy(PY_SPY)) == {
        "Python Hub.run (hub.py); Cython run_once (reactor.pyx); C walk (tree.c); C walk (tree.c)": 3
    }


def test_function_that_is_inlined_after_a_call_is_not_shown_as_the_caller(tmp_path: Path) -> None:
    (tmp_path / "a.c").write_text(INLINED)
    subprocess.run(["cc", "-O2", "-g1", "-shared", "-fPIC", "a.c", "-o", "a.so"], cwd=tmp_path, check=True)
    in_tick = (Frame("loop", "a.c", 5), Frame("tick", "a.c", 2))
    callback = Frame("work", "b.c", 1)
    corrected = inlining.correct(Counter({(*in_tick, callback): 3, in_tick: 1}), [str(tmp_path / "a.so")])
    assert corrected == {(Frame("loop", "a.c", 4), callback): 3, in_tick: 1}


def test_frames_have_proportional_widths_and_escaped_names() -> None:
    main = Frame("main")
    text = svg.render(Counter({(main, Frame("<a & b>")): 3, (main,): 1, (Frame("other"),): 4}), "title <x>")
    frames = {
        frame.getAttribute("data-n"): (float(frame.getAttribute("data-x")), float(frame.getAttribute("data-w")))
        for frame in frames_of(text)
    }
    assert frames == {"all": (0, 1), "main": (0, 0.5), "<a & b>": (0, 0.375), "other": (0.5, 0.5)}


def test_deep_stack_does_not_push_the_wide_frames_off_the_first_screen() -> None:
    text = svg.render(Counter({(Frame("hot"),): 99, tuple(Frame(f"f{i}") for i in range(5000)): 1}), "title")
    rows = {
        frame.getAttribute("data-n"): int(frame.getElementsByTagName("rect")[0].getAttribute("y"))
        for frame in frames_of(text)
    }
    assert rows["all"] < rows["hot"] < 100 and rows["f4999"] < 2000
    assert ">hot</text>" in text


@pytest.mark.parametrize(
    ("name", "error", "advice"),
    [
        ("py-spy", "Permission Denied: Try running again with elevated permissions", "ptrace_scope=0"),
        ("perf", "Consider adjusting /proc/sys/kernel/perf_event_paranoid setting", "perf_event_paranoid=1"),
    ],
)
def test_missing_or_forbidden_profiler_is_reported_with_advice(
    name: str, error: str, advice: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    with monkeypatch.context() as patch:
        patch.setenv("PATH", str(tmp_path))
        with pytest.raises(profilers.ProfilerError, match=f"{name} is not installed; .*install "):
            profilers.PROFILERS[name]()
    (tmp_path / name).write_text(f"#!/bin/sh\necho '{error}' >&2; exit 1")
    (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with pytest.raises(profilers.ProfilerError, match=advice):
        profilers.PROFILERS[name]().record(os.getpid(), 1, 1)


@pytest.mark.full
@pytest.mark.parametrize("service", workloads.WORKLOADS)
def test_profile_of_each_service_has_python_cython_and_c_frames(service: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workloads, "ROUND_SECONDS", 0.5)
    for module in (workloads.proxies, workloads.servers, workloads.fanout, workloads.standalone):
        monkeypatch.setattr(module, "free_port", lambda: free_ports(1)[0])
    profile: stacks.Profile = Counter()
    with workloads.under_load(service) as pid:
        # On a busy machine, most samples find the worker waiting for a CPU, so one second may not be enough.
        for _ in range(RECORDINGS_MAX):
            profile += stacks.simplify(profilers.PySpy().record(pid, 1, 29))
            frames = {frame for stack in profile for frame in stack}
            if {frame.kind for frame in frames} >= KINDS and any(frame.file.endswith(".c") for frame in frames):
                break
        else:
            pytest.fail(f"some kinds of frames are missing: {frames}")
    assert profile[Frame(stacks.UNKNOWN),] <= max(1, profile.total() / 10)


@pytest.mark.full
def test_command_attaches_to_a_running_process(tmp_path: Path) -> None:
    # PR_SET_PTRACER_ANY lets the profiler attach where Yama restricts ptrace.
    allow = "import ctypes; ctypes.CDLL(None).prctl(0x59616D61, ctypes.c_ulong(-1), 0, 0, 0)\n"
    with subprocess.Popen([sys.executable, "-c", allow + BUSY], stdout=subprocess.PIPE) as busy:
        try:
            busy.stdout.readline()
            done = flame("--pid", busy.pid, "--seconds", 1, "--output", tmp_path / "busy.svg")
        finally:
            busy.kill()
    assert done.returncode == 0, done.stderr
    assert {frame.getAttribute("data-kind") for frame in frames_of((tmp_path / "busy.svg").read_text())} >= KINDS
    assert "there is no process" in flame("--pid", 1 << 30).stderr
