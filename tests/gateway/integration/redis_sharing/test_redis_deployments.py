"""G23, G32: gateways on Sentinel, Cluster and TLS, and during failovers and outages."""

import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import gevent.socket
import pytest

from fastcore.hashing import crc16_slot
from fastcore.resp import pack_many
from fastcore_services.common.clients.redis import Client, Deployment, RedisUnavailableError, script_hash
from fastcore_services.common.config.redis import RedisConnection
from tests.gateway.support.fleet import (
    Fleet,
    accepts,
    check_sharing,
    fetch,
    new_path,
    new_token,
    operations,
    purge,
    revoke,
    settle,
    store,
)
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.redis_cluster import RedisCluster
from tests.support.redis_deployments import KINDS, RedisSentinel, deployment
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.stock_gunicorn import StockGunicorn
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full


@contextlib.contextmanager
def traffic(*gateways: Gateway) -> Iterator[None]:
    """Send authenticated, rate-limited cache misses during the `with` block. All must succeed."""
    done = threading.Event()
    header = f"Authorization: Bearer {new_token()}"

    def send(gateway: Gateway) -> None:
        while not done.wait(0.01):
            fetch(gateway, f"/me{new_path()}", header)

    with ThreadPoolExecutor() as pool:
        results = pool.map(send, gateways)
        try:
            yield
        finally:
            done.set()
        list(results)


@pytest.mark.parametrize("kind", KINDS)
def test_every_feature_works_on_each_kind_of_deployment(tmp_path: Path, kind: str) -> None:
    with deployment(kind, tmp_path) as redis, Fleet(tmp_path) as fleet:
        a = fleet.start(redis)
        b = fleet.start(redis)
        check_sharing(a, b)
        assert [each.request(get("/limited")).status for each in (a, b, a, b)] == [200, 200, 429, 429]
        assert "pass,word" not in f"{a.log}{a.get('/config')}"


def test_untrusted_redis_certificate_is_refused(tmp_path: Path) -> None:
    with deployment("tls", tmp_path) as redis, Fleet(tmp_path) as fleet:
        fleet.start({**redis, "ca_file": None}, ready=False).wait_log("CERTIFICATE_VERIFY_FAILED")


@pytest.mark.parametrize("crash", [True, pytest.param(False, marks=pytest.mark.full)])
def test_no_request_fails_during_a_sentinel_failover(tmp_path: Path, crash: bool) -> None:
    with contextlib.closing(RedisSentinel(tmp_path)) as redis, Fleet(tmp_path) as fleet:
        a = fleet.start(redis.settings)
        b = fleet.start(redis.settings)
        check_sharing(a, b)
        resets = {each: each.metrics()["cache_resets_total"] for each in (a, b)}
        with traffic(a, b):
            redis.fail_over(crash=crash)
            eventually(lambda: all(each.metrics()["cache_resets_total"] > n for each, n in resets.items()))
            settle(a, b)
        check_sharing(b, a)
        assert [each.request(get("/limited")).status for each in (a, b, a, b)] == [200, 200, 429, 429]


def test_sharing_continues_after_a_slot_migration(tmp_path: Path) -> None:
    with contextlib.closing(RedisCluster(tmp_path)) as cluster, Fleet(tmp_path) as fleet:
        a, b = (fleet.start({"url": cluster.url, "cluster": True}) for _ in range(2))
        with traffic(a, b):
            cluster.move(crc16_slot("purges"), 0.2)
        check_sharing(a, b)


def test_sharing_continues_after_the_only_seed_node_fails_over(tmp_path: Path) -> None:
    with contextlib.closing(RedisCluster(tmp_path)) as cluster, Fleet(tmp_path) as fleet:
        seed = cluster.nodes[1]  # It has the slot of the purges.
        replica = cluster.add_replica(seed)
        a, b = (fleet.start({"url": seed.url, "cluster": True}) for _ in range(2))
        check_sharing(a, b)
        with traffic(a, b):
            seed.stop()
            eventually(lambda: all(each.metrics()["redis_unavailable"] == 2 for each in (a, b)), "the outage")
            replica.client().execute_command("CLUSTER", "FAILOVER", "TAKEOVER")
            settle(a, b)
        check_sharing(b, a)


def test_cluster_counts_as_unavailable_while_any_primary_is_down(tmp_path: Path) -> None:
    with contextlib.closing(RedisCluster(tmp_path)) as cluster:
        settings = [RedisConnection(url=cluster.url, cluster=True, prefix=prefix) for prefix in "abcd"]
        clients = [Client(Deployment(each), SECONDS) for each in settings]
        for client in clients:
            client.probe()
        cluster.nodes[1].stop()
        for client in clients:
            with pytest.raises(RedisUnavailableError):
                client.probe()


