"""In a Redis Cluster, commands and publications reach a worker on different connections, and must keep their order."""

import contextlib
from pathlib import Path

from fastcore_services.realtime.core.messages import push
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.redis_cluster import RedisCluster
from tests.support.relay import Relay

CHANNEL = "distant"  # The second shard owns its slot, and the first one that of the commands.


def test_commands_do_not_overtake_publications_from_a_distant_shard(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(contextlib.closing(RedisCluster(tmp_path)))
        shard = cluster.nodes[1].client()
        relay = stack.enter_context(contextlib.closing(Relay(cluster.nodes[1].port, latency=0.1)))
        shard.config_set("cluster-announce-port", relay.port)
        settings = f"{TOKENS}redis: {{urls: 'redis://127.0.0.1:{relay.port}', cluster: true, timeout: 10s}}\n"
        server = RealtimeProcess(tmp_path, settings, workers=1, environment=ENVIRONMENT)
        stack.callback(server.stop)
        client = stack.enter_context(server.connect(token=signed(sub="ann", channels=[CHANNEL])))

        def publish_nearby(data: str) -> None:
            """Publish like a node beside the shard, which gets its reply long before the server gets the message."""
            message = push(CHANNEL, "pub", b'{"data":"%s"}' % data.encode())
            assert shard.execute_command("SPUBLISH", f"fastcore{{:{CHANNEL}}}", b"0 0 0\n" + message) == 1

        publish_nearby("farewell")
        server.api("unsubscribe", user="ann", channel=CHANNEL)
        assert client.push().get("pub") == {"data": "farewell"}
        assert "unsubscribe" in client.push()

        publish_nearby("secret")
        server.api("subscribe", user="ann", channel=CHANNEL)
        publish_nearby("welcome")
        assert "subscribe" in client.push()
        assert client.push()["pub"] == {"data": "welcome"}
