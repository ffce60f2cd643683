"""A stopping node serves or refuses each new connection. One that waited in the backlog would be reset in the end."""

import socket
import time
from pathlib import Path

import pytest
import redis

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.waiting import SECONDS, eventually

ELECTION_SECONDS = 0.75
"""The default of `timeouts.election`."""


def is_refused(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port), SECONDS).close()
    except ConnectionRefusedError:
        return True
    except ConnectionResetError:  # The listener has closed during this attempt.
        pass
    return False


def check_refusal_during_drain(node: KvProcess) -> None:
    """Keep the node from exiting with an unfinished HTTP request, and check that its ports close meanwhile."""
    request = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n"
    with socket.create_connection(("127.0.0.1", node.control), SECONDS) as unfinished:
        unfinished.sendall(request + b"\r\n" + request)
        unfinished.recv(1, socket.MSG_PEEK)
        node.process.terminate()
        eventually(lambda: is_refused(node.port), "the client port to close")
        eventually(lambda: is_refused(node.control), "the control port to close")
        unfinished.sendall(b"\r\n")
        with unfinished.makefile("rb") as responses:
            assert responses.read().count(b"HTTP/1.1 200") == 2


def test_standalone_node_refuses_connections_while_it_drains(tmp_path: Path) -> None:
    node = KvProcess(tmp_path)
    try:
        check_refusal_during_drain(node)
    finally:
        node.kill()


@pytest.mark.full
def test_replicated_node_refuses_connections_once_it_has_dismissed_its_clients(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, replicated=True)
    try:
        check_refusal_during_drain(cluster.followers()[0])
    finally:
        cluster.kill()


@pytest.mark.full
def test_sharded_node_serves_new_connections_for_as_long_as_it_redirects(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path)
    try:
        leaving = cluster.followers()[0]
        with leaving.client() as old:
            old.ping()
            leaving.process.terminate()
            # By then, a node in replicated mode would have stopped accepting.
            until = time.monotonic() + 3 * ELECTION_SECONDS
            while time.monotonic() < until:
                with pytest.raises(redis.exceptions.MovedError):
                    old.get("one slot")
                with leaving.client() as new, pytest.raises(redis.exceptions.MovedError):
                    new.get("another slot")
    finally:
        cluster.kill()
