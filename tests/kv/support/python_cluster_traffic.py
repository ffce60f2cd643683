"""Steady traffic from a Python Redis Cluster client with default settings. Arguments: `redis-py|valkey-glide HOST:PORT...`.

cluster_traffic.py describes what it does and prints.
"""

import itertools
import json
import os
import select
import sys
import time
from typing import Any

KEYS = 1000
PAUSE_SECONDS = 0.01
PASSWORD = os.environ.get("KV_PASSWORD")

Address = tuple[str, int]


def connect_redis_py(addresses: list[Address]) -> Any:
    from redis.cluster import ClusterNode, RedisCluster

    return RedisCluster(startup_nodes=[ClusterNode(host, port) for host, port in addresses], password=PASSWORD)


def connect_glide(addresses: list[Address]) -> Any:
    from glide_sync import (
        GlideClusterClient,
        GlideClusterClientConfiguration,
        Logger,
        LogLevel,
        NodeAddress,
        ServerCredentials,
    )

    Logger.init(LogLevel.OFF)  # It would log to standard output.
    nodes = [NodeAddress(host, port) for host, port in addresses]
    credentials = ServerCredentials(PASSWORD) if PASSWORD else None
    return GlideClusterClient.create(GlideClusterClientConfiguration(nodes, credentials=credentials))


def main(library: str, *arguments: str) -> None:
    addresses = [(host, int(port)) for host, port in (argument.split(":") for argument in arguments)]
    client = connect_redis_py(addresses) if library == "redis-py" else connect_glide(addresses)
    for count in itertools.count():
        key = f"{library}:{count % KEYS}"
        began = time.monotonic()
        try:
            outcome = {"value": client.incr(key)}
        except Exception as error:
            outcome = {"error": repr(error)}
        print(json.dumps({"key": key, "seconds": time.monotonic() - began, **outcome}), flush=True)
        is_input_closed, _, _ = select.select([sys.stdin], [], [], PAUSE_SECONDS)
        if is_input_closed:
            return


if __name__ == "__main__":
    main(*sys.argv[1:])
