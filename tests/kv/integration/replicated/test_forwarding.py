"""Replicated mode: every node behaves like one standalone Redis server."""

import contextlib
import itertools
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis

from tests.kv.support.cluster import KvCluster
from tests.support.waiting import SECONDS, eventually

Nodes = list["redis.Redis"]
Connect = Callable[["redis.Redis"], Any]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    nodes = KvCluster(
        tmp_path_factory.mktemp("kv"),
        settings="scripting: {busy_threshold: 1s}\nfollower_role: master\n",
        replicated=True,
        small_log=False,
    )
    try:
        eventually(lambda: all(node.get("/status")["connected"] == 2 for node in nodes.running), "all connections")
        yield nodes
    finally:
        nodes.kill()


@pytest.fixture
def nodes(cluster: KvCluster) -> Iterator[Nodes]:
    """A client of each node, starting with the leader."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(node.client(2)) for node in (cluster.leader(), *cluster.followers())]
        clients[1].flushall()
        yield clients


@pytest.fixture
def connect() -> Iterator[Connect]:
    """Opens a connection of its own to a client's node, on which sending and receiving are separate steps."""
    with contextlib.ExitStack() as stack:

        def open_connection(client: redis.Redis) -> Any:
            port = client.get_connection_kwargs()["port"]
            connection = redis.Connection(port=port, protocol=2, decode_responses=True, socket_timeout=SECONDS)
            stack.callback(connection.disconnect)
            return connection

        yield open_connection


def block(node: redis.Redis, connection: Any, *command: Any) -> Any:
    before = node.info("clients")["blocked_clients"]
    connection.send_command(*command)
    eventually(lambda: node.info("clients")["blocked_clients"] > before, "a blocked client")
    return connection


def test_every_node_accepts_commands_on_several_keys_and_on_all_keys(nodes: Nodes) -> None:
    for node, other in itertools.permutations(nodes, 2):
        assert node.info()["cluster_enabled"] == 0
        assert "standalone" in node.execute_command("HELLO", 2)
        assert node.mset({"a": 1, "b": 2})
        assert other.pipeline().incr("a").incr("b").keys("a").dbsize().execute() == [2, 3, ["a"], 2]
        assert node.eval("return redis.call('mget', 'a', 'b')", 0) == ["2", "3"]
        assert other.flushall()
        assert node.dbsize() == 0


def test_pipeline_of_reads_writes_and_scripts_runs_in_order_on_all_nodes_at_once(nodes: Nodes) -> None:
    def run(number: int) -> None:
        key = f"k{number}"
        pipeline = nodes[number % 3].pipeline(transaction=False)
        expected = list[Any]()
        for i in range(0, 600, 2):
            pipeline.incr(key).get(key).eval("redis.call('incr', 'all') return redis.call('incr', KEYS[1])", 1, key)
            expected += [i + 1, str(i + 1), i + 2]
        assert pipeline.execute() == expected
        for _ in range(20):
            nodes[number % 3].eval("redis.call('set', 'all', redis.call('get', 'all') + 1)", 0)
            nodes[number % 3].incr("all")

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(run, range(6)))
    assert [node.get("all") for node in nodes] == [str(6 * 340)] * 3


def test_watch_sees_exactly_the_later_writes_through_other_nodes(nodes: Nodes) -> None:
    for node, other in itertools.permutations(nodes, 2):
        with node.pipeline() as transaction:
            other.set("k", 1)
            transaction.watch("k")
            transaction.multi()
            assert transaction.incr("k").execute() == [2]
            transaction.watch("k")
            other.incr("k")
            transaction.multi()
            with pytest.raises(redis.WatchError):
                transaction.incr("k").execute()
            transaction.watch("missing")
            other.set("missing", 1)
            assert transaction.get("missing") == "1"
            other.delete("missing")
            transaction.multi()
            with pytest.raises(redis.WatchError):
                transaction.incr("k").execute()


def test_followers_can_report_themselves_as_masters(nodes: Nodes) -> None:
    assert [(node.role()[0], node.info("replication")["role"]) for node in nodes] == [("master", "master")] * 3


def test_scan_cursor_is_valid_on_every_node(nodes: Nodes) -> None:
    keys = {f"key{i}" for i in range(1000)}
    nodes[1].mset(dict.fromkeys(keys, 1))
    nodes[2].sadd("set", *keys)
    for command, expected in ((["SCAN"], {*keys, "set"}), (["SSCAN", "set"], keys)):
        cursor = 0
        found = []
        for node in itertools.cycle(nodes):
            cursor, page = node.execute_command(*command, cursor, "COUNT", 50)
            found += page
            if not cursor:
                break
        assert sorted(found) == sorted(expected)


