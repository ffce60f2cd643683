"""BackgroundThread runs jobs without blocking the gevent hub."""

import gevent
import gevent.event
from gevent.monkey import get_original

from fastcore_services.gateway.auth.background_thread import BackgroundThread

SECONDS = 20


def test_results_are_delivered_on_the_gevent_hub_in_submission_order() -> None:
    results: list[tuple[int, int]] = []
    finished = gevent.event.Event()
    threads: set[int] = set()

    def work(job: int) -> int:
        threads.add(get_original("_thread", "get_ident")())
        return job * job

    def on_result(job: int, result: int) -> None:
        threads.discard(get_original("_thread", "get_ident")())
        results.append((job, result))
        if len(results) == 1000:
            finished.set()

    thread = BackgroundThread(work, on_result)
    for number in range(1000):
        thread.submit(number)
    assert finished.wait(SECONDS)
    assert results == [(number, number * number) for number in range(1000)]
    assert len(threads) == 1  # The jobs ran on one thread, which is not the hub's.
    thread.stop()


def test_background_thread_does_not_block_gevent_and_delivers_no_results_once_stopped() -> None:
    started = gevent.event.Event()
    wakeup = gevent.get_hub().loop.async_()
    wakeup.start(started.set)
    release = get_original("threading", "Event")()
    results: list[str] = []

    def work(job: str) -> str:
        wakeup.send()
        assert release.wait(SECONDS)
        return job

    thread = BackgroundThread(work, lambda job, _: results.append(job))
    thread.submit("first")
    assert started.wait(SECONDS)  # The hub runs while the thread is blocked.
    thread.submit("second")
    thread.stop()
    started.clear()
    release.set()
    assert started.wait(SECONDS)  # The second job has started, so the hub has handled the first job's completion.
    assert results == []
    wakeup.stop()
