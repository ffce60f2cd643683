"""Tests for duplicate call suppression with threads, greenlets (without monkey-patching) and both together."""

import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import gevent
import pytest
from gevent.event import Event
from gevent.pool import Pool

from fastcore.cache import LRUCache, TTLCache
from fastcore.cache.singleflight import SingleFlight
from tests.support.endurance import SOAK_SECONDS, USES_GREENLETS

N = 16


def wait_for_waiters(flights, count):
    """Block until `count` callers are waiting for a result."""
    until = time.monotonic() + 10
    while flights.waiting() < count:
        assert time.monotonic() < until
        time.sleep(0.001)


class BlockingCall:
    """A callable that counts its calls and blocks until `go` is set."""

    def __init__(self, event=threading.Event, error=None):
        self.calls = 0
        self.begun = event()
        self.go = event()
        self.error = error

    def __call__(self):
        self.calls += 1
        self.begun.set()
        assert self.go.wait(10)
        if self.error is not None:
            raise self.error
        return f"value {self.calls}"


def test_sequential_calls_each_run_the_function():
    flights = SingleFlight()
    assert [flights.run("a", lambda n=n: n) for n in range(3)] == [0, 1, 2]
    with pytest.raises(ZeroDivisionError):
        flights.run("a", lambda: 1 / 0)
    assert len(flights) == 0
    with pytest.raises(TypeError, match="unhashable"):
        flights.run([], int)


def test_concurrent_threads_share_one_call():
    flights = SingleFlight()
    work = BlockingCall()
    with ThreadPoolExecutor(N) as pool:
        results = [pool.submit(flights.run, "a", work) for _ in range(N)]
        wait_for_waiters(flights, N - 1)
        assert flights.run("b", int) == 0, "another key does not wait"
        work.go.set()
        assert {result.result() for result in results} == {"value 1"}
    assert (work.calls, len(flights), flights.waiting()) == (1, 0, 0)


@USES_GREENLETS
def test_greenlets_requesting_the_same_key_share_one_call_without_blocking_the_event_loop():
    flights = SingleFlight()
    work = BlockingCall(Event)
    greenlets = [gevent.spawn(flights.run, "a", work) for _ in range(N)]
    work.begun.wait(10)
    gevent.sleep(0)
    assert flights.waiting() == N - 1
    ticks = []
    gevent.spawn(lambda: ticks.append(1)).join(timeout=10)
    assert ticks, "other greenlets should keep running"
    work.go.set()
    gevent.joinall(greenlets, timeout=10, raise_error=True)
    assert {greenlet.value for greenlet in greenlets} == {"value 1"}
    assert work.calls == 1


@USES_GREENLETS
def test_greenlets_receive_result_computed_in_another_thread():
    flights = SingleFlight()
    work = BlockingCall()
    with ThreadPoolExecutor(N) as pool:
        first = pool.submit(flights.run, "a", work)
        assert work.begun.wait(10)
        others = [pool.submit(flights.run, "a", work) for _ in range(3)]
        greenlets = [gevent.spawn(flights.run, "a", work) for _ in range(N)]
        gevent.sleep(0)
        wait_for_waiters(flights, N + 3)
        work.go.set()
        gevent.joinall(greenlets, timeout=10, raise_error=True)
        assert {g.value for g in greenlets} | {first.result()} | {o.result() for o in others} == {"value 1"}
    assert work.calls == 1


@USES_GREENLETS
def test_threads_receive_result_computed_in_greenlet():
    flights = SingleFlight()
    work = BlockingCall(Event)
    greenlet = gevent.spawn(flights.run, "a", work)
    work.begun.wait(10)
    with ThreadPoolExecutor(3) as pool:
        others = [pool.submit(flights.run, "a", work) for _ in range(3)]
        wait_for_waiters(flights, 3)
        work.go.set()
        assert greenlet.get(timeout=10) == "value 1"
        assert [other.result() for other in others] == ["value 1"] * 3


def test_exception_propagates_to_all_waiters():
    flights = SingleFlight()
    work = BlockingCall(error=LookupError("mine"))
    with ThreadPoolExecutor(N) as pool:
        results = [pool.submit(flights.run, "a", work) for _ in range(N)]
        wait_for_waiters(flights, N - 1)
        work.go.set()
        assert {str(result.exception()) for result in results} == {"mine"}
    assert work.calls == 1
    assert flights.run("a", lambda: "again") == "again", "the exception should not be cached"


