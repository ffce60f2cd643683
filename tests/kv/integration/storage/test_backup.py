"""`fastcore kv backup` and `restore` between standalone nodes and clusters, including under concurrent writes."""

import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore_services.kv.transfer.client import StoreClient
from fastcore_services.kv.transfer.restore import restore
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess

KEYS = 2000


@pytest.fixture
def standalone(tmp_path: Path) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path)
    yield process
    process.stop()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path, count=3, groups=5, small_log=False)
    cluster.wait_until_balanced()
    yield cluster
    cluster.stop()


def fastcore(*arguments: Any) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "fastcore_services.cli.main", "kv", *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=120,
    )


def run_checked(*arguments: Any) -> str:
    result = fastcore(*arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout


def fill(client: Any) -> None:
    pipeline = client.pipeline(transaction=False)
    for number in range(KEYS):
        pipeline.set(f"key:{number}", f"value {number}")
    pipeline.execute()
    client.rpush("list", *range(500))
    # Too large for the compact encoding.
    client.hset("hash", mapping={str(number): "x" * 200 for number in range(500)})
    client.hpexpireat("hash", 5 * 10**12, "7")
    client.zadd("scores", {"a": 1.5, "b": float("-inf")})
    client.set("ends", "soon", px=3_600_000)
    client.set("long", "x" * 3_000_000)


def check(client: Any) -> None:
    wrong = {number: value for number in range(KEYS) if (value := client.get(f"key:{number}")) != f"value {number}"}
    assert not wrong
    assert client.lrange("list", 0, -1) == [str(number) for number in range(500)]
    assert len(client.hgetall("hash")) == 500
    assert client.hpexpiretime("hash", "7", "8") == [5 * 10**12, -1]
    assert client.zscore("scores", "b") == float("-inf")
    assert 0 < client.pttl("ends") <= 3_600_000
    assert client.strlen("long") == 3_000_000


def cluster_client(cluster: KvCluster) -> redis.RedisCluster:
    return redis.RedisCluster("127.0.0.1", cluster.nodes[1].port, decode_responses=True)


@pytest.mark.full
def test_backup_moves_keys_from_a_standalone_node_to_a_cluster_and_back(
    standalone: KvProcess, cluster: KvCluster, tmp_path: Path
) -> None:
    with standalone.client() as client:
        fill(client)
    assert "2,005 keys" in run_checked("backup", tmp_path / "first", "--port", standalone.port)
    run_checked("restore", tmp_path / "first", "--port", cluster.nodes[2].port)
    with cluster_client(cluster) as client:
        check(client)
    run_checked("backup", tmp_path / "second", "--port", cluster.nodes[3].port)
    assert len(list((tmp_path / "second").glob("*.copy"))) == 5
    with standalone.client() as client:
        refused = fastcore("restore", tmp_path / "second", "--port", standalone.port)
        assert refused.returncode == 1 and "already has keys" in refused.stderr
        client.flushall()
        run_checked("restore", tmp_path / "second", "--port", standalone.port)
        check(client)


@pytest.mark.full
def test_restore_follows_redirects_after_leader_changes(
    standalone: KvProcess, cluster: KvCluster, tmp_path: Path
) -> None:
    """The client's slot map is rotated, so that every command first goes to the wrong node."""
    with standalone.client() as client:
        client.mset({f"key:{number}": number for number in range(200)})
    run_checked("backup", tmp_path / "backup", "--port", standalone.port)
    store = StoreClient(("127.0.0.1", cluster.nodes[1].port))
    addresses = sorted({address for _, _, address in store.leaders})
    store.leaders = [
        (first, last, addresses[(addresses.index(address) + 1) % len(addresses)])
        for first, last, address in store.leaders
    ]
    restore(tmp_path / "backup", store)
    store.close()
    with cluster_client(cluster) as client:
        assert [client.get(f"key:{number}") for number in range(200)] == [str(number) for number in range(200)]


def test_backup_under_load_is_consistent_and_has_all_earlier_writes(standalone: KvProcess, tmp_path: Path) -> None:
    """Of the writes made during the backup, it must contain a prefix without gaps."""
    stop = threading.Event()

    def write() -> None:
        with standalone.client() as client:
            while not stop.is_set():
                client.rpush("numbers", client.incr("count"))

    with standalone.client() as client:
        fill(client)
        writer = threading.Thread(target=write)
        writer.start()
        try:
            while int(client.get("count") or 0) < 100:
                pass
            before = int(client.get("count"))
            run_checked("backup", tmp_path / "backup", "--port", standalone.port)
        finally:
            stop.set()
            writer.join()
        client.flushall()
        run_checked("restore", tmp_path / "backup", "--port", standalone.port)
        count = int(client.get("count"))
        numbers = client.lrange("numbers", 0, -1)
    assert count >= before
    assert [*map(int, numbers)] in ([*range(1, count + 1)], [*range(1, count)])


@pytest.mark.full
def test_backup_directory_must_be_empty_except_for_lost_and_found(standalone: KvProcess, tmp_path: Path) -> None:
    (tmp_path / "volume" / "lost+found").mkdir(parents=True)
    with standalone.client() as client:
        fill(client)
        run_checked("backup", tmp_path / "volume", "--port", standalone.port)
        again = fastcore("backup", tmp_path / "volume", "--port", standalone.port)
        assert again.returncode == 1 and "use a new directory for each backup" in again.stderr
        run_checked("backup", tmp_path / "new", "--port", standalone.port)
        client.flushall()
        run_checked("restore", tmp_path / "volume", "--port", standalone.port)
        check(client)


@pytest.mark.full
def test_backup_damage_is_found_before_anything_is_restored(standalone: KvProcess, tmp_path: Path) -> None:
    with standalone.client() as client:
        fill(client)
        run_checked("backup", tmp_path / "backup", "--port", standalone.port)
        assert "verified" in run_checked("backup", "--verify", tmp_path / "backup")
        file = tmp_path / "backup/0.copy"
        data = bytearray(file.read_bytes())
        data[len(data) // 2] ^= 1
        file.write_bytes(data)
        client.flushall()
        for arguments in (
            ("backup", "--verify", tmp_path / "backup"),
            ("restore", tmp_path / "backup", "--port", standalone.port),
        ):
            found = fastcore(*arguments)
            assert found.returncode == 1 and "0.copy: the snapshot is damaged" in found.stderr
        assert client.dbsize() == 0


def test_config_file_supplies_the_port_and_the_password_but_not_to_another_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = KvProcess(tmp_path, "password: a-password-that-is-long-enough\n")
    config = tmp_path / f"kv-{node.port}.yaml"
    try:
        with node.client(password="a-password-that-is-long-enough") as client:
            client.set("key", "value")
            assert "1 keys" in run_checked("backup", tmp_path / "backup", "-c", config)
            client.flushall()
            monkeypatch.setenv("FASTCORE_KV_CONFIG", str(config))
            run_checked("restore", tmp_path / "backup")
            assert client.get("key") == "value"
        assert "NOAUTH" in fastcore("backup", tmp_path / "other", "--host", f"localhost:{node.port}").stderr
    finally:
        node.stop()