def test_script_cache_is_shared_by_all_nodes(nodes: Nodes) -> None:
    for number, node in enumerate(nodes):
        loaded = node.script_load(f"return {number}")
        evaluated = node.eval(source := "return redis.sha1hex(ARGV[1])", 0, source)
        assert [other.evalsha(loaded, 0) for other in nodes] == [number] * 3
        assert [other.script_exists(evaluated) for other in nodes] == [[True]] * 3
        assert node.script_flush()
        assert [other.script_exists(loaded, evaluated) for other in nodes] == [[False, False]] * 3


def test_once_does_not_store_the_oom_error_of_a_new_script(nodes: Nodes) -> None:
    command = "ONCE", "token", 60_000, "EVAL", "return redis.call('incr', 'once')", 0
    nodes[1].config_set("maxmemory", 1)
    try:
        with pytest.raises(redis.OutOfMemoryError):
            nodes[1].execute_command(*command)
    finally:
        nodes[1].config_set("maxmemory", 0)
    assert nodes[1].execute_command(*command) == 1


def test_library_loaded_on_any_node_replaces_its_functions_on_all_nodes(nodes: Nodes) -> None:
    for number, node in enumerate(nodes):
        body = f"return {{{number}, redis.call('incr', 'calls')}}"
        node.function_load(f"#!lua name=l\nredis.register_function('f', function() {body} end)", replace=True)
        assert [other.fcall("f", 0) for other in nodes] == [[number, 3 * number + call] for call in (1, 2, 3)]
    assert nodes[1].function_delete("l")
    assert [node.function_list() for node in nodes] == [[]] * 3


def test_endless_script_through_a_follower_makes_all_nodes_busy_until_any_kills_it(
    nodes: Nodes, connect: Connect
) -> None:
    def is_busy(node: redis.Redis) -> bool:
        try:
            node.exists("k")
        except redis.ResponseError as error:
            return str(error).startswith("BUSY")
        return False

    script = connect(nodes[1])
    script.send_command("EVAL", "redis.call('set', 'k', 1) while true do end", 0)
    eventually(lambda: is_busy(nodes[2]) and is_busy(nodes[0]), "BUSY")
    assert nodes[2].script_kill()
    with pytest.raises(redis.ResponseError, match="killed"):
        script.read_response()
    eventually(lambda: not any(map(is_busy, nodes)), "the end of BUSY")
    assert [node.incr("k") for node in nodes] == [1, 2, 3]


def test_once_and_select_apply_across_nodes(nodes: Nodes, connect: Connect) -> None:
    assert [node.execute_command("ONCE", "token", 60_000, "INCR", "n") for node in nodes] == [1, 1, 1]
    for number, node in enumerate(nodes, 1):
        connection = connect(node)
        for command, reply in ((("SELECT", 3), "OK"), (("INCR", "n"), number)):
            connection.send_command(*command)
            assert connection.read_response() == reply
    assert nodes[2].get("n") == "1"


def test_key_that_has_expired_on_one_node_has_expired_on_all(nodes: Nodes) -> None:
    for node in nodes:
        node.set("k", 1, px=30)
        eventually(lambda node=node: node.get("k") is None, "the expiry")  # type: ignore[misc]
        assert [other.get("k") for other in nodes] == [None] * 3


def test_client_of_a_follower_is_told_when_another_node_changes_a_tracked_key(nodes: Nodes, connect: Connect) -> None:
    subscriber = connect(nodes[1])
    reader = connect(nodes[1])
    subscriber.send_command("CLIENT", "ID")
    reader.send_command("CLIENT", "TRACKING", "ON", "REDIRECT", subscriber.read_response())
    subscriber.send_command("SUBSCRIBE", "__redis__:invalidate")
    reader.send_command("GET", "cached")
    assert (reader.read_response(), reader.read_response(), subscriber.read_response()[0]) == ("OK", None, "subscribe")
    nodes[2].set("cached", 1)
    assert subscriber.read_response() == ["message", "__redis__:invalidate", ["cached"]]


def test_wait_counts_the_replicas_through_any_node(nodes: Nodes) -> None:
    for node in nodes:
        assert node.pipeline(transaction=False).set("k", 1).wait(2, 0).wait(3, 20).execute() == [True, 2, 2]


