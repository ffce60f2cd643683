"""The data that each release leaves on disk, which later releases must open.

    python -m tests.deploy.support.releases

This saves the data of the installed version in tests/deploy/releases/VERSION. Run it once for each release. The servers
are killed, so that the archives contain logs that need a replay. The checks must keep passing on the archives of all
releases, so nothing that they expect may expire.
"""

import base64
import contextlib
import importlib.metadata
import json
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import redis

from fastcore.lsm import Store
from fastcore_services.cli.main import main as fastcore
from tests.gateway.support.process import Gateway
from tests.kv.support.cluster import SMALL_LOG, KvCluster
from tests.kv.support.process import KvProcess
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.yjs_updates import Typist, text_of
from tests.support.postgres_server import PostgresServer, binary
from tests.support.processes import ROOT
from tests.support.waiting import eventually
from tests.tasks.support.broker_process import BrokerProcess

RELEASES = ROOT / "tests/deploy/releases"
YEAR_2100_MS = 4_102_444_800_000
API_KEY = "the-key-of-a-customer"
GATEWAY = """
auth: {providers: {customers: {api_keys: {consumers: true}}}}
plans: {paid: {quota: 1000/month}}
routes: [{path: /, auth: {providers: customers, claims: {plan: [paid]}}, respond: {status: 200}}]
"""
LIBRARY = "#!lua name=release\nredis.register_function('answer', function() return 42 end)"


class Subject(NamedTuple):
    """Each function takes the directory with the data. Its parent is free for settings and restored copies."""

    write: Callable[[Path], None]
    check: Callable[[Path], None]


def _call_with_key(gateway: Gateway, key: str) -> int:
    return gateway.request(f"GET / HTTP/1.1\r\nHost: a\r\nX-API-Key: {key}\r\n\r\n".encode()).status


def write_gateway(data: Path) -> None:
    gateway = Gateway(data.parent, GATEWAY, state=data, token=True)
    consumers = data.parent / "consumers.jsonl"
    consumers.write_text(json.dumps({"name": "acme", "plan": "paid", "keys": [{"key": API_KEY}]}))
    gateway.write(GATEWAY + f"control_token: {gateway.authorization['Authorization'].split()[1]}\n")
    assert fastcore(["gateway", "consumers", "load", str(consumers), "-c", str(gateway.file)]) == 0
    eventually(lambda: _call_with_key(gateway, API_KEY) == 200)
    gateway.stop()


def check_gateway(data: Path) -> None:
    gateway = Gateway(data.parent, GATEWAY, state=data)
    try:
        assert (_call_with_key(gateway, API_KEY), _call_with_key(gateway, "another-key")) == (200, 401)
    finally:
        gateway.stop()


def _push_jobs(broker: BrokerProcess, prefix: str) -> None:
    with broker.connect("worker") as peer:
        peer.push(f"{prefix}-done")
        assert peer.fetch("default") and peer.call("ACK", {"jid": f"{prefix}-done"}) == "OK"
        peer.push(f"{prefix}-ready", queue=prefix, args=[{"name": "Zoë", "size": 2**53}])
        peer.push(f"{prefix}-scheduled", at="2100-01-01T00:00:00Z")
    broker.request("PUT", f"/schedules/{prefix}", {"cron": "0 0 1 1 *", "job": {"jobtype": "t", "args": []}})
    broker.request("PUT", f"/schedules/{prefix}/pause", {})


def _check_jobs(broker: BrokerProcess, *prefixes: str) -> None:
    try:
        counts = broker.counts()
        assert (counts["ready"], counts["scheduled"]) == (len(prefixes), len(prefixes))
        with broker.connect("worker") as peer:
            for prefix in prefixes:
                job = peer.fetch(prefix)
                assert job and (job["jid"], job["args"]) == (f"{prefix}-ready", [{"name": "Zoë", "size": 2**53}])
                assert peer.call("ACK", {"jid": job["jid"]}) == "OK"
                assert f'"{prefix}"' in json.dumps(broker.get("/schedules"))
    finally:
        broker.stop()


