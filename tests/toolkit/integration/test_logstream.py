"""fastcore._internal.logstream in a process of its own, because it changes the standard streams."""

import contextlib
import fcntl
import os
import re
import signal
import socket
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from fastcore._internal.logstream import BUFFER_BYTES
from tests.support.log_outputs import KINDS, StalledOutput
from tests.support.power import PowerDisk
from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import SECONDS, eventually

PRELUDE = """\
import logging, os, resource, signal, sys
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
logging.basicConfig(format="%(message)s")
from fastcore._internal import logstream
logstream.install()

def lines(count, first=0):
    for number in range(first, first + count):
        (print, logging.error)[number % 2](f"{number:0999}")

def pause():
    open("paused", "w").close()
    sys.stdin.readline()

def dropped():
    from fastcore.metrics import Metrics
    logstream.publish_drops(metrics := Metrics())
    return metrics.counter("fastcore_log_lines_dropped").value
"""
NOTICE = re.compile(r"\S+Z \[\d+\] WARNING dropped (\d+) log lines of process \d+: the output did not accept them")
Start = Callable[..., "subprocess.Popen[bytes]"]


@pytest.fixture
def output(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[StalledOutput]:
    with contextlib.closing(StalledOutput(getattr(request, "param", "pipe"), tmp_path)) as made:
        yield made


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    with contextlib.ExitStack() as stack:

        def start_program(code: str, output: Any, before: str = "") -> subprocess.Popen[bytes]:
            command = [sys.executable, "-c", f"{before}\n{PRELUDE}{textwrap.dedent(code)}"]
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=output, cwd=tmp_path)
            stack.enter_context(process)
            stack.callback(process.kill)
            if "pause()" in code:
                eventually((tmp_path / "paused").exists, "the program has logged")
            return process

        yield start_program


def numbered(count: int) -> list[str]:
    return [f"{number:0999}" for number in range(count)]


def check_drops_are_whole_lines_and_reported(start: Start, output: StalledOutput, before: str = "") -> None:
    process = start("lines(6000); pause(); logstream.drain(); print(dropped())", output.fd, before)
    eventually(output.is_full, "the output is full")
    assert not fcntl.fcntl(output.fd, fcntl.F_GETFL) & os.O_NONBLOCK
    output.resume()
    output.wait_for(b"did not accept them\n")
    process.communicate(timeout=SECONDS)
    *lines, counted = output.finish()
    kept = [line for line in lines if not NOTICE.fullmatch(line)]
    assert kept == sorted(set(kept) & set(numbered(6000))) and 1000 * len(kept) >= 0.9 * BUFFER_BYTES
    assert kept[-100:] == numbered(6000)[-100:]
    reported = sum(int(found[1]) for found in map(NOTICE.fullmatch, lines) if found)
    assert reported == int(counted) == 6000 - len(kept) > 0


@pytest.mark.parametrize("output", KINDS, indirect=True)
def test_stalled_output_drops_whole_lines_and_reports_them(start: Start, output: StalledOutput) -> None:
    check_drops_are_whole_lines_and_reported(start, output)


@pytest.mark.full
def test_logging_to_a_stalled_output_does_not_block_under_gevent_monkey_patching(
    start: Start, output: StalledOutput
) -> None:
    check_drops_are_whole_lines_and_reported(start, output, "from gevent import monkey; monkey.patch_all()")


@pytest.mark.full
def test_logging_to_a_full_pipe_does_not_block_even_if_the_pipe_cannot_be_reopened_as_non_blocking(
    start: Start, output: StalledOutput
) -> None:
    os.fchmod(output.fd, 0)
    before = "import os; from fastcore._internal import logstream; user = os.getuid()\n"
    before += "os.seteuid(user or 65534); logstream.install(); os.seteuid(user)"  # Root would ignore the mode.
    check_drops_are_whole_lines_and_reported(start, output, before)


@pytest.mark.full
def test_logging_to_a_file_on_a_frozen_filesystem_does_not_block(start: Start, tmp_path: Path) -> None:
    with PowerDisk(tmp_path) as disk:
        log = disk.path / "log"
        mount_point = disk.path.parent
        with log.open("wb") as file:
            subprocess.run(["fsfreeze", "--freeze", mount_point], check=True)
            try:
                process = start("lines(6000); assert dropped(); pause()", file)
            finally:
                subprocess.run(["fsfreeze", "--unfreeze", mount_point], check=True)
        with process:  # Closes its input, so that it exits before the disk is unmounted.
            eventually(lambda: NOTICE.search(log.read_text()), "the drops are reported")


