"""Tests for writes during get_or_compute, and for aget_or_compute."""

import asyncio
import contextlib
import gc
import threading
from concurrent.futures import ThreadPoolExecutor

import gevent
import pytest

from fastcore.cache import LRUCache, TTLCache, singleflight
from tests.support.endurance import USES_GREENLETS
from tests.support.forks import run_in_child
from tests.support.threads import in_thread
from tests.support.waiting import SECONDS


class Overriding(LRUCache):
    def __setitem__(self, key, value):
        super().__setitem__(key, value)

    def __delitem__(self, key):
        super().__delitem__(key)


def delete(cache, key):
    with contextlib.suppress(KeyError):
        del cache[key]


def set_and_evict(cache, key):
    cache[key] = "new"
    cache.popitem()


WRITES = {
    "setitem": (lambda cache, key: cache.__setitem__(key, "new"), "new"),
    "set": (lambda cache, key: cache.set(key, "new"), "new"),
    "set_many": (lambda cache, key: cache.set_many({key: "new"}), "new"),
    "setdefault": (lambda cache, key: cache.setdefault(key, "new"), "new"),
    "set and evict": (set_and_evict, None),
    "delete": (delete, None),
    "pop": (lambda cache, key: cache.pop(key, None), None),
    "clear": (lambda cache, key: cache.clear(), None),
    "other key": (lambda cache, key: (cache.set("other", 1), cache.pop("other")), "old"),
}


def during_thread(cache, key, action):
    return cache.get_or_compute(key, lambda: (in_thread(action), "old")[1])


def during_greenlet(cache, key, action):
    return cache.get_or_compute(key, lambda: (gevent.spawn(action).get(), "old")[1])


def during_task(cache, key, action):
    async def compute():
        await asyncio.sleep(0)
        in_thread(action)
        return "old"

    return asyncio.run(cache.aget_or_compute(key, compute))


@pytest.mark.parametrize("make", [LRUCache, Overriding, lambda maxsize: TTLCache(maxsize, 1000)])
@pytest.mark.parametrize("during", [during_thread, pytest.param(during_greenlet, marks=USES_GREENLETS), during_task])
@pytest.mark.parametrize("name", WRITES)
def test_write_during_computation_wins(make, during, name):
    write, expected = WRITES[name]
    cache = make(5)
    assert during(cache, (1, "a"), lambda: write(cache, (1.0, "a"))) == "old"
    assert cache.get((1, "a")) == expected


@pytest.mark.parametrize("cls", [LRUCache, Overriding])
def test_deletion_while_the_result_is_being_measured_wins(cls):
    cache = cls(5, lambda value: in_thread(lambda: cache.pop("a", 1)))
    assert cache.get_or_compute("a", lambda: "old") == "old"
    assert "a" not in cache


def test_caller_after_deletion_does_not_join_the_older_computation():
    cache = LRUCache(5)

    def recompute():
        cache.pop("a", None)
        assert cache.get_or_compute("a", lambda: "new") == "new"

    assert during_thread(cache, "a", recompute) == "old"
    assert cache["a"] == "new"


class Work:
    """An async function that counts its calls and waits until `go` is set."""

    def __init__(self, error=None):
        self.calls = 0
        self.go = asyncio.Event()
        self.error = error

    async def __call__(self):
        self.calls += 1
        await self.go.wait()
        if self.error:
            raise self.error
        return self.calls


async def start(cache, work, count):
    tasks = [asyncio.create_task(cache.aget_or_compute("a", work)) for _ in range(count)]
    await asyncio.sleep(0)
    return tasks


@pytest.mark.parametrize(("cancelled", "calls"), [([], 1), ([0], 2), ([1], 1), ([0, 1], 2)])
def test_tasks_share_one_call_and_survive_the_cancellation_of_others(cancelled, calls):
    async def main():
        cache = LRUCache(5)
        work = Work()
        tasks = await start(cache, work, 4)
        for index in cancelled:
            tasks[index].cancel()
        await asyncio.sleep(0)
        work.go.set()
        await asyncio.wait(tasks)
        assert [task.result() for task in tasks if not task.cancelled()] == [calls] * (4 - len(cancelled))
        assert cache["a"] == work.calls == calls

    asyncio.run(main())


def test_exception_reaches_all_tasks_and_is_not_cached():
    async def main():
        cache = LRUCache(5)
        work = Work(LookupError())
        tasks = await start(cache, work, 3)
        work.go.set()
        assert await asyncio.gather(*tasks, return_exceptions=True) == [work.error] * 3
        assert (work.calls, len(cache)) == (1, 0)

    asyncio.run(main())


def test_aget_or_compute_applies_per_item_ttl():
    cache = TTLCache(5, 10, lambda: 0)
    assert asyncio.run(cache.aget_or_compute("a", lambda: asyncio.sleep(0, 1), ttl=2)) == 1
    assert cache.expire(2) == [("a", 1)]


