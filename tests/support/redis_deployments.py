"""Temporary Redis deployments of each supported kind, and the `redis` settings that connect to them."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import trustme

from tests.support.ports import free_ports
from tests.support.redis_cluster import RedisCluster
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

KINDS = ("sentinel", "cluster", "tls", "sentinel+tls", "cluster+tls")
LOGIN = "app:pass,word@"
USER = (
    "app on >pass,word ~fastcore* &fastcore* +@read +@write +@pubsub +@connection +@scripting -@dangerous +time +info"
)
"""A user with the documented permissions."""


class RedisSentinel:
    """A primary, a replica and one Sentinel, which monitors them under the name "main"."""

    def __init__(self, directory: Path, tls: dict[str, str] | None = None):
        settings = {"repl-diskless-sync-delay": "0", **(tls or {})}
        for name in ("primary", "replica", "sentinel"):
            (directory / name).mkdir()
        self.primary, self.replica = (RedisServer(directory / name, settings) for name in ("primary", "replica"))
        replica = self.replica.client()
        replica.replicaof("127.0.0.1", self.primary.public_port)
        eventually(lambda: replica.info()["master_link_status"] == "up", "replication")
        monitor = f"sentinel monitor main 127.0.0.1 {self.primary.public_port} 1\n"
        self.sentinel = RedisServer(directory / "sentinel", tls or {}, sentinel=monitor)
        self.nodes = [self.primary, self.replica]
        self.settings = {"url": self.sentinel.url, "sentinel": "main"}

    def fail_over(self, *, crash: bool) -> None:
        """Promote the replica. Without `crash`, the old primary keeps accepting writes."""
        sentinel = self.sentinel.client()
        eventually(
            lambda: [each for each in sentinel.sentinel_slaves("main") if each["master-link-status"] == "ok"],
            "Sentinel knows the replica",
        )
        if crash:
            sentinel.sentinel_set("main", "down-after-milliseconds", 1500)
            self.primary.stop()
        else:
            # Keep Sentinel from demoting the old primary, as a partition would.
            self.primary.client().execute_command("ACL", "SETUSER", "default", "-slaveof", "-replicaof")
            sentinel.execute_command("SENTINEL", "FAILOVER", "main")
        eventually(lambda: sentinel.sentinel_masters()["main"]["port"] == self.replica.public_port, "the failover", 60)

    def close(self) -> None:
        for server in (self.sentinel, *self.nodes):
            server.close()


@contextlib.contextmanager
def deployment(kind: str, directory: Path) -> Iterator[dict[str, Any]]:
    """Run one of KINDS with a login, and yield its `redis` settings. The first Sentinel or seed node is down."""
    settings: dict[str, Any] = {}
    tls = {}
    if "tls" in kind:
        authority = trustme.CA()
        ca_file = str(directory / "ca.pem")
        pem = str(directory / "both.pem")
        authority.cert_pem.write_to_path(ca_file)
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
        settings = {"ca_file": ca_file, "certificate": pem}
        tls = {"tls-cert-file": pem, "tls-key-file": pem, "tls-ca-cert-file": ca_file, "tls-replication": "yes"}
    running: RedisSentinel | RedisCluster | RedisServer
    if "sentinel" in kind:
        running = RedisSentinel(directory, tls)
        running.sentinel.client().execute_command("ACL", "SETUSER", "default", "resetpass", ">other")
        nodes = running.nodes
        ports = [*free_ports(1), running.sentinel.public_port]
        settings["sentinel"] = {"master": "main", "password": "other"}
    elif "cluster" in kind:
        running = RedisCluster(directory, settings=tls and {**tls, "tls-cluster": "yes"})
        nodes = running.nodes
        ports = [*free_ports(1), running.nodes[0].public_port]
        settings["cluster"] = True
    else:
        running = RedisServer(directory, tls)
        nodes = [running]
        ports = [running.public_port]
    with contextlib.closing(running):
        for node in nodes:
            node.client().execute_command("ACL", "SETUSER", *USER.split(), "+cluster|slots")
            node.client().execute_command("ACL", "SETUSER", "default", "resetkeys")
        yield {**settings, "url": [f"{'rediss' if tls else 'redis'}://{LOGIN}127.0.0.1:{port}" for port in ports]}
