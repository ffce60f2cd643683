"""Recovery after Redis has lost acknowledged publications."""

import contextlib
import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.realtime.support import backbones
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.contracts.realtime_engine import closed_with, publish_with_retry, texts
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

DOCUMENTATION = Path(__file__).parents[4] / "docs/realtime/redis.md"


@pytest.fixture(scope="module")
def redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    """A server whose user `realtime` has exactly the documented permissions."""
    directory = tmp_path_factory.mktemp("redis")
    (rights,) = re.findall(r"^\| ACL rules \| `(.*?)`", DOCUMENTATION.read_text(), re.MULTILINE)
    (directory / "users.acl").write_text(f"user default on nopass ~* &* +@all\nuser realtime on >secret {rights}\n")
    with contextlib.closing(RedisServer(directory, {"aclfile": str(directory / "users.acl")})) as server:
        yield server


@pytest.fixture(scope="module")
def server(redis: RedisServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    settings = f"{OPEN}redis: 'redis://realtime:secret@127.0.0.1:{redis.port}'\n"
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), settings, workers=1)
    yield running
    running.stop()


@contextlib.contextmanager
def crash_after_snapshot(redis: RedisServer, directory: Path) -> Iterator[None]:
    """Lose the writes of the block by restarting from a snapshot."""
    client = redis.client()
    eventually(lambda: not client.info("persistence")["rdb_bgsave_in_progress"], "the last replication has ended")
    client.save()
    yield
    redis.stop()
    redis.start()


@contextlib.contextmanager
def failover_and_back(redis: RedisServer, directory: Path) -> Iterator[None]:
    """Lose the writes of the block through a lagging replica, while the primary keeps its process and connections."""

    def follow(follower: RedisServer, primary: RedisServer) -> None:
        client = follower.client()
        primary.client().config_set("repl-diskless-sync-delay", 0)
        client.replicaof("127.0.0.1", primary.port)
        eventually(lambda: client.info("replication")["master_link_status"] == "up", "the replica has synchronized")
        client.replicaof("NO", "ONE")

    with contextlib.closing(RedisServer(directory)) as replica:
        follow(replica, redis)
        yield
        follow(redis, replica)


def recover(server: RealtimeProcess, channel: str, position: dict[str, Any]) -> dict[str, Any]:
    with server.connect() as client:
        request = {"channel": channel, "recoverable": True, "recover": True, **position}
        return dict(eventually(lambda: client.command("subscribe", **request).get("subscribe"), "Redis is reachable"))


@pytest.mark.parametrize("rollback", [crash_after_snapshot, failover_and_back])
def test_history_recovery_fails_after_redis_loses_recent_writes(
    server: RealtimeProcess, redis: RedisServer, tmp_path: Path, rollback: Callable[[RedisServer, Path], Any]
) -> None:
    redis.client().config_set("repl-backlog-ttl", 0)
    with failover_and_back(redis, tmp_path):
        pass  # The first replica changes the replication ID. That must not be what ends the epochs below.
    busy = f"{rollback.__name__}-busy"
    quiet = f"{rollback.__name__}-quiet"
    publish_with_retry(server, busy, "kept")
    before_the_loss = publish_with_retry(server, quiet, "kept")
    with rollback(redis, tmp_path):
        lost = publish_with_retry(server, busy, "lost")
        assert publish_with_retry(server, quiet, "lost") == {**before_the_loss, "offset": 2}
    first = publish_with_retry(server, busy, "first")
    publish_with_retry(server, busy, "second")

    for channel, position in ((busy, lost), (quiet, before_the_loss)):
        result = recover(server, channel, position)
        assert not result.get("recovered") and result["epoch"] != position["epoch"]
    assert texts(recover(server, busy, first)["publications"]) == ["second"]


@pytest.mark.full
def test_planned_switchover_interrupts_only_the_subscribers_that_track_their_position(tmp_path: Path) -> None:
    """The new primary cannot know that the old one has acknowledged nothing more, so the epoch must end."""
    with backbones.start("sentinel", tmp_path) as backbone, contextlib.ExitStack() as stack:
        server = RealtimeProcess(tmp_path, TOKENS + OPEN + backbone.yaml, workers=1, environment=ENVIRONMENT)
        stack.callback(server.stop)
        assigned = {"news": {"override": {"force_recovery": {"value": True}}}}
        server_side = stack.enter_context(server.connect(token=signed(sub="ann", subs=assigned)))
        plain, recovering = (stack.enter_context(server.connect()) for _ in range(2))
        plain.subscribe("news")
        recovering.subscribe("news", recoverable=True)
        backbone.switch_over()
        assert closed_with(server_side) == 3010
        assert recovering.push()["unsubscribe"]["code"] == 2500
        publish_with_retry(server, "news", "after")
        assert plain.push()["pub"]["data"] == "after"


