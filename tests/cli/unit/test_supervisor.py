"""The supervisor starts child processes in order, and stops them in reverse on a signal. It restarts those that crash."""

import json
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from fastcore_client._shared.exits import CommandError
from fastcore_client._shared.units import Address
from fastcore_services.cli import supervisor as supervisor_module
from fastcore_services.cli.child_output import LINE_BYTES_MAX, OutputRelay
from fastcore_services.cli.child_process import Child
from fastcore_services.cli.readiness import passes_readyz
from fastcore_services.cli.supervisor import POLL_SECONDS, Supervisor
from fastcore_services.cli.up.files import Files

LISTENER = """
import os, signal, socket, sys, time
path, log = sys.argv[1:]
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
server = socket.socket(socket.AF_UNIX); server.bind(path); server.listen()
signal.sigwait([signal.SIGTERM])
with open(log, "a") as file: print(os.path.basename(path), file=file)
"""
SLOW_TO_BE_READY = """
import signal, socket, sys
path, log = sys.argv[1:]
server = socket.socket(socket.AF_UNIX); server.bind(path); server.listen()
statuses = [503, 503, 200]
while statuses:
    with server.accept()[0] as client:
        if client.recv(1000).startswith(b"GET /readyz "):
            status = statuses.pop(0)
            with open(log, "a") as file: print(status, file=file)
            client.sendall(b"HTTP/1.1 %d -\\r\\nContent-Length: 0\\r\\n\\r\\n" % status)
signal.pause()
"""
STUBBORN = "import signal, socket, sys; signal.signal(signal.SIGTERM, signal.SIG_IGN); s = socket.socket(socket.AF_UNIX); s.bind(sys.argv[1]); s.listen(); exec('while True: signal.pause()')"


def run(children: list[Child], *, started: Callable[[], object], **options: float) -> None:
    with Supervisor(**options) as supervisor:
        for child in children:
            supervisor.start(child)
        started()
        supervisor.serve()


def listener(directory: Path, name: str) -> Child:
    path = directory / name
    return Child(name, [sys.executable, "-c", LISTENER, str(path), str(directory / "log")], [Address("", 0, str(path))])


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGQUIT], ids=["term", "quit"])
def test_signal_stops_children_in_reverse_order(tmp_path: Path, number: int) -> None:
    children = [listener(tmp_path, "first"), listener(tmp_path, "second")]
    run(children, started=lambda: signal.raise_signal(number), start_seconds=20, stop_seconds=10)
    assert (tmp_path / "log").read_text() == "second\nfirst\n"
    assert all(child.process.returncode == 0 for child in children)


def test_child_exit_during_startup_raises_and_stops_the_others(tmp_path: Path) -> None:
    first = listener(tmp_path, "first")
    dying = Child("the second", [sys.executable, "-c", "raise SystemExit(3)"], [Address("", 0, str(tmp_path / "none"))])
    with pytest.raises(CommandError, match=r"the second ended \(exit status 3\)") as error:
        run([first, dying], started=pytest.fail, start_seconds=20, stop_seconds=10)
    assert error.value.status == 3
    assert first.process.returncode == 0


def test_child_that_keeps_crashing_is_restarted_with_a_growing_delay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(supervisor_module, "RESTART_SECONDS_MIN", 0.01)
    script = f"echo >> {tmp_path}/runs; [ $(wc -l < {tmp_path}/runs) = 4 ] || exit 3; kill $PPID; exec sleep 600"
    run([Child("crashing", ["sh", "-c", script])], started=lambda: None, start_seconds=20, stop_seconds=10)
    assert [message for message in caplog.messages if "restarting" in message] == [
        f"crashing ended (exit status 3); restarting it in {delay} s" for delay in (0.01, 0.02, 0.04)
    ]


def test_restart_that_cannot_spawn_is_tried_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor_module, "RESTART_SECONDS_MIN", 0.01)
    child = Child("failing", ["true"])

    def repair(message: str, *_: object) -> None:
        child.command = ["sh", "-c", "kill $PPID; exec sleep 600"] if "again" in message else [str(tmp_path / "none")]

    monkeypatch.setattr(supervisor_module.log, "error", repair)
    run([child], started=lambda: None, start_seconds=20, stop_seconds=10)
    assert child.process.returncode == -signal.SIGTERM


