"""Highly available deployments of each store that can be the real-time server's backbone, and their faults.

The first address in each deployment's settings belongs to a process that `kill` or `freeze` affects.
"""

import contextlib
import json
import os
import signal
from pathlib import Path
from typing import Any

from fastcore.hashing import crc16_slot
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.redis_cluster import SLOTS, RedisCluster
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

FAULTS = ("kill", "switch_over", "freeze")
ALL = bool(os.environ.get("FASTCORE_ALL_BACKBONES"))
"""Whether the chaos tests combine every backbone with every fault."""
FAILURE_MS = 2000  # The silence after which Redis regards a primary as failed.


def url(node: RedisServer | KvProcess) -> str:
    return f"redis://127.0.0.1:{node.port}"


class Backbone:
    """A running deployment. `kill`, `switch_over` and `freeze` start a failover, and may return before it ends."""

    settings: dict[str, Any]
    keeps_history = False
    """Whether subscribers can recover across a failover."""

    def __init__(self) -> None:
        self._stack = contextlib.ExitStack()

    @property
    def yaml(self) -> str:
        return f"redis: {json.dumps(self.settings)}\n"

    def kill(self) -> None:
        raise NotImplementedError

    def switch_over(self) -> None:
        raise NotImplementedError

    def freeze(self) -> None:
        raise NotImplementedError

    def thaw(self) -> None:
        """Resume the frozen processes. The former primary does not know yet that it has been replaced."""
        raise NotImplementedError

    def close(self) -> None:
        self._stack.close()


class Sentinel(Backbone):
    """A Redis primary, a replica and three Sentinels."""

    def __init__(self, directory: Path):
        super().__init__()

        def start(name: str, settings: dict[str, str], sentinel: str = "") -> RedisServer:
            (directory / name).mkdir()
            return self._stack.enter_context(contextlib.closing(RedisServer(directory / name, settings, sentinel)))

        self.primary = start("primary", {"repl-diskless-sync-delay": "0"})
        self.replica = start("replica", {})
        replica = self.replica.client()
        replica.replicaof("127.0.0.1", self.primary.port)
        eventually(lambda: replica.info()["master_link_status"] == "up", "replication")
        monitor = (
            f"sentinel monitor main 127.0.0.1 {self.primary.port} 2\nsentinel failover-timeout main {2 * FAILURE_MS}\n"
        )
        self._sentinels = [start(f"sentinel-{number}", {}, monitor) for number in range(3)]
        self.settings = {"url": [url(each) for each in self._sentinels], "sentinel": "main"}

    def _await_discovery(self) -> None:
        for client in (sentinel.client() for sentinel in self._sentinels):
            eventually(
                lambda client=client: (
                    len(client.sentinel_sentinels("main")) == 2
                    and [each for each in client.sentinel_slaves("main") if each["master-link-status"] == "ok"]
                ),
                "the Sentinel knows the replica and the other Sentinels",
            )

    def _detect_failure(self) -> None:
        """Shorten the default failure timeout. Doing so earlier would let a busy machine cause a failover."""
        for sentinel in self._sentinels[1:]:
            sentinel.client().sentinel_set("main", "down-after-milliseconds", FAILURE_MS // 2)

    def kill(self) -> None:
        self._await_discovery()
        self._sentinels[0].stop()
        self.primary.stop()
        self._detect_failure()

    def switch_over(self) -> None:
        self._await_discovery()
        # The workers query the first Sentinel, which learns of the failover later than the one that performs it.
        first = self._sentinels[0].client()
        self._sentinels[-1].client().execute_command("SENTINEL", "FAILOVER", "main")
        eventually(lambda: first.sentinel_master("main")["port"] == self.replica.port, "the failover")

    def freeze(self) -> None:
        self._await_discovery()
        self._sentinels[0].freeze()
        self.primary.freeze()
        self._detect_failure()

    def thaw(self) -> None:
        self._sentinels[0].thaw()
        self.primary.thaw()


class Cluster(Backbone):
    """A Redis Cluster of three primaries. The one that carries the control commands has a replica, and fails."""

    def __init__(self, directory: Path):
        super().__init__()
        cluster = RedisCluster(directory, 3, {"cluster-node-timeout": str(FAILURE_MS)})
        self._stack.callback(cluster.close)
        self._primary = cluster.nodes[crc16_slot("fastcore{:\x00workers}") * 3 // SLOTS]
        others = [node for node in cluster.nodes if node is not self._primary]
        self._replica = cluster.add_replica(self._primary)
        for client in (node.client(decode_responses=True) for node in others):
            eventually(lambda client=client: "slave" in str(client.execute_command("CLUSTER", "NODES")), "gossip")
        self.settings = {"url": [url(self._primary), url(others[0])], "cluster": True}

    def kill(self) -> None:
        self._primary.stop()

    def switch_over(self) -> None:
        replica = self._replica.client()
        replica.execute_command("CLUSTER", "FAILOVER")
        eventually(lambda: replica.info()["role"] == "master", "the failover")

    def freeze(self) -> None:
        self._primary.freeze()

    def thaw(self) -> None:
        self._primary.thaw()


class Kv(Backbone):
    """Three fastcore KV nodes, of which the one with the most leaderships fails.

    Args:
        access: "sharded", or the way to reach replicated nodes: "sentinel", or "follower" for a single follower.
    """

    keeps_history = True

    def __init__(self, directory: Path, access: str):
        super().__init__()
        cluster = KvCluster(directory, groups=6, replicated=access != "sharded")
        self._stack.callback(cluster.kill)
        cluster.wait_until_balanced()
        self._leader, *others = sorted(cluster.running, key=lambda node: -node.get("/status")["led_groups"])
        urls = [url(node) for node in (self._leader, *others)]
        self.settings = {
            "sharded": {"url": urls, "cluster": True},
            "sentinel": {"url": urls, "sentinel": "mymaster"},
            "follower": {"url": urls[-1]},
        }[access]

    def kill(self) -> None:
        self._leader.kill()

    def switch_over(self) -> None:
        self._leader.stop()
        self._leader.start()  # In a sharded cluster, the node then gets slots back.

    def freeze(self) -> None:
        os.killpg(self._leader.process.pid, signal.SIGSTOP)

    def thaw(self) -> None:
        os.killpg(self._leader.process.pid, signal.SIGCONT)


KINDS = ("sentinel", "cluster", "kv-sharded", "kv-sentinel", "kv-follower")


def start(kind: str, directory: Path) -> contextlib.closing[Backbone]:
    """Start one of KINDS in `directory`."""
    if kind.startswith("kv-"):
        return contextlib.closing(Kv(directory, kind.removeprefix("kv-")))
    return contextlib.closing(Sentinel(directory) if kind == "sentinel" else Cluster(directory))