def test_script_calls_run_once_and_in_order_on_their_nodes_before_and_after_a_slot_has_moved(tmp_path: Path) -> None:
    script = "return {KEYS[1], redis.call('INCR', KEYS[1])}"
    keys = [b"%d" % number for number in range(3000)]
    scripts = {script_hash(script): script}
    calls = pack_many(("EVALSHA", *scripts, 1, key) for key in keys)
    with contextlib.closing(RedisCluster(tmp_path)) as cluster:
        client = Client(Deployment(RedisConnection(url=cluster.url, cluster=True)), SECONDS)
        for count in 1, 2, 3:
            assert client.evaluate(calls, len(keys), scripts) == [[key, count] for key in keys]
            cluster.move(crc16_slot(keys[count]), 0)


def test_deadline_ends_a_call_to_an_unresponsive_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with contextlib.closing(RedisCluster(tmp_path, nodes=1)) as cluster:
        monkeypatch.setattr("socket.socket", gevent.socket.socket)
        client = Client(Deployment(RedisConnection(url=cluster.url, cluster=True)), SECONDS)
        client.probe()
        cluster.nodes[0].freeze()
        with pytest.raises(RedisUnavailableError, match="no reply within"):
            client.execute(("INCR", "a"), deadline=0.05)
        cluster.nodes[0].thaw()
        assert client.execute(("GET", "b")) == [None], "the late reply must be discarded"


def test_purged_entry_does_not_return_with_an_old_snapshot_of_redis(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as server, Fleet(tmp_path) as fleet:
        a = fleet.start({"url": server.url})
        path = new_path()
        credential = new_token()
        body = store(a, path)
        server.client().save()
        purge(a, tag=path)
        revoke(a, token=credential)
        server.stop()
        server.start()
        b = fleet.start({"url": server.url})
        assert fetch(b, path).body != body
        assert not accepts(b, credential)


def test_gateway_works_locally_during_each_kind_of_outage(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as server, Fleet(tmp_path) as fleet:
        a, b = (fleet.start({"url": server.url, "timeout": "1s"}) for _ in range(2))
        client = server.client()
        credential = new_token()
        revoke(b, token=credential)
        eventually(lambda: not accepts(a, credential))
        for begin, end, carries_purges in (
            (lambda: client.config_set("maxmemory", 1), lambda: client.config_set("maxmemory", 0), True),
            (lambda: client.replicaof("127.0.0.1", 1), lambda: client.replicaof("NO", "ONE"), False),
            (server.freeze, server.thaw, False),
            (server.stop, server.start, False),
        ):
            begin()
            with traffic(a):
                eventually(lambda: a.metrics()["limit_redis_unreachable"], "the outage of the rate limits")
                eventually(lambda: a.metrics()['redis_unavailable{feature="cache"}'], "the outage of the cache")
            path = new_path()
            skipped = operations(a, "skipped")
            assert fetch(a, path).body == fetch(a, path).body
            assert operations(a, "skipped") == skipped + 2, "neither the lookup nor the store may wait for Redis"
            assert not accepts(a, credential) and a.get("/readyz")[0] == 200
            purge(a, tag=path, shared=carries_purges)
            revoke(a, sub="unused-subject")
            end()
            check_sharing(a, b)


def test_stock_gunicorn_starts_during_an_outage_and_keeps_unshared_changes_across_a_reload(tmp_path: Path) -> None:
    with (
        contextlib.closing(RedisServer(tmp_path)) as server,
        contextlib.closing(Relay(server.port)) as relay,
        Fleet(tmp_path) as fleet,
    ):
        a = fleet.start({"url": server.url})
        path = new_path()
        credential = new_token()
        relay.cut()
        b = Gateway(tmp_path, fleet.settings({"url": f"redis://127.0.0.1:{relay.port}"}))
        b.stop()  # From here on, `b` is only a client for the ports of its config file.
        stock = StockGunicorn("gateway", b.file, b.control, ["-b", f"127.0.0.1:{b.port}"])
        fleet.callback(stock.stop)
        relay.restore()
        settle(b, a)
        body = store(a, path)
        relay.cut()
        purge(b, tag=path, shared=False)
        revoke(b, token=credential)
        stock.reload()
        relay.restore()
        eventually(lambda: fetch(a, path).body != body and not accepts(a, credential), "the changes are shared")
        check_sharing(a, b)


def test_purge_is_shared_after_reloads_have_removed_and_restored_redis(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as server, Fleet(tmp_path) as fleet:
        a = fleet.start({"url": server.url})
        path = new_path()
        settings = fleet.settings({"url": server.url})

        def reload(text: str) -> None:
            worker = a.worker
            a.write(text)
            eventually(lambda: not Path(f"/proc/{worker}").exists(), "the old worker has exited")

        settle(a)
        body = store(a, path)
        reload(settings.replace("\nredis:", "\n# redis:").replace("shared: true", "shared: false"))
        assert a.request(get(path, method="DELETE")).status == 200
        reload(settings)
        settle(a)
        assert fetch(a, path).body != body


def test_shutdown_with_unsent_purges_logs_a_warning(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as server, Fleet(tmp_path) as fleet:
        a = fleet.start({"url": server.url})
        server.stop()
        assert a.request(get(new_path(), method="DELETE")).status == 200
        a.stop()
        assert "stopping with unsent purges" in "".join(a.log)