@pytest.mark.full
def test_client_cannot_resume_from_a_publication_lost_by_restoring_a_kv_backup(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        node = KvProcess(tmp_path)
        stack.callback(node.stop)
        server = RealtimeProcess(tmp_path, f"{OPEN}redis: 'redis://127.0.0.1:{node.port}'\n", workers=1)
        stack.callback(server.stop)
        server.api("publish", channel="news", data="kept")
        backup = shutil.copytree(node.data, tmp_path / "backup")
        lost = publish_with_retry(server, "news", "lost")
        node.kill()
        shutil.rmtree(node.data)
        backup.rename(node.data)
        node.start()
        first = publish_with_retry(server, "news", "first")
        publish_with_retry(server, "news", "second")
        assert not recover(server, "news", lost).get("recovered")
        assert texts(recover(server, "news", first)["publications"]) == ["second"]


@pytest.mark.full
def test_client_cannot_resume_from_a_publication_lost_by_restoring_a_sharded_kv_cluster(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = KvCluster(tmp_path, count=1)
        stack.callback(cluster.stop)
        (node,) = cluster.running
        server = RealtimeProcess(
            tmp_path, f"{OPEN}redis: {{url: 'redis://127.0.0.1:{node.port}', cluster: true}}\n", workers=1
        )
        stack.callback(server.stop)
        server.api("publish", channel="news", data="kept")
        backup = shutil.copytree(node.data, tmp_path / "backup")
        lost = publish_with_retry(server, "news", "lost")
        node.kill()
        shutil.rmtree(node.data)
        backup.rename(node.data)
        node.start()
        first = publish_with_retry(server, "news", "first")
        publish_with_retry(server, "news", "second")
        assert not recover(server, "news", lost).get("recovered")
        assert texts(recover(server, "news", first)["publications"]) == ["second"]


@pytest.mark.parametrize("keys", [["meta"], ["history"], ["meta", "history"]], ids="+".join)
def test_history_recovery_fails_after_redis_evicts_the_channel(
    server: RealtimeProcess, redis: RedisServer, keys: list[str]
) -> None:
    channel = "-".join(keys)
    position = publish_with_retry(server, channel, "received")
    publish_with_retry(server, channel, "evicted")
    assert redis.client().delete(*(f"fastcore{{:{channel}}}:{key}" for key in keys)) == len(keys)
    for text in ("first", "second"):
        publish_with_retry(server, channel, text)
    assert not recover(server, channel, position).get("recovered")


def test_new_epoch_ends_only_the_subscriptions_that_track_their_position(
    server: RealtimeProcess, redis: RedisServer
) -> None:
    with server.connect() as positioned, server.connect() as unpositioned:
        assert positioned.subscribe("gap", positioned=True)["positioned"]
        assert "positioned" not in unpositioned.subscribe("gap")
        server.api("publish", channel="gap", data=1)
        assert redis.client().delete("fastcore{:gap}:meta")
        server.api("publish", channel="gap", data=2)
        assert positioned.push()["pub"]["data"] == 1
        assert positioned.push()["unsubscribe"]["code"] == 2500
        assert [unpositioned.push()["pub"]["data"] for _ in range(2)] == [1, 2]


def test_lost_redis_connection_does_not_change_the_channel_epoch(server: RealtimeProcess, redis: RedisServer) -> None:
    position = publish_with_retry(server, "reconnected", 1)
    assert redis.client().client_kill_filter(user="realtime")
    publish_with_retry(server, "reconnected", 2)
    assert texts(recover(server, "reconnected", position)["publications"]) == [2]


def test_publish_fails_with_a_helpful_error_if_the_redis_info_command_is_forbidden(
    server: RealtimeProcess, redis: RedisServer
) -> None:
    publish_with_retry(server, "forbidden", 1)
    redis.client().execute_command("ACL", "SETUSER", "realtime", "-info")
    try:
        with pytest.raises(OSError, match="allow the INFO command"):
            server.api("publish", channel="forbidden", data=2)
    finally:
        redis.client().execute_command("ACL", "SETUSER", "realtime", "+info")
    assert publish_with_retry(server, "forbidden", 2)["offset"] == 2