@pytest.mark.parametrize(
    ("ending", "status"),
    [
        ("pass", 0),
        pytest.param("sys.exit(3)", 3, marks=pytest.mark.full),
        pytest.param("raise KeyError", 1, marks=pytest.mark.full),
        pytest.param("os._exit(4)", 4, marks=pytest.mark.full),
        ("os.abort()", -signal.SIGABRT),
        pytest.param(
            "import faulthandler; faulthandler.enable(open(os.devnull, 'w')); logstream.install(); os.abort()",
            -signal.SIGABRT,
            marks=pytest.mark.full,
        ),
    ],
    ids=["return", "exit", "exception", "_exit", "abort", "faulthandler"],
)
def test_slow_reader_receives_all_buffered_lines_before_the_process_exits(
    start: Start, output: StalledOutput, ending: str, status: int
) -> None:
    output.resume(pause=0.01)
    assert start(f"lines(1000); {ending}", output.fd).wait(SECONDS) == status
    assert output.finish()[:1000] == numbered(1000)


@pytest.mark.full
def test_older_lines_are_dropped_at_exit_so_that_a_slow_log_reader_receives_the_final_lines(
    start: Start, output: StalledOutput
) -> None:
    output.resume(pause=0.02, size=4096)  # This reads at most half of the backlog before the process must exit.
    assert start("lines(3500); sys.exit('fatal error')", output.fd).wait(SECONDS) == 1
    lines = output.finish()
    kept = [line for line in lines if not NOTICE.fullmatch(line)]
    assert kept[-5:] == [*numbered(3500)[-4:], "fatal error"]
    assert kept[:-1] == sorted(set(kept) & set(numbered(3500)))
    assert sum(int(found[1]) for found in map(NOTICE.fullmatch, lines) if found) == 3501 - len(kept)


@pytest.mark.parametrize("opened", ["before", "after"])
def test_log_file_reports_that_descriptors_have_run_out(
    start: Start, output: StalledOutput, tmp_path: Path, opened: str
) -> None:
    handler = "import logging; logging.root.addHandler(logging.FileHandler('log'))"
    code = f"""
        {handler if opened == "after" else "os.fork() and os._exit(os.wait()[1]); logstream.install()"}
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))
        logging.error("too many open files")
    """
    assert start(code, output.fd, handler if opened == "before" else "").wait(SECONDS) == 0, output.finish()
    assert (tmp_path / "log").read_text() == "too many open files\n"


def test_log_file_is_written_when_no_thread_can_be_started(start: Start, tmp_path: Path) -> None:
    code = """
        size = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
        resource.setrlimit(resource.RLIMIT_AS, (size + 2**20,) * 2)  # Too little for the stack of a thread.
        sys.exit("out of memory")
    """
    with (tmp_path / "log").open("w") as file:
        assert start(code, file).wait(SECONDS) == 1
    assert (tmp_path / "log").read_text() == "out of memory\n"


@pytest.mark.parametrize("output", ["pipe", "socket"], indirect=True)
def test_line_larger_than_the_pipe_buffer_arrives_whole_if_buffer_capacity_was_reserved(
    start: Start, output: StalledOutput
) -> None:
    process = start("logstream.reserve_capacity(); print('x' * 2**20); pause()", output.fd)
    assert 0 < output.unread_bytes() <= 128 * 1024
    output.resume()
    output.wait_for(b"\n")
    process.communicate(timeout=SECONDS)
    assert output.finish() == ["x" * 2**20]


@pytest.mark.full
@pytest.mark.parametrize("before", ["", "from gevent import monkey; monkey.patch_all()"], ids=["plain", "gevent"])
@pytest.mark.parametrize("transport", ["tcp", "unix-stream", "unix-datagram"])
def test_stalled_syslog_server_gets_whole_messages_and_drops_are_counted(
    start: Start, output: StalledOutput, tmp_path: Path, transport: str, before: str
) -> None:
    kind = socket.SOCK_DGRAM if transport == "unix-datagram" else socket.SOCK_STREAM
    with socket.socket(socket.AF_INET if transport == "tcp" else socket.AF_UNIX, kind) as server:
        server.settimeout(SECONDS)
        server.bind(("127.0.0.1", 0) if transport == "tcp" else str(tmp_path / "syslog"))
        if kind == socket.SOCK_STREAM:
            server.listen()
        code = f"""
            import logging.handlers
            logging.root.handlers = [logging.handlers.SysLogHandler({server.getsockname()!r}, socktype={int(kind)})]
            for number in range(2000):
                logging.error(f"{{number:09999}}")
            print(dropped())
            pause()
            while True:
                logging.error("last")
                if not dropped():
                    break
        """
        process = start(code, output.fd, before)
        assert process.stdin is not None
        process.stdin.close()
        received = bytearray()
        with server.accept()[0] if kind == socket.SOCK_STREAM else server.dup() as connection:
            connection.settimeout(SECONDS)
            while not received.endswith(b"last\0") and (data := connection.recv(1 << 20)):
                received += data
    assert process.wait(SECONDS) == 0
    messages = received.decode().removesuffix("\0").split("\0")[:-1]
    assert messages == sorted(set(messages) & {f"<11>{number:09999}" for number in range(2000)})
    assert output.finish() == [str(2000 - len(messages))] and 0 < len(messages) < 2000


