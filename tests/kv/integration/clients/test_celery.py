"""Celery and the Redis Cluster client of redis-py work with a standalone node."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.support.kv.process import KvProcess
from tests.support.waiting import SECONDS


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"))
    yield process
    process.stop()


@pytest.mark.full
def test_celery_works_with_kv_as_broker_and_result_backend(
    kv: KvProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Covers a task, a group, a chord, a delayed task and a broadcast to all workers."""
    monkeypatch.setenv("KV_URL", f"redis://127.0.0.1:{kv.port}/0")
    from celery import chord, group

    from tests.support.kv.celery_app import add, app, total

    command = [
        sys.executable,
        "-m",
        "celery",
        "-A",
        "tests.support.kv.celery_app",
        "worker",
        "--pool",
        "threads",
        "-c",
        "2",
    ]
    with (tmp_path / "worker.log").open("w") as log:
        worker = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT)
    try:
        assert add.delay(1, 2).get(timeout=SECONDS) == 3
        assert group(add.s(i, i) for i in range(10))().get(timeout=SECONDS) == [2 * i for i in range(10)]
        assert chord([add.s(i, i) for i in range(10)], total.s())().get(timeout=SECONDS) == 90
        assert add.apply_async((1, 1), countdown=0.2).get(timeout=SECONDS) == 2
        workers = app.control.ping(timeout=SECONDS, limit=1)
        assert [reply for worker in workers for reply in worker.values()] == [{"ok": "pong"}]
    finally:
        worker.terminate()
        worker.wait(SECONDS)
        app.close()
    assert "Traceback" not in (tmp_path / "worker.log").read_text()


def test_cluster_client_sees_a_standalone_node_as_owner_of_all_slots(kv: KvProcess) -> None:
    client = redis.RedisCluster(host="127.0.0.1", port=kv.port, decode_responses=True)
    try:
        assert client.set("a", 1) and client.mget_nonatomic("a", "b") == ["1", None]
        assert client.keyslot("a") == client.cluster_keyslot("a")
        assert [node.port for node in client.get_primaries()] == [kv.port]
    finally:
        client.close()