@pytest.mark.parametrize("write", ["flushed", "quorum"])
@pytest.mark.parametrize("read", ["linearizable", "lease", "any"])
def test_connection_reads_its_own_writes_at_every_level(nodes: Nodes, read: str, write: str) -> None:
    assert nodes[1].execute_command("CONSISTENCY", "READ", read, "WRITE", write)
    for i in range(5):
        assert nodes[1].set("k", i)
        assert nodes[1].get("k") == str(i)


def test_blocked_clients_are_served_in_order_of_arrival_across_nodes(nodes: Nodes, connect: Connect) -> None:
    order = [nodes[i] for i in (2, 0, 1, 0, 2)]
    waiting = [block(node, connect(node), "BLPOP", "jobs", 0) for node in order]
    for number, connection in enumerate(waiting):
        nodes[number % 3].rpush("jobs", number)
        assert connection.read_response() == ["jobs", str(number)]


def test_blocked_client_of_a_follower_times_out_or_leaves_without_taking_an_element(
    nodes: Nodes, connect: Connect
) -> None:
    assert nodes[1].blpop(["jobs"], 0.05) is None
    block(nodes[1], connect(nodes[1]), "BLPOP", "jobs", 0).disconnect()
    eventually(lambda: not nodes[1].info("clients")["blocked_clients"], "the disconnection")
    staying = block(nodes[2], connect(nodes[2]), "BLMOVE", "jobs", "active", "LEFT", "LEFT", 0)
    nodes[0].rpush("jobs", "a", "b")
    assert staying.read_response() == "a"
    assert nodes[1].lrange("jobs", 0, -1) == ["b"]


def test_messages_reach_and_count_the_subscribers_of_all_nodes_in_one_order(nodes: Nodes, connect: Connect) -> None:
    subscribers = [connect(node) for node in nodes]
    for count, subscriber in enumerate(subscribers, 1):
        subscriber.send_command("SUBSCRIBE", "news")
        assert subscriber.read_response() == ["subscribe", "news", 1]
        assert [node.pubsub_numsub("news") for node in nodes] == [[("news", count)]] * 3
    for number, node in enumerate(nodes):
        assert node.publish("news", f"plain {number}") == 3
        assert node.pipeline().set("k", number).publish("news", f"multi {number}").execute() == [True, 3]
        assert node.eval("return redis.call('publish', 'news', ARGV[1])", 0, f"script {number}") == 3
    expected = [f"{kind} {number}" for number in range(3) for kind in ("plain", "multi", "script")]
    for subscriber in subscribers:
        assert [subscriber.read_response()[2] for _ in expected] == expected
        subscriber.disconnect()
    eventually(lambda: [node.publish("news", "") for node in nodes] == [0] * 3, "no subscribers")


def test_client_that_probes_for_a_cluster_is_told_that_there_is_none(nodes: Nodes, connect: Connect) -> None:
    """These are the requests of rueidis. After any other reply to the probe, it panics on a command with two keys."""
    for node in nodes:
        connection = connect(node)
        for probe in (["CLUSTER", "SLOTS"], ["CLUSTER", "SHARDS"], ["READONLY"]):
            connection.send_command(*probe)
            with pytest.raises(redis.ResponseError, match=r"^This instance has cluster support disabled$"):
                connection.read_response()
        connection.send_command("MGET", "a", "b")
        assert connection.read_response() == [None, None]


def test_message_arrives_only_after_the_preceding_write_is_visible(nodes: Nodes, connect: Connect) -> None:
    subscriber = connect(nodes[2])
    subscriber.send_command("PSUBSCRIBE", "changed*")
    subscriber.read_response()
    nodes[2].execute_command("CONSISTENCY", "READ", "any")
    for i in range(20):
        nodes[1].pipeline(transaction=False).set("k", i).publish("changed", i).execute()
        assert subscriber.read_response()[3] == nodes[2].get("k") == str(i)


def test_user_works_at_once_on_every_node_and_loses_a_permission_at_once(nodes: Nodes, connect: Connect) -> None:
    def execute(connection: Any, *command: Any) -> Any:
        connection.send_command(*command)
        return connection.read_response()

    for node, other in itertools.permutations(nodes, 2):
        assert node.execute_command("ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+@all")
        user = connect(other)
        assert execute(user, "AUTH", "app", "secret") == execute(user, "SET", "app:k", 1) == "OK"
        with pytest.raises(redis.ResponseError, match="can't access"):
            execute(user, "EVAL", "return redis.call('set', 'private', 1)", 0)
        assert node.execute_command("ACL", "SETUSER", "app", "resetkeys")
        with pytest.raises(redis.exceptions.NoPermissionError):
            execute(user, "INCR", "app:k")
        assert node.mget("app:k", "private") == ["1", None]
        assert node.acl_deluser("app") == 1