@USES_GREENLETS
def test_waiter_takes_over_when_computing_greenlet_is_killed():
    flights = SingleFlight()
    work = BlockingCall(Event)
    first = gevent.spawn(flights.run, "a", work)
    work.begun.wait(10)
    others = [gevent.spawn(flights.run, "a", work) for _ in range(3)]
    gevent.sleep(0)
    first.kill()
    gevent.sleep(0)
    work.go.set()
    gevent.joinall(others, timeout=10, raise_error=True)
    assert {other.value for other in others} == {"value 2"}
    assert isinstance(first.value, gevent.GreenletExit)


@USES_GREENLETS
def test_waiter_timeout_does_not_affect_computation():
    flights = SingleFlight()
    work = BlockingCall(Event)
    first = gevent.spawn(flights.run, "a", work)
    work.begun.wait(10)

    def run_with_timeout():
        with gevent.Timeout(0.01, "too long"):
            return flights.run("a", work)

    with pytest.raises(gevent.Timeout, match="too long"):
        gevent.spawn(run_with_timeout).get(timeout=10)
    assert flights.waiting() == 0
    work.go.set()
    assert first.get(timeout=10) == "value 1"


def test_sigint_interrupts_waiting_main_thread():
    script = """
import signal, threading
from fastcore.cache.singleflight import SingleFlight
flights, begun, go = SingleFlight(), threading.Event(), threading.Event()
thread = threading.Thread(target=flights.run, args=("a", lambda: (begun.set(), go.wait(10))))
thread.start()
begun.wait()
try:
    print("ready", flush=True)
    flights.run("a", int)
except KeyboardInterrupt:
    print("interrupted", flights.waiting())
go.set()
thread.join()
"""
    with subprocess.Popen(
        [sys.executable, "-c", script],
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout.readline() == "ready\n"
        time.sleep(0.05)  # Give the child time to block. An earlier signal is also valid.
        process.send_signal(signal.SIGINT)
        assert process.stdout.read() == "interrupted 0\n"


def test_recursive_call_for_same_key_raises():
    flights = SingleFlight()
    with pytest.raises(RuntimeError, match="deadlock: the computation of this key"):
        flights.run("a", lambda: flights.run("a", int))
    with pytest.raises(RuntimeError, match="deadlock: the computation of this key"):
        flights.run("a", lambda: flights.run("b", lambda: flights.run("a", int)))
    assert flights.run("a", lambda: flights.run("b", int)) == 0


@pytest.fixture
def pool():
    with ThreadPoolExecutor(2) as threads:
        yield threads


@pytest.mark.parametrize("kind", ["threads", pytest.param("greenlets", marks=USES_GREENLETS)])
def test_deadlock_between_two_computations_raises(kind, pool):
    event, spawn = (threading.Event, pool.submit) if kind == "threads" else (Event, gevent.spawn)
    one = SingleFlight()
    two = SingleFlight()
    first = event()
    second = event()

    def outer(own, other, started, other_started):
        def inner():
            started.set()
            assert other_started.wait(10)
            return other.run("key", int)

        return own.run("key", inner)

    tasks = [spawn(outer, one, two, first, second), spawn(outer, two, one, second, first)]
    for task in tasks:
        with pytest.raises(RuntimeError, match="deadlock: the computation of this key"):
            task.result(10) if kind == "threads" else task.get(timeout=10)


def test_forked_child_does_not_wait_for_parents_computation():
    flights = SingleFlight()
    work = BlockingCall()
    thread = threading.Thread(target=flights.run, args=("a", work))
    thread.start()
    assert work.begun.wait(10)
    pid = os.fork()
    if pid == 0:
        os._exit(0 if flights.run("a", lambda: 7) == 7 else 1)
    assert os.waitpid(pid, 0)[1] == 0
    work.go.set()
    thread.join()


def test_exception_in_key_eq_does_not_block_later_calls():
    class Key:
        broken = False

        def __hash__(self):
            return 1

        def __eq__(self, other):
            if self.broken:
                raise LookupError
            return True

    flights = SingleFlight()

    def breaks():
        Key.broken = True
        return 1

    with pytest.raises(LookupError):
        flights.run(Key(), lambda: flights.run(Key() if breaks() else None, int))
    Key.broken = False
    assert flights.run(Key(), lambda: 5) == 5


# get_or_compute

both_cache_types = pytest.mark.parametrize(
    "make", [LRUCache, lambda maxsize, *more: TTLCache(maxsize, 1000, time.monotonic, *more)], ids=["lru", "ttl"]
)


@both_cache_types
def test_get_or_compute_calls_function_once_for_concurrent_threads(make):
    cache = make(4)
    work = BlockingCall()
    with ThreadPoolExecutor(N) as pool:
        results = [pool.submit(cache.get_or_compute, "a", work) for _ in range(N)]
        assert work.begun.wait(10)
        work.go.set()
        assert {result.result() for result in results} == {"value 1"}
    assert (work.calls, cache["a"]) == (1, "value 1")
    assert cache.get_or_compute("a", work) == "value 1"


@USES_GREENLETS
@both_cache_types
def test_get_or_compute_calls_function_once_for_concurrent_greenlets(make):
    cache = make(4)
    work = BlockingCall(Event)
    pool = Pool(N)
    results = [pool.spawn(cache.get_or_compute, "a", work) for _ in range(N)]
    work.begun.wait(10)
    gevent.sleep(0)
    work.go.set()
    assert {result.get(timeout=10) for result in results} == {"value 1"}
    assert work.calls == 1


@both_cache_types
def test_oversized_computed_value_is_returned_but_not_cached(make):
    cache = make(3, len)
    assert cache.get_or_compute("a", lambda: "long") == "long"
    assert len(cache) == 0
    assert cache.get_or_compute("a", lambda: "abc") == "abc"
    assert dict(cache) == {"a": "abc"}


@both_cache_types
def test_get_or_compute_does_not_cache_exceptions(make):
    cache = make(3)
    with pytest.raises(ZeroDivisionError):
        cache.get_or_compute("a", lambda: 1 / 0)
    assert "a" not in cache
    assert cache.get_or_compute("a", lambda: None) is None
    assert cache.get_or_compute("a", lambda: 1) is None, "None should be cached like any other value"
    with pytest.raises(TypeError):
        cache.get_or_compute("b", None)


def test_get_or_compute_applies_per_item_ttl():
    cache = TTLCache(3, 10, lambda: now)
    now = 0
    assert cache.get_or_compute("a", lambda: 1, ttl=2) == 1
    assert cache.get_or_compute("b", lambda: 2) == 2
    assert cache.get_or_compute("c", lambda: 3, ttl=0) == 3
    now = 2
    assert list(cache) == ["b"]
    assert cache.get_or_compute("a", lambda: 4) == 4


def test_waiters_receive_value_even_if_storing_it_fails():
    def size(value):
        raise LookupError("size")

    cache = LRUCache(3, size)
    work = BlockingCall()
    with ThreadPoolExecutor(4) as pool:
        results = [pool.submit(cache.get_or_compute, "a", work) for _ in range(4)]
        assert work.begun.wait(10)
        time.sleep(0.05)  # Let the other threads start waiting. A late thread computes the value itself.
        work.go.set()
        errors = [result.exception() for result in results]
    assert sum(isinstance(error, LookupError) for error in errors) == work.calls


def test_get_or_compute_calls_overridden_setitem():
    class Doubling(LRUCache):
        def __setitem__(self, key, value):
            super().__setitem__(key, 2 * value)

    cache = Doubling(3)
    assert cache.get_or_compute("a", lambda: 1) == 1
    assert cache["a"] == 2


def test_concurrent_reads_writes_and_deletes_from_threads_do_not_corrupt_the_cache():
    """The keys are compared in Python, so a thread switch can interrupt any lookup."""

    class Key:
        def __init__(self, number):
            self.number = number

        def __hash__(self):
            return self.number % 5

        def __eq__(self, other):
            return self.number == other.number

    cache = TTLCache(20, 0.01, getsizeof=lambda value: value % 3, on_evict=lambda *args: cache.get(args[0]))
    stop = time.monotonic() + SOAK_SECONDS
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)

    def hammer(seed):
        number = seed
        while time.monotonic() < stop:
            number = (number * 1103515245 + 12345) & 0x7FFFFFFF
            key = Key(number >> 8 & 63)
            kind = number >> 16 & 7
            if kind < 2:
                cache[key] = number
            elif kind == 2:
                cache.pop(key, None)
            elif kind == 3:
                cache.setdefault(key, number)
            elif kind == 4:
                cache.get_or_compute(key, lambda n=number: n)
            elif kind == 5:
                cache.set(key, number, ttl=number % 20 / 1000)
            elif kind == 6:
                list(cache)
            else:
                cache.get(key)
        return True

    try:
        with ThreadPoolExecutor(4) as pool:
            assert all(pool.map(hammer, range(4)))
    finally:
        sys.setswitchinterval(interval)
    with cache.timer:
        items = dict(cache.items())
        assert len(items) == len(list(cache)) == len(cache)
        assert cache.currsize == sum(value % 3 for value in items.values()) <= 20
