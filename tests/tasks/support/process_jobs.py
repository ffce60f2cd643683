"""Tasks that start processes and use signals, for worker tests. They note their events in the file named by $RAN."""

import asyncio
import contextlib
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from fastcore_client import App, current
from fastcore_client._worker import process_tree
from tests.tasks.support.worker_jobs import note

app = App()
executor: ProcessPoolExecutor

# Prints the ids of a grandchild, of an orphan and of a daemon, and then its own.
FAMILY = "sleep 600 & echo $!; (sleep 600 & echo $!); (setsid sleep 600 & echo $!); echo $$; exec >&-; wait"


def start_family(jid: str) -> None:
    shell = subprocess.Popen(["sh", "-c", FAMILY], stdout=subprocess.PIPE)
    assert shell.stdout is not None
    pids = [int(shell.stdout.readline()) for _ in range(4)]
    pids.append(subprocess.Popen(["sleep", "600"], start_new_session=True).pid)
    forked = multiprocessing.get_context("fork").Process(target=time.sleep, args=(600,))
    forked.start()
    note("family", jid, *pids, forked.pid, fork_daemon())


def fork_daemon() -> int:
    """Start a daemon without exec, so that /proc shows it with the environment of the worker's process."""
    read, write = os.pipe()
    if not (parent := os.fork()):
        os.setsid()
        if daemon := os.fork():
            os.write(write, b"%d" % daemon)
        else:
            time.sleep(600)
        os._exit(0)
    os.waitpid(parent, 0)
    return int(os.read(read, 20))


@app.task(retry=0)
def keep_family(ignores_limit: bool = False) -> None:
    start_family(current().id)
    while not current().cancelled:
        try:
            time.sleep(0.02)
        except Exception:
            if not ignores_limit:
                raise


@app.task(track=True, retry=0)
def delay_process_lookups() -> None:
    """Make this worker as slow to find a job's processes as it can be on a busy machine."""
    find = process_tree.find

    def find_late(pid: int) -> process_tree.Process | None:
        time.sleep(0.5)
        return find(pid)

    process_tree.find = find_late


@app.task(retry=0)
async def keep_family_async() -> None:
    shell = await asyncio.create_subprocess_shell(FAMILY, stdout=subprocess.PIPE)
    assert shell.stdout is not None
    note("family", current().id, *[int(await shell.stdout.readline()) for _ in range(4)])
    await asyncio.sleep(600)


@app.task(track=True, retry=0)
def use_multiprocessing(method: str) -> list[int | None]:
    context = multiprocessing.get_context(method)
    process = context.Process(target=time.sleep, args=(600,))  # type: ignore[attr-defined]
    process.start()
    process.terminate()
    process.join()
    with context.Pool(1) as pool:
        first = pool.apply(abs, (-1,))
        pool.apply_async(time.sleep, (600,))  # Leaving the block terminates the pool.
    with ProcessPoolExecutor(1, context) as executor:
        return [process.exitcode, first, executor.submit(abs, -2).result()]


@app.task(track=True, retry=0)
def exit_in_fork() -> int:
    """Fork, and leave the task with SystemExit. The status counts the worker's own files that the fork has open."""
    if not (pid := os.fork()):
        time.sleep(0.01)  # Under gevent, this lets other greenlets run.
        links = [os.path.realpath(fd) for fd in Path("/proc/self/fd").iterdir()]
        sys.exit(10 + sum("socket:" in link and is_control(link) for link in links))
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def is_control(link: str) -> bool:
    """Return whether a socket is of the type SOCK_SEQPACKET, which only the connection to the supervisor has."""
    rows = (line.split() for line in Path("/proc/net/unix").read_text().splitlines())
    return any(row[4] == "0005" and link.endswith(f"[{row[6]}]") for row in rows)


@app.task(track=True, retry=0)
def subprocess_signals() -> list[str]:
    """Return the masks of the signals that a subprocess has blocked and ignored."""
    status = subprocess.run(["cat", "/proc/self/status"], capture_output=True, text=True).stdout
    return [line.split()[1] for line in status.splitlines() if line.startswith(("SigBlk", "SigIgn"))]


@app.task(track=True, retry=0)
def use_signals() -> list[str]:
    def interrupt(*_: object) -> None:
        raise TimeoutError

    seen = []
    signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, 0.01)
    try:
        time.sleep(600)
    except TimeoutError:
        seen.append("SIGALRM")
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
    os.kill(os.getpid(), signal.SIGUSR2)
    return [*seen, signal.Signals(signal.sigwait([signal.SIGUSR2])).name]


@app.on_worker_start
def create_executor() -> None:
    global executor
    executor = ProcessPoolExecutor(
        1, multiprocessing.get_context("fork")
    )  # The first job to use it starts its process.


@app.task(track=True, retry=0)
def use_shared_executor(until_cancelled: bool = False) -> int:
    pid = executor.submit(os.getpid).result()
    note("executor", current().id, pid)
    while until_cancelled and not current().cancelled:
        time.sleep(0.02)
    return pid


@app.task(track=True, retry=0)
async def exit_in_subtask() -> None:
    async def leave() -> None:
        sys.exit(3)

    await asyncio.create_task(leave())


@app.task(track=True, retry=0)
def raise_in_fork() -> int:
    if not (pid := os.fork()):
        raise ValueError("raised in a fork")
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@app.task(track=True, retry=0)
async def leave_fork_async(status: int | None) -> int:
    """Fork, and leave the task with SystemExit, or by returning if `status` is None."""
    if pid := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    if status is not None:
        sys.exit(status)
    return -1


@app.task(track=True, retry=0)
async def stop_loop() -> None:
    asyncio.get_running_loop().stop()


@app.task(track=True, retry=0)
async def cancel_other_tasks() -> None:
    """Clean up as a program does that has the event loop to itself."""
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()


@app.task(track=True, retry=0)
async def sleep_async() -> None:
    note("sleeps")
    await asyncio.sleep(600)


@app.task(track=True, retry=0)
def wait_for_file(path: str) -> int:
    note("waits")
    while not Path(path).exists():
        time.sleep(0.01)
    return os.getpid()


@app.task(track=True, retry=0, timeout=0.1)
async def sleep_after_cancelling_itself() -> None:
    """Implement a timeout as libraries do that predate `Task.uncancel`."""
    task = asyncio.current_task()
    assert task is not None
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.sleep(600)
    await asyncio.sleep(600)


@app.task(track=True, retry=0)
async def exit_in_fork_of_subtask() -> int:
    """Fork in an asyncio task whose exception is never passed on to this one."""
    pids = []

    async def fork() -> None:
        pids.append(os.fork())
        if not pids[0]:
            sys.exit(4)

    await asyncio.wait([asyncio.create_task(fork())])
    return os.waitstatus_to_exitcode(os.waitpid(pids[0], 0)[1]) if pids[0] else -1


@app.task(track=True, retry=0)
def outlive_fork() -> int:
    """Fork a process that has exited before the fork returns here, as it may on a busy machine."""
    os.register_at_fork(after_in_parent=lambda: os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT))
    if not (pid := os.fork()):
        os._exit(4)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@app.task(track=True, retry=0)
def print_in_fork(path: str) -> int:
    if not (pid := os.fork()):
        sys.stdout = Path(path).open("w")  # noqa: SIM115
        sys.stderr = sys.stdout
        print("output")
        sys.exit("message")
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@app.on_worker_stop
def exit_in_fork_of_hook() -> None:
    if not (pid := os.fork()):
        sys.exit(5)
    note("fork of hook", os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