def test_task_waits_for_a_computation_in_another_event_loop():
    cache = LRUCache(5)
    waiting = threading.Event()

    async def wait():
        [task] = await start(cache, None, 1)
        waiting.set()
        return await task

    async def main(pool):
        work = Work()
        await start(cache, work, 1)
        other = pool.submit(asyncio.run, wait())
        assert waiting.wait(SECONDS)
        work.go.set()
        return await asyncio.wrap_future(other)

    with ThreadPoolExecutor(1) as pool:
        assert asyncio.run(main(pool)) == 1


def test_caller_does_not_wait_for_a_task_of_a_closed_event_loop():
    cache = LRUCache(5)
    loop = asyncio.new_event_loop()
    loop.set_exception_handler(lambda *args: None)
    tasks = loop.run_until_complete(start(cache, Work(), 2))
    loop.close()
    assert in_thread(lambda: cache.get_or_compute("a", lambda: "new")) == "new"
    del tasks
    gc.collect()
    assert cache["a"] == "new"


def test_synchronous_caller_does_not_block_the_event_loop_of_the_computation():
    async def main():
        cache = LRUCache(5)
        work = Work()
        [task] = await start(cache, work, 1)
        assert cache.get_or_compute("a", lambda: "new") == "new"
        work.go.set()
        assert (await task, cache["a"]) == (1, "new")

    asyncio.run(main())


@pytest.mark.parametrize("wrap", [lambda coroutine: coroutine, asyncio.gather], ids=["await", "gather"])
@pytest.mark.parametrize("keys", ["a", "ab"])
def test_cycle_of_async_computations_raises(wrap, keys):
    cache = LRUCache(5)

    async def compute(index):
        await asyncio.sleep(0)
        return await wrap(request((index + 1) % len(keys)))

    def request(index):
        return cache.aget_or_compute(keys[index], lambda: compute(index))

    async def main():
        return await asyncio.gather(*map(request, range(len(keys))), return_exceptions=True)

    assert [str(error)[:8] for error in asyncio.run(main())] == ["deadlock"] * len(keys)


@pytest.mark.parametrize("wrap", [lambda coroutine: coroutine, asyncio.gather], ids=["await", "gather"])
def test_background_task_of_the_function_receives_its_result(wrap):
    cache = LRUCache(5)
    tasks = []

    async def request():
        return await wrap(cache.aget_or_compute("a", compute))

    async def compute():
        tasks.append(asyncio.create_task(request()))
        for _ in range(5):
            await asyncio.sleep(0)
        return 1

    async def main():
        assert await cache.aget_or_compute("a", compute) == 1
        (task,) = tasks
        assert await task in (1, [1])

    asyncio.run(main())


def test_background_task_may_wait_for_a_computation_that_waits_for_its_creator():
    cache = LRUCache(5)
    tasks = []

    async def compute_a():
        tasks.append(asyncio.create_task(cache.aget_or_compute("b", compute_b)))
        for _ in range(5):
            await asyncio.sleep(0)
        return 1

    async def compute_b():
        return await cache.aget_or_compute("a", compute_a) + 1

    async def main():
        assert (await cache.aget_or_compute("a", compute_a), await tasks[0]) == (1, 2)

    asyncio.run(main())


def test_cycle_through_a_task_group_raises_after_the_time_limit(monkeypatch):
    monkeypatch.setattr(singleflight, "_POSSIBLE_DEADLOCK_SECONDS", 0.01)
    cache = LRUCache(5)

    async def compute():
        async with asyncio.TaskGroup() as group:
            group.create_task(cache.aget_or_compute("a", compute))

    with pytest.raises(ExceptionGroup) as raised:
        asyncio.run(asyncio.wait_for(cache.aget_or_compute("a", compute), SECONDS))
    assert raised.group_contains(RuntimeError, match="deadlock")


def test_get_or_compute_rejects_an_async_function():
    cache = LRUCache(5)
    with pytest.raises(TypeError, match="aget_or_compute"):
        cache.get_or_compute("a", Work())
    assert "a" not in cache


@USES_GREENLETS
def test_greenlet_in_forked_child_takes_over_from_a_thread_of_the_parent():
    cache = LRUCache(5)
    begun = threading.Event()
    go = threading.Event()

    def child():
        gevent.reinit()
        assert waiter.get(timeout=SECONDS) == "child"

    with ThreadPoolExecutor(1) as pool:
        pool.submit(cache.get_or_compute, "a", lambda: (begun.set(), go.wait(SECONDS), "parent")[2])
        assert begun.wait(SECONDS)
        waiter = gevent.spawn(cache.get_or_compute, "a", lambda: "child")
        gevent.sleep(0)
        code = run_in_child(child)
        go.set()
        assert (code, waiter.get(timeout=SECONDS)) == (0, "parent")