def write_tasks(data: Path) -> None:
    broker = BrokerProcess(data / "store")
    _push_jobs(broker, "first")
    assert fastcore(["tasks", "backup", str(data / "backups"), "-c", str(broker.file)]) == 0
    _push_jobs(broker, "second")
    broker.kill()
    broker.file.unlink()


def check_tasks(data: Path) -> None:
    _check_jobs(BrokerProcess(data / "store"), "first", "second")
    assert fastcore(["tasks", "restore", str(data / "backups"), "--data", str(data.parent / "restored")]) == 0
    _check_jobs(BrokerProcess(data.parent / "restored"), "first")


def _write_document(server: RealtimeProcess) -> None:
    typist = Typist()
    for text in "hello", " world":
        server.api("collab_write", room="notes", update=base64.b64encode(typist.write(text)).decode())
    server.kill()


def _check_document(server: RealtimeProcess) -> None:
    try:
        assert text_of(base64.b64decode(server.api("collab_read", room="notes")["update"])) == "hello world"
    finally:
        server.stop()


def write_realtime(data: Path) -> None:
    _write_document(RealtimeProcess(data.parent, f"collab: {{directory: {data}}}\n", workers=1))


def check_realtime(data: Path) -> None:
    _check_document(RealtimeProcess(data.parent, f"collab: {{directory: {data}}}\n", workers=1))


@contextlib.contextmanager
def _database() -> Iterator[str]:
    with contextlib.closing(PostgresServer()) as server:
        yield f"postgresql://tester@127.0.0.1:{server.port}/postgres"


def write_postgres(data: Path) -> None:
    with _database() as url:
        broker = BrokerProcess(data.parent / "unused", f"store: {url}\n")
        _push_jobs(broker, "first")
        broker.kill()
        _write_document(RealtimeProcess(data.parent, f"collab: {{store: '{url}'}}\n", workers=1))
        subprocess.run([binary("pg_dump"), "--no-owner", "-Fc", "-f", data / "dump", url], check=True)


def check_postgres(data: Path) -> None:
    with _database() as url:
        subprocess.run([binary("pg_restore"), "--no-owner", "--exit-on-error", "-d", url, data / "dump"], check=True)
        _check_jobs(BrokerProcess(data.parent / "unused", f"store: {url}\n"), "first")
        _check_document(RealtimeProcess(data.parent, f"collab: {{store: '{url}'}}\n", workers=1))


def _write_keys(client: redis.Redis, prefix: str) -> None:
    """Write each type in its compact and in its large encoding."""
    for size in 3, 600:
        key = f"{prefix}:{size}"
        members = [f"member {number}" for number in range(size)]
        client.set(f"{key}:string", "x" * size, pxat=YEAR_2100_MS)
        client.rpush(f"{key}:list", *members)
        client.sadd(f"{key}:set", *members)
        client.sadd(f"{key}:integers", *range(size))
        client.hset(f"{key}:hash", mapping=dict.fromkeys(members, "value"))
        client.hpexpireat(f"{key}:hash", YEAR_2100_MS, members[1])
        client.zadd(f"{key}:scores", {member: number / 2 for number, member in enumerate(members)})
    client.xadd(f"{prefix}:stream", {"field": "value"}, id="1-1")
    client.xgroup_create(f"{prefix}:stream", "group", id="0")
    client.xreadgroup("group", "consumer", {f"{prefix}:stream": ">"})
    client.eval("return redis.call('INCRBY', KEYS[1], 7)", 1, f"{prefix}:counter")
    client.function_load(LIBRARY, replace=True)


