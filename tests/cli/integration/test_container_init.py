"""The `fastcore` command as PID 1: orphans, signals and exit statuses."""

import fcntl
import os
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_services.common.process.container_init import CONTROL_SIGNALS, STOP_SIGNALS
from tests.support.container import FASTCORE, Container

PRELUDE = """
import os, signal, subprocess, sys
from fastcore_services.common.process.container_init import run_under_init
run_under_init()
"""
REPORT_SIGNALS = """
signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
print("ready", flush=True)
while True:
    received = signal.sigwaitinfo(signal.valid_signals())
    print(signal.Signals(received.si_signo).name, "from", received.si_pid, flush=True)
"""
WAIT = """
import time
while True:
    time.sleep(0.01)
"""
STALL_IMPORTS = """
import os, signal, sys, time
signal.signal(signal.SIGWINCH, lambda *_: os.write(1, b"still running"))
def stall(event, arguments):
    if event == "import" and arguments[0] in ("pydantic", "ruamel.yaml", "msgspec"):
        print("importing", flush=True)
        while True:
            time.sleep(0.01)
sys.addaudithook(stall)
"""


@pytest.fixture
def container(tmp_path: Path) -> Iterator[Container]:
    with Container(tmp_path) as instance:
        yield instance


def start_script(container: Container, script: str, *wrapper: str, **options: object) -> None:
    container.start(*wrapper, sys.executable, "-c", PRELUDE + script, **options)


def wait_for_log(container: Container, text: str) -> None:
    container.wait_until(lambda: text in container.log, text)


@pytest.mark.parametrize(
    ("script", "status"), [("sys.exit(78)", 78), ("os.kill(os.getpid(), signal.SIGKILL)", 137)], ids=["exit", "signal"]
)
def test_init_process_exits_with_the_status_of_its_command(container: Container, script: str, status: int) -> None:
    start_script(container, f"input(); {script}", "env", "--ignore-signal=CHLD", stdin=subprocess.PIPE)
    container.process.communicate(b"\n")
    assert container.wait() == status


def test_init_process_forwards_signals_to_its_command(container: Container) -> None:
    start_script(container, REPORT_SIGNALS)
    wait_for_log(container, "ready")
    for number in (*STOP_SIGNALS, *CONTROL_SIGNALS, signal.SIGWINCH):
        container.send_signal(number)
        wait_for_log(container, f"{number.name} from 1")


@pytest.mark.parametrize("wrapper", [(), ("setsid", "--ctty")], ids=["unshare", "session-leader"])
def test_command_under_the_init_process_receives_ctrl_c_once_and_can_read_the_terminal(
    container: Container, wrapper: tuple[str, ...]
) -> None:
    keyboard, terminal = os.openpty()
    try:
        attach = None if wrapper else lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0)
        start_script(container, f"input(){REPORT_SIGNALS}", *wrapper, stdin=terminal, preexec_fn=attach)
        os.write(keyboard, b"\n")
        wait_for_log(container, "ready")
        # While PID 1 is suspended, a duplicate cannot merge with the signal from the terminal.
        container.wait_until(lambda: "init" in Path(f"/proc/{container.init}/comm").read_text(), "the init process")
        container.send_signal(signal.SIGSTOP)
        os.write(keyboard, b"\x03")
        wait_for_log(container, "SIGINT from 0")
        container.send_signal(signal.SIGCONT)
        wait_for_log(container, "SIGCONT from 1")
        assert container.log.count("SIGINT") == 1
    finally:
        os.close(keyboard)
        os.close(terminal)


def test_init_process_resumes_its_command_after_ctrl_z(container: Container) -> None:
    keyboard, terminal = os.openpty()
    try:
        script = f"signal.signal(signal.SIGCONT, lambda *_: os._exit(7)); print('ready', flush=True){WAIT}"
        start_script(container, script, "setsid", "--ctty", stdin=terminal)
        wait_for_log(container, "ready")
        os.write(keyboard, b"\x1a")
        assert container.wait() == 7
    finally:
        os.close(keyboard)
        os.close(terminal)


def test_init_process_lets_leftover_children_clean_up_after_its_command_exits(container: Container) -> None:
    helper = "trap 'echo cleaned up >&2; exit' TERM; echo; while :; do sleep 0.01; done"
    script = f"subprocess.Popen(['sh', '-c', {helper!r}], stdout=subprocess.PIPE).stdout.readline()"
    start_script(container, f"input(); {script}", stdin=subprocess.PIPE)
    container.process.communicate(b"\n")
    assert container.wait() == 0 and "cleaned up" in container.log


def test_init_process_passes_socket_activation_on_to_its_command(container: Container) -> None:
    container.environment["LISTEN_PID"] = "1"
    start_script(container, f"print('inherited', os.environ['LISTEN_PID'] == str(os.getpid())){REPORT_SIGNALS}")
    wait_for_log(container, "inherited True")


@pytest.mark.parametrize(
    ("command", "number"),
    [
        pytest.param([FASTCORE, "worker", "app:app"], signal.SIGTERM, id="script-term"),
        pytest.param([FASTCORE, "up"], signal.SIGINT, id="script-int", marks=pytest.mark.full),
        pytest.param(
            [sys.executable, "-m", "fastcore_services.cli.main", "kv"],
            signal.SIGTERM,
            id="module",
            marks=pytest.mark.full,
        ),
        pytest.param(
            [Path(FASTCORE).with_name("gunicorn"), "-k", "gevent", "--preload", "fastcore_services.gateway:app"],
            signal.SIGTERM,
            id="gunicorn-preload",
            marks=pytest.mark.full,
        ),
    ],
)
def test_stop_signal_ends_a_command_that_is_still_importing_modules(
    container: Container, command: list[str], number: int
) -> None:
    (container.directory / "sitecustomize.py").write_text(STALL_IMPORTS)
    container.environment["PYTHONPATH"] = f"{container.directory}:{container.environment['PYTHONPATH']}"
    container.start(*command)
    wait_for_log(container, "importing")
    for harmless in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH):
        container.send_signal(harmless)
    wait_for_log(container, "still running")
    assert container.stop(number) == 128 + number