def test_syslog_handler_reconnects_to_a_restarted_server(start: Start, output: StalledOutput) -> None:
    code = """
        import socket
        for text in ("first", "second"):
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
                server.bind("syslog")
                logging.error(text)
                assert server.recv(100, socket.MSG_DONTWAIT) == f"<11>{text}\\0".encode()
            os.unlink("syslog")
    """
    before = "import logging.handlers; logging.root.addHandler(logging.handlers.SysLogHandler('syslog'))"
    assert start(code, output.fd, before).wait(SECONDS) == 0, output.finish()


@pytest.mark.parametrize("output", ["pipe", "socket"], indirect=True)
def test_last_log_line_survives_sigkill(start: Start, output: StalledOutput) -> None:
    start("lines(2); os.kill(os.getpid(), signal.SIGKILL)", output.fd).wait(SECONDS)
    assert output.finish() == numbered(2)


@pytest.mark.full
@pytest.mark.parametrize("ending", ["pass", "os.abort()"], ids=["exit", "abort"])
def test_process_exits_even_if_its_log_output_is_never_read(start: Start, output: StalledOutput, ending: str) -> None:
    start(f"lines(1000); {ending}", output.fd).wait(SECONDS)
    assert output.is_full()


def test_logging_to_a_closed_pipe_counts_dropped_lines_and_does_not_raise(start: Start) -> None:
    read, write = os.pipe()
    os.close(read)
    process = start("lines(100); logstream.drain(); sys.exit(dropped())", write)
    os.close(write)
    assert process.wait(SECONDS) == 100


@pytest.mark.skipif(ASAN, reason="ASan keeps freed memory in quarantine")
def test_huge_line_is_dropped_without_being_buffered(start: Start, output: StalledOutput) -> None:
    code = """
        resident = lambda: int(open("/proc/self/statm").read().split()[1]) * resource.getpagesize()
        before = resident()
        for _ in range(64):
            print("x" * 2**20, end="")
        assert resident() - before < 32 * 2**20
        print("\\nnext")
    """
    output.resume()
    assert start(code, output.fd).wait(SECONDS) == 0
    assert sorted(NOTICE.sub(r"\1", line) for line in output.finish()) == ["1", "next"]


def test_forked_processes_neither_repeat_nor_interleave_log_lines(start: Start, output: StalledOutput) -> None:
    code = """
        import warnings
        warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
        lines(200)
        print("unfinished", end="")
        for first in (200, 400):
            if not os.fork():
                lines(200, first)
                pause()
                sys.exit()
        print()
        os.wait(), os.wait()
    """
    process = start(code, output.fd)
    output.resume()
    output.wait_for(numbered(600)[-1].encode())
    process.communicate(timeout=SECONDS)
    assert sorted(output.finish()) == [*numbered(600), "unfinished"]


@pytest.mark.full
def test_signal_handler_can_log_during_a_log_call(start: Start, output: StalledOutput) -> None:
    code = """
        signal.signal(signal.SIGALRM, lambda *_: sys.stdout.write("alarm\\n"))
        signal.setitimer(signal.ITIMER_REAL, 0.0005, 0.0005)
        for _ in range(50000):
            sys.stdout.write("line\\n")
        signal.setitimer(signal.ITIMER_REAL, 0)
    """
    output.resume()
    assert start(code, output.fd).wait(SECONDS) == 0
    lines = output.finish()
    assert set(lines) == {"line", "alarm"} and lines.count("line") == 50000


def test_log_file_is_complete_once_closed(start: Start, output: StalledOutput) -> None:
    code = """
        line = "x" * 999 + "\\n"
        for _ in range(50):
            handler = logging.FileHandler("log", "w")
            handler.stream.write(line * 1900)  # Slow enough that the next write does not wait for the thread.
            handler.stream.write(line)
            handler.close()
            assert os.path.getsize("log") == 1901 * len(line)
    """
    assert start(code, output.fd).wait(SECONDS) == 0, output.finish()


def test_log_lines_reach_the_right_file_after_dup2_and_log_rotation(start: Start, tmp_path: Path) -> None:
    code = """
        import logging.handlers
        print("first")
        os.dup2(os.open("second", os.O_WRONLY | os.O_CREAT), 1)
        print("second")
        logging.root.handlers = [logging.handlers.RotatingFileHandler("log", maxBytes=10, backupCount=1)]
        for text in ("old line", "new line"):
            logging.error(text)
            logstream.drain()
    """
    with (tmp_path / "first").open("w") as file:
        assert start(code, file).wait(SECONDS) == 0
    contents = [(tmp_path / name).read_text() for name in ("first", "second", "log.1", "log")]
    assert contents == ["first\n", "second\n", "old line\n", "new line\n"]