def test_script_through_a_follower_runs_with_the_user_database_and_protocol_of_its_client(nodes: Nodes) -> None:
    nodes[0].execute_command("ACL", "SETUSER", "reader", "on", ">word", "+@all", "~allowed")
    port = nodes[1].get_connection_kwargs()["port"]
    with redis.Redis(port=port, username="reader", password="word", db=2, protocol=3, decode_responses=True) as client:
        assert client.eval("redis.call('set', 'allowed', 1) return {double = 1.5}", 0) == 1.5
        with pytest.raises(redis.ResponseError, match="can't access at least one of the keys"):
            client.eval("return redis.call('get', 'secret')", 0)
        assert (client.get("allowed"), nodes[0].get("allowed")) == ("1", None)


def test_function_can_be_called_on_every_node_as_soon_as_it_is_loaded(nodes: Nodes) -> None:
    for step, node in enumerate(nodes, 1):
        body = f"function(keys) return redis.call('incrby', keys[1], {step}) end"
        assert node.function_load(f"#!lua name=counters\nredis.register_function('add', {body})", replace=True)
        assert [other.fcall("add", 1, f"k{step}") for other in reversed(nodes)] == [step, 2 * step, 3 * step]
    assert nodes[1].function_flush()
    assert [node.function_list() for node in nodes] == [[]] * 3


@pytest.mark.parametrize(
    ("subscriptions", "publication"),
    [
        ([("SUBSCRIBE", "news")], [("PUBLISH", "news", "text")]),
        ([("PSUBSCRIBE", "new?")], [("PUBLISH", "news", "text")]),
        ([("SSUBSCRIBE", "news")], [("SPUBLISH", "news", "text")]),
        ([("SUBSCRIBE", "first"), ("PSUBSCRIBE", "second"), ("SUBSCRIBE", "news")], [("PUBLISH", "news", "text")]),
        ([("SUBSCRIBE", "news")], [("SET", "a", 1), ("PUBLISH", "news", "text")]),
        ([("SUBSCRIBE", "news")], [("MULTI",), ("PUBLISH", "news", "text"), ("EXEC",)]),
        ([("SUBSCRIBE", "news")], [("EVAL", "redis.call('publish', 'news', 'text')", 0)]),
        ([("SUBSCRIBE", "__keyevent@0__:set")], [("SET", "text", 1)]),
    ],
    ids=["channel", "pattern", "shard channel", "several", "pipeline", "transaction", "script", "notification"],
)
def test_message_does_not_overtake_an_unconfirmed_subscription_on_a_follower(
    nodes: Nodes, connect: Connect, subscriptions: list[tuple[Any, ...]], publication: list[tuple[Any, ...]]
) -> None:
    follower = nodes[1]
    follower.config_set("notify-keyspace-events", "E$" if "keyevent" in subscriptions[0][1] else "")
    publisher = connect(follower)
    publisher.connect()
    try:
        for _ in range(50):
            subscriber = connect(follower)
            for command in subscriptions:
                subscriber.send_command(*command)
            publisher.send_packed_command(publisher.pack_commands(publication))
            for _ in publication:
                publisher.read_response()
            subscriber.send_command("PING")
            received = [subscriber.read_response() for _ in range(len(subscriptions) + 1)]
            assert received[-1][-1] == "text", "the reply to PING follows the message"
            subscriber.disconnect()
    finally:
        follower.config_set("notify-keyspace-events", "")


@pytest.mark.parametrize("index", [0, 1], ids=["leader", "follower"])
def test_message_does_not_overtake_a_subscription_that_follows_a_slow_one(
    nodes: Nodes, connect: Connect, index: int
) -> None:
    node = nodes[index]
    channels = range(25_000)  # They outlast a time slice, and their confirmations do not fill the output buffer.
    publisher = connect(node)
    publisher.connect()
    subscriber = connect(node)
    slow = b"".join(subscriber.pack_command("SUBSCRIBE", *channels))
    subscriber.send_packed_command([slow[:-1]])
    eventually(lambda: any(int(each["qbuf"]) == len(slow) - 1 for each in node.client_list()), "the node has read it")

    subscriber.send_packed_command([slow[-1:] + b"".join(subscriber.pack_command("SUBSCRIBE", "news"))])
    publisher.send_command("PUBLISH", "news", "text")
    publisher.read_response()
    subscriber.send_command("PING")
    received = [subscriber.read_response() for _ in range(len(channels) + 2)]
    assert received[-1] == ["message", "news", "text"]
