"""`fastcore kv backup` and `restore`, between stores of different shapes, while clients write."""

import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore_services.kv.backup.client import StoreClient
from fastcore_services.kv.backup.restore import restore
from tests.support.kv.cluster import KvCluster
from tests.support.kv.process import KvProcess

KEYS = 2000


@pytest.fixture
def alone(tmp_path: Path) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path)
    yield process
    process.stop()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[KvCluster]:
    made = KvCluster(tmp_path, count=3, groups=5)
    made.wait_until_level()
    yield made
    made.stop()


def fastcore(*words: Any) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        [sys.executable, "-m", "fastcore_services.cli.main", "kv", *map(str, words)],
        capture_output=True,
        text=True,
        timeout=120,
    )


def done(*words: Any) -> str:
    result = fastcore(*words)
    assert result.returncode == 0, result.stderr
    return result.stdout


def fill(client: Any) -> None:
    pipeline = client.pipeline(transaction=False)
    for number in range(KEYS):
        pipeline.set(f"key:{number}", f"value {number}")
    pipeline.execute()
    client.rpush("list", *range(500))
    client.hset("hash", mapping={str(number): "x" * 200 for number in range(500)})  # more than a pack
    client.zadd("scores", {"a": 1.5, "b": float("-inf")})
    client.set("ends", "soon", px=3_600_000)
    client.set("long", "x" * 3_000_000)


def check(client: Any) -> None:
    wrong = {number: value for number in range(KEYS) if (value := client.get(f"key:{number}")) != f"value {number}"}
    assert not wrong
    assert client.lrange("list", 0, -1) == [str(number) for number in range(500)]
    assert len(client.hgetall("hash")) == 500
    assert client.zscore("scores", "b") == float("-inf")
    assert 0 < client.pttl("ends") <= 3_600_000
    assert client.strlen("long") == 3_000_000


def of_cluster(cluster: KvCluster) -> "redis.RedisCluster":
    return redis.RedisCluster("127.0.0.1", cluster.nodes[1].port, decode_responses=True)


@pytest.mark.full
def test_a_node_becomes_a_cluster_and_back(alone: KvProcess, cluster: KvCluster, tmp_path: Path) -> None:
    with alone.client() as client:
        fill(client)
    assert "2,005 keys" in done("backup", tmp_path / "first", "--port", alone.port)
    done("restore", tmp_path / "first", "--port", cluster.nodes[2].port)
    with of_cluster(cluster) as client:
        check(client)
    done("backup", tmp_path / "second", "--port", cluster.nodes[3].port)
    assert len(list((tmp_path / "second").glob("*.copy"))) == 5
    with alone.client() as client:
        refused = fastcore("restore", tmp_path / "second", "--port", alone.port)
        assert refused.returncode == 1 and "already has keys" in refused.stderr
        client.flushall()
        done("restore", tmp_path / "second", "--port", alone.port)
        check(client)


@pytest.mark.full
def test_leaders_change_while_keys_are_restored(alone: KvProcess, cluster: KvCluster, tmp_path: Path) -> None:
    """Every command comes to somebody who does not lead its slot any more."""
    with alone.client() as client:
        client.mset({f"key:{number}": number for number in range(200)})
    done("backup", tmp_path / "backup", "--port", alone.port)
    store = StoreClient(("127.0.0.1", cluster.nodes[1].port))
    places = sorted({place for _, _, place in store.leaders})
    store.leaders = [
        (first, last, places[(places.index(place) + 1) % len(places)]) for first, last, place in store.leaders
    ]
    restore(tmp_path / "backup", store)
    store.close()
    with of_cluster(cluster) as client:
        assert [client.get(f"key:{number}") for number in range(200)] == [str(number) for number in range(200)]


def test_what_was_answered_before_is_in_it(alone: KvProcess, tmp_path: Path) -> None:
    """And of what follows a beginning, none of it with a gap: it is the state of one moment."""
    stop = threading.Event()

    def write() -> None:
        with alone.client() as client:
            while not stop.is_set():
                client.rpush("numbers", client.incr("count"))

    with alone.client() as client:
        fill(client)
        writer = threading.Thread(target=write)
        writer.start()
        try:
            while int(client.get("count") or 0) < 100:
                pass
            before = int(client.get("count"))
            done("backup", tmp_path / "backup", "--port", alone.port)
        finally:
            stop.set()
            writer.join()
        client.flushall()
        done("restore", tmp_path / "backup", "--port", alone.port)
        count, numbers = int(client.get("count")), client.lrange("numbers", 0, -1)
    assert count >= before
    assert [*map(int, numbers)] in ([*range(1, count + 1)], [*range(1, count)])


@pytest.mark.full
def test_backup_needs_an_empty_directory_or_a_new_volume(alone: KvProcess, tmp_path: Path) -> None:
    (tmp_path / "volume" / "lost+found").mkdir(parents=True)
    with alone.client() as client:
        fill(client)
        done("backup", tmp_path / "volume", "--port", alone.port)
        again = fastcore("backup", tmp_path / "volume", "--port", alone.port)
        assert again.returncode == 1 and "use a new directory for each backup" in again.stderr
        done("backup", tmp_path / "new", "--port", alone.port)
        client.flushall()
        done("restore", tmp_path / "volume", "--port", alone.port)
        check(client)


@pytest.mark.full
def test_damage_is_found_before_anything_is_restored(alone: KvProcess, tmp_path: Path) -> None:
    with alone.client() as client:
        fill(client)
        done("backup", tmp_path / "backup", "--port", alone.port)
        assert "verified" in done("backup", "--verify", tmp_path / "backup")
        file = tmp_path / "backup/0.copy"
        data = bytearray(file.read_bytes())
        data[len(data) // 2] ^= 1
        file.write_bytes(data)
        client.flushall()
        for words in (
            ("backup", "--verify", tmp_path / "backup"),
            ("restore", tmp_path / "backup", "--port", alone.port),
        ):
            found = fastcore(*words)
            assert found.returncode == 1 and "0.copy: the snapshot is damaged" in found.stderr
        assert client.dbsize() == 0