@pytest.mark.full
def test_importing_logstream_does_not_replace_standard_streams() -> None:
    code = "import sys; before = sys.stdout; import fastcore._internal.logstream, fastcore.worker; assert sys.stdout is before"
    subprocess.run([sys.executable, "-c", code], check=True)


def test_file_handler_opens_a_fifo_without_a_reader(start: Start, output: StalledOutput) -> None:
    code = """
        os.mkfifo("log")
        logging.root.handlers = [logging.FileHandler("log")]
        reader = open("log")
        logging.error("line")
        assert reader.readline() == "line\\n"
    """
    assert start(code, output.fd).wait(SECONDS) == 0, output.finish()


@pytest.mark.parametrize(
    "code",
    [
        "s = logging.FileHandler('log', 'ab').stream; s.write(b'new'); s.close()",
        "s = logging.FileHandler('log').stream; print('older', file=s); s.truncate(0); s.write('new')",
        "s = logging.FileHandler('log', 'w').stream; print('older', file=s); s.seek(0); s.truncate(); s.write('new')",
        "assert sys.stdout.buffer.mode == 'wb'; sys.stdout.buffer.raw.write(b'new')",
    ],
    ids=["binary", "truncate", "rewind", "raw"],
)
def test_streams_support_the_standard_file_interface(start: Start, tmp_path: Path, code: str) -> None:
    with (tmp_path / "log").open("a") as file:
        status = start(code, file).wait(SECONDS)
    assert (status, (tmp_path / "log").read_text()) == (0, "new")


def test_buffered_lines_count_toward_the_file_size_that_triggers_log_rotation(
    start: Start, output: StalledOutput, tmp_path: Path
) -> None:
    code = """
        handler = logging.handlers.RotatingFileHandler("log", maxBytes=2_000_001, backupCount=10)
        logging.root.handlers = [handler]
        for _ in range(5):
            logging.error("x" * 1_989_999)  # Slow enough that the next writes do not wait for the thread.
            for _ in range(100):
                logging.error("x" * 99)
            assert handler.shouldRollover(logging.makeLogRecord({"msg": "x"}))
        pause()  # An exit would not wait for a stalled disk.
    """
    start(code, output.fd)
    eventually(
        lambda: [file.stat().st_size for file in tmp_path.glob("log*")] == [2_000_000] * 5, "five files are full"
    )


@pytest.mark.parametrize("kind", ["pipe", "file"])
def test_write_larger_than_the_log_buffers_loses_no_lines_if_the_pipe_or_file_is_not_stalled(
    start: Start, tmp_path: Path, kind: str
) -> None:
    code = """
        logstream.install(burst_wait=60)  # The result must not depend on the machine's load.
        print("\\n".join(f"{number:0999}" for number in range(7000)))
        pause()
    """
    with contextlib.closing(StalledOutput("pipe", tmp_path)) as pipe, (tmp_path / "log").open("w") as file:
        pipe.resume()
        start(code, pipe.fd if kind == "pipe" else file)
        expected = "".join(f"{line}\n" for line in numbered(7000)).encode()
        eventually(lambda: expected in (pipe.data, (tmp_path / "log").read_bytes()), "all lines have arrived")


@pytest.mark.parametrize(
    ("first", "second", "expected"), [("w", "a", "external\nb\n"), ("w", "w", "b\nternal\n"), ("a", "w", "b\nternal\n")]
)
def test_two_logging_handlers_for_the_same_file_do_not_share_their_file_offset_or_append_mode(
    start: Start, output: StalledOutput, tmp_path: Path, first: str, second: str, expected: str
) -> None:
    code = f"""
        first, second = logging.FileHandler("log", {first!r}), logging.FileHandler("log", {second!r})
        first.stream.seek(4)
        os.system("echo external >>log")
        print("b", file=second.stream)
        pause()
    """
    start(code, output.fd)
    eventually(lambda: "b" in (tmp_path / "log").read_text(), "the line is written")
    assert (tmp_path / "log").read_text() == expected


@pytest.mark.parametrize("fd", [1, 2])
def test_socket_that_reuses_the_descriptor_of_a_closed_stream_receives_no_log_output(fd: int) -> None:
    code = f"""
        import socket
        from fastcore._internal import logstream
        ours, peer = socket.socketpair()
        assert ours.fileno() == {fd}
        logstream.install()
        ours.close()
        assert peer.recv(1, socket.MSG_DONTWAIT) == b""
    """
    command = ["sh", "-c", f'exec "$@" {fd}>&-', "sh", sys.executable, "-c", textwrap.dedent(code)]
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True, timeout=SECONDS)