def _check_keys(node: KvProcess, *prefixes: str) -> None:
    with node.client(protocol=2) as client:
        assert client.dbsize() == 14 * len(prefixes) and client.fcall("answer", 0) == 42
        for prefix in prefixes:
            for size in 3, 600:
                key = f"{prefix}:{size}"
                members = [f"member {number}" for number in range(size)]
                assert (client.get(f"{key}:string"), client.pexpiretime(f"{key}:string")) == ("x" * size, YEAR_2100_MS)
                assert client.lrange(f"{key}:list", 0, -1) == client.zrange(f"{key}:scores", 0, -1) == members
                assert client.smembers(f"{key}:set") == set(members) and client.scard(f"{key}:integers") == size
                assert client.hgetall(f"{key}:hash") == dict.fromkeys(members, "value")
                assert client.hpexpiretime(f"{key}:hash", *members[:2]) == [-1, YEAR_2100_MS]
            assert client.xrange(f"{prefix}:stream") == [("1-1", {"field": "value"})]
            assert client.xpending(f"{prefix}:stream", "group")["pending"] == 1
            assert client.get(f"{prefix}:counter") == "7"


def write_kv(data: Path) -> None:
    node = KvProcess(data.parent, SMALL_LOG, data / "store")
    with node.client() as client:
        _write_keys(client, "first")
        client.save()
        assert fastcore(["kv", "backup", str(data / "backup"), "--port", str(node.port)]) == 0
        _write_keys(client, "second")
    node.kill()


def check_kv(data: Path) -> None:
    with contextlib.ExitStack() as stack:
        stack.callback((node := KvProcess(data.parent, SMALL_LOG, data / "store")).stop)
        _check_keys(node, "first", "second")
        stack.callback((empty := KvProcess(data.parent, SMALL_LOG)).stop)
        assert fastcore(["kv", "restore", str(data / "backup"), "--port", str(empty.port)]) == 0
        _check_keys(empty, "first")


def write_kv_replicated(data: Path) -> None:
    cluster = KvCluster(data.parent, replicated=True)
    with cluster.leader().client() as client:
        _write_keys(client, "first")
        client.save()
        _write_keys(client, "second")
    cluster.kill()
    for number, node in cluster.nodes.items():
        node.data.rename(data / str(number))


def check_kv_replicated(data: Path) -> None:
    cluster = KvCluster(data.parent, replicated=True, start=False)
    for number, node in cluster.nodes.items():
        (data / str(number)).rename(node.data)
    cluster._in_parallel(KvProcess.start, cluster.nodes.values())
    try:
        for node in cluster.nodes.values():
            _check_keys(node, "first", "second")
    finally:
        cluster.stop()


def write_lsm(data: Path) -> None:
    with Store(data) as store:
        for number in range(1000):
            store.put(b"%04d" % number, b"value %d" % number)
        store.flush()
        store.delete(b"0007")


def check_lsm(data: Path) -> None:
    with Store(data) as store:
        assert list(store.scan()) == [(b"%04d" % number, b"value %d" % number) for number in range(1000) if number != 7]


SUBJECTS = {
    "gateway": Subject(write_gateway, check_gateway),
    "tasks": Subject(write_tasks, check_tasks),
    "realtime": Subject(write_realtime, check_realtime),
    "postgres": Subject(write_postgres, check_postgres),
    "kv": Subject(write_kv, check_kv),
    "kv-replicated": Subject(write_kv_replicated, check_kv_replicated),
    "lsm": Subject(write_lsm, check_lsm),
}


def main() -> None:
    release = RELEASES / importlib.metadata.version("fastcore-services")
    release.mkdir(parents=True, exist_ok=True)
    for name, subject in SUBJECTS.items():
        with tempfile.TemporaryDirectory() as directory:
            (data := Path(directory, "data")).mkdir()
            subject.write(data)
            file = release / f"{name}.tar.gz"
            subprocess.run(["tar", "-czf", file, "--owner=0", "--group=0", "-C", directory, "data"], check=True)
        print(f"{file}: {file.stat().st_size:,} bytes")


if __name__ == "__main__":
    main()
