"""Tasks for worker tests. They append their events and process id to the file named by $RAN."""

import asyncio
import contextlib
import ctypes
import multiprocessing
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from fastcore_client import App, current

app = App()
RAN = Path(os.environ.get("RAN", "ran"))


def note(*words: object) -> None:
    with RAN.open("a") as out:  # One write per line keeps concurrent appends intact.
        out.write(" ".join(map(str, [*words, os.getpid()])) + "\n")


@app.task
def quick(number: int) -> None:
    note("quick", number)


@app.task
async def quick_async(number: int) -> None:
    await asyncio.sleep(0)
    note("quick_async", number)


@app.task(track=True)
def double(number: int) -> int:
    return 2 * number


@app.task
def nap(seconds: float) -> None:
    time.sleep(seconds)
    note("nap")


@app.task
def work(name: str, seconds: float) -> None:
    note("begins", name, current().redelivered)
    time.sleep(seconds)
    note("ends", name)


@app.task(track=True)
def large(size: int) -> str:
    return "x" * size


@app.task
def until(file: str) -> None:
    """Run until `file` exists."""
    note("begins", file)
    while not Path(file).exists():
        time.sleep(0.01)
    note("ends", file)


@app.task
def hold_gil(seconds: int) -> None:
    """Sleep without releasing the GIL."""
    note("holds")
    ctypes.PyDLL(None).sleep(seconds)
    note("held")


@app.task
def hold_gil_until_opened(fifo: str) -> None:
    """Hold the GIL until another process opens `fifo` for writing."""
    note("holds")
    os.close(ctypes.PyDLL(None).open(fifo.encode(), os.O_RDONLY))
    note("held")


@app.task
def stall_reporter_until(file: str) -> None:
    """Succeed, but keep this process from reporting that until `file` exists, as a job that holds the GIL would."""
    reporter = sys.modules["fastcore_client._worker.reporter"].Reporter
    send = reporter._send

    def send_later(*arguments: object) -> None:
        while not Path(file).exists():
            time.sleep(0.01)
        send(*arguments)

    reporter._send = send_later
    note("stalls")


@app.task
def crash() -> None:
    print("about to crash", file=sys.stderr, flush=True)
    ctypes.string_at(0)


@app.task(retry=-1)
def call_exit() -> None:
    sys.exit("the task called sys.exit")


@app.task(timeout=0.5, retry=-1)
def honour_timeout() -> None:
    note("waits")
    try:
        while True:
            time.sleep(0.05)  # A thread can only be interrupted between sleeps.
    finally:
        note("cleans up")


@app.task(timeout=0.5, retry=-1)
async def honour_timeout_async() -> None:
    note("waits")
    try:
        await asyncio.sleep(60)
    finally:
        note("cleans up")


@app.task(timeout=0.5, retry=-1)
def search() -> None:
    """Hold the GIL in a regular expression with catastrophic backtracking."""
    note("searches")
    re.fullmatch("(a|a)*b", "a" * 100)


@app.task(timeout=0.5, retry=-1)
def ignore_timeout() -> None:
    note("ignores timeout")
    while True:
        with contextlib.suppress(Exception):
            time.sleep(60)


@app.task
def allocate(megabytes: int) -> None:
    """Allocate memory and never free it."""
    note("allocates")
    kept.append(b"x" * (megabytes << 20))


@app.task
def allocate_and_sleep(megabytes: int) -> None:
    kept.append(b"x" * (megabytes << 20))
    time.sleep(60)


kept: list[bytes] = []


@app.task
def allocate_in_subprocess(megabytes: int, launcher: str = "") -> None:
    """Leave a subprocess that holds memory. `launcher` is a prefix for its command line."""
    code = f"import time; kept = b'x' * ({megabytes} << 20); time.sleep(600)"
    subprocess.Popen([*launcher.split(), sys.executable, "-c", code])
    note("started a subprocess")


@app.task
def share_with_forks(megabytes: int, forks: int, seconds: float) -> None:
    """Allocate memory, and share it with forked processes for some time."""
    kept.append(b"x" * (megabytes << 20))
    processes = [multiprocessing.get_context("fork").Process(target=time.sleep, args=[seconds]) for _ in range(forks)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    note("shared")


@app.task
def until_cancelled() -> None:
    note("begins")
    while not current().cancelled:
        time.sleep(0.01)
    note("cancelled")


@app.task(track=True, retry=0)
def hold_lock(file: str, pause: float = 0.05) -> None:
    """Work forever under a lock, and catch all errors. If the lock is held, return. A redelivery does no work."""
    if (lock := Path(file)).exists():
        return
    lock.touch()
    try:
        note("locked", current().attempt, current().redelivered)
        while not current().redelivered:
            with contextlib.suppress(Exception):
                time.sleep(pause)
    finally:
        lock.unlink()
        note("unlocked", type(sys.exception()).__name__, current().cancelled, current().stopping)


@app.task(track=True, retry=0)
async def sleep_async() -> None:
    note("sleeps")
    try:
        await asyncio.sleep(300)
    finally:
        await asyncio.sleep(0)
        note("wakes")


@app.task(track=True)
def ignore_everything() -> None:
    note("ignores everything")
    while True:
        with contextlib.suppress(BaseException):
            time.sleep(300)


@app.task
def signals() -> None:
    """Record whether a subprocess has the default SIGTERM handler."""
    code = "import signal; print(signal.getsignal(signal.SIGTERM) is signal.SIG_DFL)"
    note("default", subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stdout.strip())


@app.task
def leave_orphans(count: int) -> None:
    """Start background processes that outlive their shell, and note the exit statuses of the shells."""
    statuses = [subprocess.run(["sh", "-c", f"sleep 600 & exit {number}"]).returncode for number in range(count)]
    note("statuses", *statuses)


@app.task
async def leave_orphans_async(count: int) -> None:
    shells = [await asyncio.create_subprocess_shell(f"sleep 600 & exit {number}") for number in range(count)]
    note("statuses", *[await shell.wait() for shell in shells])
