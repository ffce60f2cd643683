"""A cluster replicates the effects of scripts, and shows them only once they are committed."""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore_services.cli.kv.node_directory import bootstrap_nodes
from tests.kv.support.cluster import KvCluster, RedirectingClient
from tests.kv.support.process import KvProcess, frozen
from tests.kv.support.redis_twin import Word
from tests.kv.support.scripts import SOON_BUSY, Pending, wait_until_busy
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path_factory.mktemp("kv"), settings=SOON_BUSY)
    yield cluster
    cluster.stop()


@pytest.fixture
def call(cluster: KvCluster) -> Iterator[RedirectingClient]:
    """Send commands to the current leader."""
    cluster.start()
    with contextlib.closing(RedirectingClient(cluster)) as client:
        yield client


def read_locally(node: KvProcess, *command: Any) -> Any:
    with node.client() as client:
        client.execute_command("READONLY")
        return client.execute_command(*command)


def wait_for_replicas(cluster: KvCluster, key: str, value: str | None) -> None:
    eventually(lambda: all(read_locally(node, "GET", key) == value for node in cluster.running), f"{key} is replicated")


def test_replicas_agree_whatever_their_script_caches_hold(cluster: KvCluster, call: RedirectingClient) -> None:
    call("SET", "{a}m", "x" * 1_000_000)
    for node in cluster.followers():
        with node.client() as client:
            for number in range(14):
                client.script_load(f"return {number} --" + "x" * 1_900_000)
    script = "local t={} for i=1,45 do t[i]=redis.call('get',KEYS[2])..i end return redis.call('incr',KEYS[1])"
    assert call("EVAL", script, 2, "{a}c", "{a}m") == 1
    wait_for_replicas(cluster, "{a}c", "1")


def test_replicas_agree_on_script_results_that_depend_on_memory_addresses(
    cluster: KvCluster, call: RedirectingClient
) -> None:
    script = """
        local t, s = {}, tostring({})
        for i = 1, 30 do t[{id = i}] = 1 end
        for k in pairs(t) do s = s .. k.id end
        redis.call('set', KEYS[1], s)
        return redis.call('get', KEYS[1])
    """
    wait_for_replicas(cluster, "address", call("EVAL", script, 1, "address"))


def test_replicas_agree_on_script_results_that_depend_on_time_and_randomness(
    cluster: KvCluster, call: RedirectingClient
) -> None:
    script = "return redis.call('append', KEYS[1], redis.call('randomkey') .. redis.call('time')[2] .. math.random())"
    call("SET", "random", "")
    assert call("EVAL", script, 1, "random") > 0
    wait_for_replicas(cluster, "random", call("GET", "random"))


def test_a_failing_script_leaves_all_replicas_healthy(cluster: KvCluster, call: RedirectingClient) -> None:
    with pytest.raises(redis.ResponseError, match="too many results"):
        call("EVAL", "redis.call('set', KEYS[1], 1) return {unpack({1,2,3},0,2147483647)}", 1, "failing")
    wait_for_replicas(cluster, "failing", "1")


def test_a_follower_runs_read_only_scripts(cluster: KvCluster, call: RedirectingClient) -> None:
    call("SET", "read", "value")
    wait_for_replicas(cluster, "read", "value")
    for node in cluster.followers():
        assert read_locally(node, "EVAL_RO", "return redis.call('get', KEYS[1])", 1, "read") == "value"


def test_script_writes_never_become_visible_if_the_leader_is_replaced_before_they_commit(
    cluster: KvCluster, call: RedirectingClient
) -> None:
    script = "redis.call('set', KEYS[1], 'lost') redis.call('publish', 'news', 'lost') return 1"
    call("SET", "contested", "committed")
    wait_for_replicas(cluster, "contested", "committed")
    leader = cluster.leader()
    followers = cluster.followers()
    with Pending(leader, ("SUBSCRIBE", "news")) as subscriber:
        subscriber.reply()
        for node in followers:
            os.killpg(node.process.pid, signal.SIGKILL)
        with Pending(leader, ("EVAL", script, 1, "contested")) as sent:
            for _ in range(20):
                assert read_locally(leader, "GET", "contested") == "committed"
            # The second and third are possible if the leader stepped down before the script arrived.
            assert sent.error().split()[0] in {"UNKNOWN", "TRYAGAIN", "CLUSTERDOWN"}
        assert read_locally(leader, "GET", "contested") == "committed"
        with frozen(leader):
            for node in followers:
                node.kill()
            cluster.start()
        call("SET", "later", "1")
        wait_for_replicas(cluster, "later", "1")
        wait_for_replicas(cluster, "contested", "committed")
        with leader.client() as client:
            client.publish("news", "first")
        assert subscriber.reply()[1][2] == ("$", b"first")


def test_a_busy_script_is_rolled_back_and_not_redirected_when_the_leadership_is_lost(
    cluster: KvCluster, call: RedirectingClient
) -> None:
    call("SET", "looping", "committed")
    leader = cluster.leader()
    followers = cluster.followers()
    with (
        leader.client() as client,
        Pending(leader, ("EVAL", "redis.call('del', KEYS[1]) while 1 do end", 1, "looping")) as sent,
    ):
        wait_until_busy(client)
        with frozen(*followers):
            assert sent.error().startswith("UNKNOWN")  # A client would follow a redirect to the next leader.
            assert read_locally(leader, "GET", "looping") == "committed"
    assert call("GET", "looping") == "committed"


