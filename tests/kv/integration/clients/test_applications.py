"""Applications work with default settings and a plain URL, on a standalone node and through a follower of three."""

import asyncio
import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.gateway.support.fleet import Fleet, check_sharing
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.support import node as npm
from tests.support.http1 import get
from tests.support.logged_process import LoggedProcess
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full


@pytest.fixture(scope="module", params=["standalone", "follower"])
def kv(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    directory = tmp_path_factory.mktemp("kv")
    if request.param == "standalone":
        process = KvProcess(directory)
        yield process
        process.stop()
        return
    cluster = KvCluster(directory, replicated=True, small_log=False)
    try:
        cluster.wait_until_balanced()
        yield cluster.followers()[0]
    finally:
        cluster.kill()


@pytest.fixture
def url(kv: KvProcess) -> str:
    return f"redis://127.0.0.1:{kv.port}"


@contextlib.contextmanager
def running(*arguments: str, **environment: str) -> Iterator[LoggedProcess]:
    """Run a Python module during the block, and then kill it with its children."""
    process = LoggedProcess()
    process.spawn([sys.executable, "-m", *arguments], env={**os.environ, **environment})
    try:
        yield process
    finally:
        process.kill()
        print(process.log_text())


def run(command: list[str], environment: dict[str, str] | None = None) -> None:
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=2 * SECONDS)
    assert result.returncode == 0, result.stdout + result.stderr


def test_celery_runs_tasks_groups_chords_delayed_tasks_and_broadcasts(url: str, kv: KvProcess) -> None:
    from celery import chord, group

    from tests.kv.support.celery_app import add, create_app, total

    options = ["-A", "tests.kv.support.celery_app", "worker", "--pool", "threads", "-c", "2"]
    with running("celery", *options, KV_URL=url) as worker, create_app(url) as app:
        assert add.delay(1, 2).get(timeout=SECONDS) == 3
        assert group(add.s(i, i) for i in range(10))().get(timeout=SECONDS) == [2 * i for i in range(10)]
        assert chord([add.s(i, i) for i in range(10)], total.s())().get(timeout=SECONDS) == 90
        assert add.apply_async((1, 1), countdown=0.2).get(timeout=SECONDS) == 2
        workers = app.control.ping(timeout=SECONDS, limit=1)
        assert [reply for worker in workers for reply in worker.values()] == [{"ok": "pong"}]

        with create_app(f"sentinel://127.0.0.1:{kv.port}") as discovering:
            options = {"master_name": "mymaster"}
            discovering.conf.update(broker_transport_options=options, result_backend_transport_options=options)
            assert add.delay(3, 4).get(timeout=SECONDS) == 7
    assert "Traceback" not in worker.log_text()


def test_rq_runs_plain_dependent_retried_and_scheduled_jobs(url: str) -> None:
    import rq

    from tests.kv.support.rq_jobs import add, fail_once

    with running("rq.cli", "worker", "--with-scheduler", "--url", url), redis.from_url(url) as client:
        queue = rq.Queue(connection=client)
        first = queue.enqueue(add, 1, 2)
        jobs = [
            first,
            queue.enqueue(add, 3, 4, depends_on=first),
            queue.enqueue(fail_once, retry=rq.Retry(max=2)),
            queue.enqueue_in(timedelta(seconds=1), add, 5, 6),
        ]
        eventually(lambda: all(job.get_status() == "finished" for job in jobs), "done")
        assert [job.latest_result().return_value for job in jobs] == [3, 7, 1, 11]


def test_dramatiq_runs_plain_delayed_and_retried_messages_and_stores_results(url: str) -> None:
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker
    from dramatiq.results import Results
    from dramatiq.results.backends import RedisBackend

    broker = RedisBroker(url=url)
    backend = RedisBackend(url=url)
    attempts = []
    broker.add_middleware(Results(backend=backend))

    @dramatiq.actor(broker=broker, store_results=True, min_backoff=10)
    def double(number: int) -> int:
        attempts.append(number)
        if number == 3 and attempts.count(3) == 1:
            raise ValueError("the first attempt fails")
        return 2 * number

    worker = dramatiq.Worker(broker, worker_timeout=100)
    worker.start()
    try:
        messages = [double.send(1), double.send_with_options(args=(2,), delay=100), double.send(3)]
        assert [backend.get_result(each, block=True, timeout=int(SECONDS * 1000)) for each in messages] == [2, 4, 6]
        broker.join(double.queue_name, timeout=int(SECONDS * 1000))
        assert sorted(attempts) == [1, 2, 3, 3]
    finally:
        worker.stop()
        for client in broker.client, backend.client:
            client.connection_pool.disconnect()


