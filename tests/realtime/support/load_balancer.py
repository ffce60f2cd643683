"""Runs haproxy in front of several nodes."""

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.realtime.support.process import RealtimeProcess
from tests.support.ports import free_ports
from tests.support.postgres_server import binary
from tests.support.waiting import eventually

CONNECTIONS_MAX = 8000


@contextlib.contextmanager
def haproxy(directory: Path, nodes: list[RealtimeProcess]) -> Iterator[int]:
    """Run a load balancer that uses the nodes' readiness checks, and yield its port."""
    (port,) = free_ports(1)
    config = directory / "haproxy.cfg"
    config.write_text(
        f"global\n maxconn {CONNECTIONS_MAX}\n"
        "defaults\n mode http\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n option redispatch 1\n"
        " timeout check 20s\n"  # A node that is merely slow must not be taken out of rotation.
        f"listen realtime\n bind 127.0.0.1:{port}\n balance roundrobin\n option httpchk GET /readyz\n"
        + "".join(f" server node{node.port} 127.0.0.1:{node.port} check port {node.control}\n" for node in nodes)
    )

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([binary("haproxy"), "-db", "-f", config]) as process:
        try:
            eventually(is_listening, "haproxy listens")
            yield port
        finally:
            process.kill()