@pytest.mark.full
def test_a_leader_keeps_its_term_while_a_script_loops(cluster: KvCluster, call: RedirectingClient) -> None:
    call("SET", "term", "1")
    leader = cluster.leader()
    with leader.client() as client:
        client.config_set("busy-reply-threshold", 4000)  # Longer than several election timeouts.
        with Pending(leader, ("EVAL", "while true do end", 1, "term")) as sent:
            wait_until_busy(client)
            assert leader.ready()
            client.script_kill()
            assert "killed by user" in sent.error()  # An election would have ended it with a redirection.
        client.config_set("busy-reply-threshold", 100)


@pytest.mark.full
def test_script_on_a_follower_is_isolated_from_concurrent_writes_until_it_times_out(
    cluster: KvCluster, call: RedirectingClient
) -> None:
    call("SET", "stable", "before")
    wait_for_replicas(cluster, "stable", "before")
    follower = cluster.followers()[0]
    script = "while redis.call('get', KEYS[1]) == 'before' do end"
    with follower.client() as client, Pending(follower, ("READONLY",), ("EVAL_RO", script, 1, "stable")) as sent:
        sent.reply()
        wait_until_busy(client)
        call("SET", "stable", "after")
        assert "must finish in 5 seconds" in sent.error()
    wait_for_replicas(cluster, "stable", "after")


@pytest.mark.full
def test_per_prefix_write_level_applies_if_any_key_of_the_request_has_the_prefix(tmp_path: Path) -> None:
    key = "money:{a}"
    writes: list[list[tuple[Word, ...]]] = [
        [("EVAL", "redis.call('set', KEYS[2], 1)", 2, "{a}", key)],
        [("ONCE", "token", 60_000, "SET", key, 1)],
        [("MULTI",), ("SET", "{a}", 1), ("SET", key, 1), ("EXEC",)],
        [("MSET", "{a}", 1, key, 1)],
    ]
    node = KvProcess(tmp_path, "write: quorum\nrules: [{prefix: 'money:', write: flushed}]\n")

    def count_syncs() -> int:
        return int(node.get("/metrics").split("\nfastcore_kv_log_sync_seconds_count ")[1].split()[0])

    try:
        for commands in writes:
            before = count_syncs()
            with Pending(node, *commands) as sent:
                assert all(sent.reply()[0] != "-" for _ in commands)
            assert count_syncs() > before, f"{commands} was acknowledged before it was synced"
    finally:
        node.kill()


@pytest.mark.full
def test_per_prefix_read_level_applies_if_any_key_of_the_request_has_the_prefix(tmp_path: Path) -> None:
    key = "money:{a}"
    cluster = KvCluster(tmp_path, settings="read: any\nrules: [{prefix: 'money:', read: linearizable}]\n")
    try:
        for read in ("EVAL_RO", "return 1", 1, key), ("MGET", "{a}", key):
            cluster.retry("SET", key, 0)
            with Pending(cluster.followers()[0], read) as sent:
                assert sent.error().split()[0] in {"MOVED", "TRYAGAIN", "CLUSTERDOWN"}
    finally:
        cluster.stop()


@pytest.mark.full
def test_follower_applies_a_log_entry_that_exceeds_its_own_request_size_limit(tmp_path: Path) -> None:
    """The value exceeds the follower's limits on requests and replies, and the size of its log segments."""
    size = 20 << 20
    cluster = KvCluster(tmp_path, settings="limits: {request: 24MB}\n", start=False)
    small = cluster.nodes[3]
    small.file.write_text(small.file.read_text().replace("24MB", "64KB, output: 64KB"))
    bootstrap_nodes([node.file for node in cluster.nodes.values()])

    def has_caught_up() -> bool:
        assert not [line for line in small.log if "CRITICAL" in line]
        with contextlib.suppress(redis.exceptions.ClusterDownError, redis.exceptions.TryAgainError):
            return bool(read_locally(small, "GET", "after"))
        return False

    cluster.launch()
    try:
        cluster.retry("SET", "large", "")
        eventually(small.ready, "the small node is ready")
        small.kill()  # It must not lead, or it would refuse the script.
        cluster.retry("EVAL", "redis.call('set', KEYS[1], ('x'):rep(ARGV[1]))", 1, "large", size)
        cluster.retry("SET", "after", 1)
        for _ in range(2):
            small.start()
            eventually(has_caught_up, "the small node has caught up", 60)
            assert read_locally(small, "STRLEN", "large") == size
            small.kill()
    finally:
        cluster.kill()


def test_script_flags_decide_what_a_script_may_do_in_a_cluster(call: RedirectingClient) -> None:
    body = "return redis.call('exists', '{other}k')"
    assert call("EVAL", f"#!lua flags=allow-cross-slot-keys\n{body}", 1, "{a}") == 0
    for flags, error in [("", "outside the slot"), ("no-cluster", "'no-cluster' flag is set")]:
        with pytest.raises(redis.ResponseError, match=error):
            call("EVAL", f"#!lua flags={flags}\n{body}", 1, "{a}")


def test_new_leader_runs_the_functions_that_its_predecessor_loaded(cluster: KvCluster, call: RedirectingClient) -> None:
    cluster.retry("FUNCTION LOAD", "REPLACE", "#!lua name=l\nredis.register_function('f', function() return 7 end)")
    cluster.leader().kill()
    assert cluster.retry("FCALL", "f", 1, "k") == 7
