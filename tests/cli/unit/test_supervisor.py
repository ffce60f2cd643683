"""The supervisor starts child processes in order, and stops them in reverse on a signal or when one exits."""

import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from fastcore_services.cli.commands.up_files import Files
from fastcore_services.cli.supervisor import POLL_SECONDS, Child, run
from fastcore_services.common.config.units import Address
from fastcore_services.common.runtime.exits import CommandError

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


def listener(directory: Path, name: str) -> Child:
    path = directory / name
    return Child(name, [sys.executable, "-c", LISTENER, str(path), str(directory / "log")], [Address("", 0, str(path))])


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGQUIT], ids=["term", "quit"])
def test_signal_stops_children_in_reverse_order(tmp_path: Path, number: int) -> None:
    children = [listener(tmp_path, "first"), listener(tmp_path, "second")]
    status = run(children, started=lambda: signal.raise_signal(number), start_seconds=20, stop_seconds=10)
    assert status == 0
    assert (tmp_path / "log").read_text() == "second\nfirst\n"
    assert all(child.process.returncode == 0 for child in children)


def test_child_exit_during_startup_raises_and_stops_the_others(tmp_path: Path) -> None:
    first = listener(tmp_path, "first")
    dying = Child("the second", [sys.executable, "-c", "raise SystemExit(3)"], [Address("", 0, str(tmp_path / "none"))])
    with pytest.raises(CommandError, match=r"the second ended \(exit status 3\)") as error:
        run([first, dying], started=pytest.fail, start_seconds=20, stop_seconds=10)
    assert error.value.status == 3
    assert first.process.returncode == 0


def test_child_exit_after_startup_stops_the_others(tmp_path: Path) -> None:
    children = [listener(tmp_path, "first"), listener(tmp_path, "second")]
    with pytest.raises(CommandError, match=r"first ended \(signal SIGKILL\)"):
        run(children, started=lambda: children[0].process.kill(), start_seconds=20, stop_seconds=10)
    assert (tmp_path / "log").read_text() == "second\n"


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
    path, log = tmp_path / "s", tmp_path / "log"
    log.touch()
    address = Address("", 0, str(path))
    child = Child("slow", [sys.executable, "-c", SLOW_TO_BE_READY, str(path), str(log)], [address], readyz=address)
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
    """This protects the files of services that outlive a killed `fastcore up`."""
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
    before, threads = signal.pthread_sigmask(signal.SIG_BLOCK, []), set(threading.enumerate())
    test_signal_stops_children_in_reverse_order(tmp_path, signal.SIGTERM)
    assert signal.pthread_sigmask(signal.SIG_BLOCK, []) == before
    assert set(threading.enumerate()) <= threads
    assert subprocess.run(["true"], check=False).returncode == 0