def test_bullmq_runs_plain_delayed_retried_scheduled_and_dependent_jobs(url: str) -> None:
    run(npm.command("bullmq_features.js", url), npm.environment())


def test_django_caches_and_sessions_use_their_own_databases(kv: KvProcess) -> None:
    run([sys.executable, "-m", "tests.kv.support.django_program", str(kv.port)])


def test_channels_redis_delivers_to_channels_and_groups_and_flushes(url: str) -> None:
    from channels_redis.core import RedisChannelLayer
    from channels_redis.pubsub import RedisPubSubChannelLayer

    async def exchange(layer: Any) -> None:
        channels = [await layer.new_channel() for _ in range(2)]
        for channel in channels:
            await layer.group_add("room", channel)
        # Pub/Sub keeps no messages, and the layer does not wait until its subscriptions are confirmed.
        while isinstance(layer, RedisPubSubChannelLayer) and not client.pubsub_channels("*room"):
            await asyncio.sleep(0.01)
        await layer.group_send("room", {"type": "to all"})
        assert [await layer.receive(channel) for channel in channels] == [{"type": "to all"}] * 2
        await layer.send(channels[0], {"type": "to one"})
        assert await layer.receive(channels[0]) == {"type": "to one"}
        await layer.flush()

    with redis.from_url(url) as client:
        for kind in RedisChannelLayer, RedisPubSubChannelLayer:
            asyncio.run(asyncio.wait_for(exchange(kind(hosts=[url])), SECONDS))
            assert client.keys("asgi*") == []


def test_limits_counts_with_every_strategy_and_resets(url: str) -> None:
    import limits

    storage = limits.storage.storage_from_string(url)
    rate = limits.parse("3 per 100 years")
    try:
        for name, strategy in limits.strategies.STRATEGIES.items():
            limiter = strategy(storage)
            assert [limiter.hit(rate, name) for _ in range(4)] == [True, True, True, False]
            assert limiter.get_window_stats(rate, name).remaining == 0
            assert storage.reset() >= 1
            assert limiter.hit(rate, name)
    finally:
        storage.storage.close()


def test_redis_py_lock_excludes_other_clients_until_it_is_released(url: str) -> None:
    with redis.from_url(url) as one, redis.from_url(url) as other:
        with (lock := one.lock("lock", timeout=600)):
            assert not other.lock("lock").acquire(blocking=False)
            assert lock.extend(600) and other.ttl("lock") > 600
            assert lock.reacquire() and lock.owned()
        with other.lock("lock", blocking=False), pytest.raises(redis.exceptions.LockError):
            lock.release()


def test_gateways_share_responses_purges_revocations_and_rate_limits(url: str, tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        a = fleet.start({"url": url})
        b = fleet.start({"url": url, "sentinel": "mymaster"})
        check_sharing(a, b)
        assert [each.request(get("/limited")).status for each in (a, b, a, b)] == [200, 200, 429, 429]


def test_realtime_servers_share_publications_history_and_presence(url: str, tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        servers = []
        for _ in range(2):
            servers.append(RealtimeProcess(tmp_path, f"{OPEN}redis: '{url}'\n", workers=1))
            stack.callback(servers[-1].stop)
        one, other = servers
        client = stack.enter_context(other.connect())
        client.subscribe("news")
        first = one.api("publish", channel="news", data=0)
        for number in range(1, 20):
            one.api("publish", channel="news", data=number)
        publications = client.publications("news")
        assert [next(publications)["data"] for _ in range(20)] == list(range(20))
        assert len(one.api("presence", channel="news")["presence"]) == 1
        recovered = stack.enter_context(one.connect()).subscribe("news", recoverable=True, recover=True, **first)
        assert [each["data"] for each in recovered["publications"]] == list(range(1, 20))