def test_child_with_a_longer_grace_period_is_not_killed_early(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    script = STUBBORN.replace("signal.SIG_IGN", "lambda *_: (time.sleep(0.2), sys.exit(0))")
    script = script.replace("signal.pause()", "time.sleep(0.01)")
    child = Child("slow", [sys.executable, "-c", f"import time; {script}", path], [Address("", 0, path)])
    child.stop_seconds = 60
    run([child], started=lambda: signal.raise_signal(signal.SIGINT), start_seconds=20, stop_seconds=0)
    assert child.process.returncode == 0


def test_second_stop_signal_kills_the_children_without_waiting(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    script = STUBBORN.replace("signal.SIG_IGN", "lambda *_: os.kill(os.getppid(), signal.SIGINT)")
    stubborn = Child("stubborn", [sys.executable, "-c", f"import os; {script}", path], [Address("", 0, path)])
    run([stubborn], started=lambda: signal.raise_signal(signal.SIGINT), start_seconds=20, stop_seconds=3600)
    assert stubborn.process.returncode == -signal.SIGKILL


MASTER = """
import os, pathlib, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGUSR1])
if worker := os.fork():
    pathlib.Path("ready").touch()
    signal.sigwait([signal.SIGTERM])
    os.kill(worker, signal.SIGUSR1)
    os.wait()
else:
    signal.sigwait([signal.SIGUSR1])
    pathlib.Path("worker").write_text("dropped its job" if signal.sigpending() else "finished its job")
"""


@pytest.mark.parametrize("wrapper", ["shell", "other"])
def test_term_reaches_the_master_behind_a_wrapper_but_not_its_workers(
    tmp_path: Path, wrapper: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    wrappers = {
        "shell": ["sh", "-c", 'trap : TERM; "$@"; true', "sh"],
        "other": [sys.executable, "-c", "import subprocess, sys; subprocess.run(sys.argv[1:])"],
    }
    command = [*wrappers[wrapper], sys.executable, "-c", MASTER]
    with Supervisor(start_seconds=20, stop_seconds=20) as supervisor:
        supervisor.start(Child("worker", command, is_user_command=True))
        supervisor.wait_for((tmp_path / "ready").exists, 20)
    assert (tmp_path / "worker").read_text() == "finished its job"


def test_frequent_reloads_end_the_oldest_executions_although_they_are_busy() -> None:
    child = Child("web", ["sleep", "600"], is_user_command=True)
    with Supervisor(start_seconds=20, stop_seconds=20) as supervisor:
        supervisor.start(child)
        processes = []
        for _ in range(supervisor_module.DRAINS_MAX + 1):
            processes.append(child.process)
            supervisor.replace(child, supervisor.launch(child), is_busy=lambda: True)
        oldest, *others = processes
        assert oldest.wait(20) == -signal.SIGTERM
        assert [process.poll() for process in others] == [None] * len(others)
    assert {process.returncode for process in others} == {-signal.SIGTERM}


def relayed(script: str, capfd: pytest.CaptureFixture[str], *, is_json: bool) -> tuple[str, str]:
    with Supervisor(start_seconds=20, stop_seconds=10, relay=OutputRelay(is_json)) as supervisor:
        execution = supervisor.launch(Child("app", ["sh", "-c", script]))
        supervisor.wait_for(execution.has_ended, 60)
        execution.kill()
    assert execution.process.returncode == 0
    return capfd.readouterr()


def test_text_output_gets_a_prefix_and_long_lines_are_split(capfd: pytest.CaptureFixture[str]) -> None:
    script = f"echo one; printf unfinished >&2; head -c {2 * LINE_BYTES_MAX + 1} /dev/zero | tr '\\0' x"
    out, err = relayed(script, capfd, is_json=False)
    assert out.splitlines() == [f"app      | {text}" for text in ("one", *["x" * LINE_BYTES_MAX] * 2, "x")]
    assert err == "app      | unfinished\n"


def test_every_line_of_json_output_is_an_object_that_names_the_service(capfd: pytest.CaptureFixture[str]) -> None:
    script = r"""printf '{"a": [1.10]}\n{}\n{"service":"shop"}\n{broken\n[1]\n\377\n'"""
    assert [json.loads(line) for line in relayed(script, capfd, is_json=True)[0].splitlines()] == [
        {"service": "app", "a": [1.1]},
        {"service": "app"},
        {"fastcore_service": "app", "service": "shop"},
        *({"service": "app", "message": text} for text in ("{broken", "[1]", "\ufffd")),
    ]


def test_child_that_never_listens_times_out(tmp_path: Path) -> None:
    silent = Child(
        "silent", [sys.executable, "-c", "import signal; signal.pause()"], [Address("", 0, str(tmp_path / "none"))]
    )
    with pytest.raises(CommandError, match=r"silent did not accept connections at unix:.*/none within 0\.2 s"):
        run([silent], started=pytest.fail, start_seconds=0.2, stop_seconds=10)
    assert silent.process.returncode == -signal.SIGTERM


def test_child_that_ignores_sigterm_is_killed(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    stubborn = Child("stubborn", [sys.executable, "-c", STUBBORN, path], [Address("", 0, path)])
    run([stubborn], started=lambda: signal.raise_signal(signal.SIGINT), start_seconds=20, stop_seconds=0.2)
    assert stubborn.process.returncode == -signal.SIGKILL


def test_started_callback_is_called_only_after_readyz_stops_returning_503(tmp_path: Path) -> None:
    path = tmp_path / "s"
    log = tmp_path / "log"
    log.touch()
    address = Address("", 0, str(path))
    child = Child("slow", [sys.executable, "-c", SLOW_TO_BE_READY, str(path), str(log)], [address])
    child.is_ready = lambda: passes_readyz(address)
    run([child], started=lambda: signal.raise_signal(signal.SIGTERM), start_seconds=20, stop_seconds=10)
    assert log.read_text().split() == ["503", "503", "200"]


def test_supervisor_keeps_running_when_an_unrelated_signal_interrupts_its_wait(tmp_path: Path) -> None:
    """A slow signal handler has the same effect on the wait as Ctrl-Z followed by `fg`."""
    interrupt = "import os, signal, time\nfor _ in range(3): os.kill(os.getppid(), signal.SIGUSR2); time.sleep(0.13)"
    child = listener(tmp_path, "first")
    child.command = [sys.executable, "-c", interrupt + LISTENER, *child.command[3:]]
    marker = tmp_path / "started"

    def started() -> None:
        marker.touch()
        signal.raise_signal(signal.SIGTERM)

    previous = signal.signal(signal.SIGUSR2, lambda *_: time.sleep(2 * POLL_SECONDS))
    try:
        run([child], started=started, start_seconds=20, stop_seconds=10)
    finally:
        signal.signal(signal.SIGUSR2, previous)
    assert marker.exists()


def test_child_keeps_an_inherited_lock_after_the_parent_closes_it(tmp_path: Path) -> None:
    """This protects the files of the services until they have ended, after `fastcore up` was killed."""
    lock = Files(tmp_path).lock()

    def started() -> None:
        lock.close()
        with pytest.raises(CommandError, match="--var"):
            Files(tmp_path).lock()
        signal.raise_signal(signal.SIGTERM)

    child = listener(tmp_path, "first")
    child.pass_fds = [lock.fileno()]
    run([child], started=started, start_seconds=20, stop_seconds=10)
    Files(tmp_path).lock().close()


def test_signal_mask_is_restored_after_the_supervisor_returns(tmp_path: Path) -> None:
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [])
    threads = set(threading.enumerate())
    test_signal_stops_children_in_reverse_order(tmp_path, signal.SIGTERM)
    assert signal.pthread_sigmask(signal.SIG_BLOCK, []) == before
    assert set(threading.enumerate()) <= threads
    assert subprocess.run(["true"], check=False).returncode == 0


def test_traceback_is_one_json_record_and_unchanged_as_text(capfd: pytest.CaptureFixture[str]) -> None:
    script = f"{sys.executable} -c 'raise KeyError(7)' || true"
    [record] = map(json.loads, relayed(script, capfd, is_json=True)[1].splitlines())
    assert (record["service"], record["level"]) == ("app", "ERROR")
    assert record["exception"].endswith("KeyError: 7")
    lines = relayed(script, capfd, is_json=False)[1].splitlines()
    assert lines == [f"app      | {line}" for line in record["exception"].splitlines()]
