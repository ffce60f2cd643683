"""Tasks that stream. They wait at gates, which are files in the working directory that the test creates."""

import asyncio
import multiprocessing
import os
import signal
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

from fastcore_client import App, Fixed, current
from tests.support.waiting import SECONDS, eventually

app = App()


def pass_gate(name: str) -> None:
    Path(f"{current().id}.at-{name}").write_text(str(os.getpid()))
    eventually(Path(f"{current().id}.{name}").exists, name, 6 * SECONDS)


def is_first(what: str) -> bool:
    marker = Path(f"{current().id}.did-{what}")
    has_done = marker.exists()
    marker.touch()
    return not has_done


@app.task(track=True)
def answer(count: int, gates: list[int], seconds_per_token: float = 0) -> int:
    """Write `count` tokens, and wait before each one whose number is in `gates`."""
    for number in range(count):
        if number in gates:
            pass_gate(str(number))
        current().stream.write(f"{number} ")
        if seconds_per_token:
            time.sleep(seconds_per_token)  # This stands for the model's work.
    return count


@app.task
async def answer_async(count: int) -> None:
    for number in range(count):
        current().stream.write(f"{number} ")
        await asyncio.sleep(0)


@app.task
def report() -> None:
    current().progress(10, "reading")
    current().stream.write({"rows": 3}, event="table")
    current().progress(100)


@app.task
def stay_silent() -> None:
    pass_gate("end")


@app.task(retry=2, backoff=Fixed(delay=0))
def fail_once(writes_again: bool) -> None:
    if is_first("fail"):
        current().stream.write("draft")
        pass_gate("fail")
        raise OSError("the model is overloaded")
    if writes_again:
        current().stream.write("final")


@app.task(retry=0)
def fail() -> None:
    current().stream.write("draft")
    raise OSError("the model is overloaded")


@app.task
def die() -> None:
    current().stream.write("draft")
    pass_gate("die")
    os.kill(os.getpid(), signal.SIGKILL)


@app.task
def write_chapters() -> None:
    """Die once in the last step. Each call of a step writes other text, as a model would."""
    stream = current().stream

    def chapter(name: str) -> str:
        version = "first" if is_first(name) else "second"
        # The text comes from a thread without the job's context, as from a library's callback.
        thread = threading.Thread(target=stream.write, args=[f"[{name} {version}]"])
        thread.start()
        thread.join()
        if name == "two" and version == "first":
            pass_gate("die")
            os.kill(os.getpid(), signal.SIGKILL)
        return name

    stream.write("<title>")
    assert current().step("one", chapter, "one") == "one"
    stream.write("<break>")
    current().step("two", chapter, "two")


@app.task(retry=2, backoff=Fixed(delay=0))
def write_in_parallel_steps() -> None:
    """Fail once, after three steps have run at the same time in threads without the job's context."""
    context = current()
    all_running = threading.Barrier(3, timeout=SECONDS)

    def write(name: str) -> None:
        all_running.wait()
        context.stream.write(name)
        all_running.wait()

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda name: context.step(name, write, name), "abc"))
    if is_first("fail"):
        raise OSError("the model is overloaded")


@app.task(retry=2, backoff=Fixed(delay=0))
def fill_checkpoints() -> None:
    """Fail once, after steps whose results fit into the broker's limit only without their events."""

    def produce() -> str:
        current().stream.write("x" * 90_000)
        return "y" * 380_000

    for number in range(10):
        assert len(current().step(str(number), produce)) == 380_000
    if is_first("fail"):
        raise OSError("the model is overloaded")


def try_to_write() -> str:
    try:
        current().stream.write("lost")
    except RuntimeError as error:
        return str(error)
    return "no error"


@app.task
def write_from_elsewhere(has_written: bool) -> None:
    """Write the errors of a fork, a thread and a spawned process that try to write."""
    if has_written:
        current().stream.write("")
    reading, writing = os.pipe()
    if not (pid := os.fork()):
        os.write(writing, try_to_write().encode())
        os._exit(0)
    os.waitpid(pid, 0)
    current().stream.write(os.read(reading, 1000).decode())
    with ThreadPoolExecutor(1) as pool:
        current().stream.write(pool.submit(try_to_write).result())
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as processes:
        current().stream.write(processes.submit(try_to_write).result())


@app.task
def write_until_cancelled() -> None:
    current().stream.write("draft")
    eventually(lambda: current().cancelled, "the cancellation")
