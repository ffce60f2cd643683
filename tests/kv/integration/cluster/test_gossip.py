"""The gossip protocol over real UDP sockets."""

import random
from collections.abc import Iterator

import gevent
import pytest
from gevent import select, socket
from gevent.event import Event
from gevent.queue import Queue

from fastcore_services.kv.cluster.gossip import transport
from fastcore_services.kv.cluster.gossip.authentication import MAC, Greeting, mac
from fastcore_services.kv.cluster.gossip.membership import DEFAULT_OPTIONS, Changed, Membership
from fastcore_services.kv.cluster.gossip.transport import Gossip, bind_socket
from fastcore_services.kv.cluster.gossip.updates import ALIVE, LEFT, Profile
from fastcore_services.kv.cluster.probe import probe_node

QUICK = DEFAULT_OPTIONS._replace(interval=0.1, timeout=0.05)
SECRET = b"sixteen bytes or more"


class ObservedGossip(Gossip):
    """A gossip endpoint that lets a test wait for membership changes."""

    def __init__(self, node: int, seeds: list[int], host: str = "127.0.0.1", secret: bytes = SECRET):
        sock = bind_socket(host, 0)
        self.port = sock.getsockname()[1]
        addresses = [("localhost", port) for port in seeds]
        member = Membership(node, Profile("127.0.0.1", self.port), random.Random(node), seeds=addresses, options=QUICK)
        self.membership_changed = Event()
        self.outsiders = Queue()
        super().__init__(sock, member, [secret], self._signal_change, lambda datagram, _: self.outsiders.put(datagram))
        self.start()

    def _signal_change(self, changed: Changed) -> None:
        self.membership_changed.set()

    def wait_for(self, states: dict[int, int]) -> None:
        with gevent.Timeout(20):
            while {node: update.state for node, update in self.member.members.items()} != states:
                self.membership_changed.wait()
                self.membership_changed.clear()


@pytest.fixture
def started() -> Iterator[list[ObservedGossip]]:
    running: list[ObservedGossip] = []
    yield running
    for member in running:
        member.stop()


@pytest.mark.parametrize("host", ["127.0.0.1", "::"])
def test_gossip_spreads_membership_changes_to_every_member(started, host):
    started.append(first := ObservedGossip(1, [], host))
    started.append(second := ObservedGossip(2, [first.port], host))
    started.append(third := ObservedGossip(3, [first.port], host))
    for member in started:
        member.wait_for({1: ALIVE, 2: ALIVE, 3: ALIVE})
    started.remove(second)
    second.stop()
    for member in (first, third):
        member.wait_for({1: ALIVE, 2: LEFT, 3: ALIVE})


def test_unauthenticated_and_malformed_datagrams_are_rejected(started):
    started.append(member := ObservedGossip(1, []))
    started.append(intruder := ObservedGossip(2, [member.port], secret=b"another secret that is long"))
    body = b"no message"
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock, gevent.Timeout(20):
        for packet in (b"", b"x" * 2000, mac(SECRET, body) + body, mac(SECRET, b"\x91\xa1\xff") + b"\x91\xa1\xff"):
            assert len(mac(SECRET, body)) == MAC
            before = member.refused
            sock.sendto(packet, ("127.0.0.1", member.port))
            while member.refused == before:
                gevent.sleep(0.01)
        while member.refused < 8:  # The node with the wrong secret keeps retrying.
            gevent.sleep(0.01)
    assert set(member.member.members) == {1} and set(intruder.member.members) == {2}


def test_short_secret_is_rejected():
    with bind_socket("127.0.0.1", 0) as sock, pytest.raises(ValueError, match="at least 16 bytes"):
        Gossip(sock, Membership(1, Profile("127.0.0.1", 1), random.Random(1)), [SECRET, b"short"], print)


def test_message_to_an_unresolvable_host_is_counted_as_unsent(started, monkeypatch):
    started.append(member := ObservedGossip(1, []))

    def unknown(*_args: object, **_kwargs: object) -> None:
        raise socket.gaierror("unknown")

    monkeypatch.setattr("fastcore_services.kv.cluster.gossip.transport.socket.getaddrinfo", unknown)
    member.member.seeds = [("nowhere", 1)]
    with gevent.Timeout(20):
        while not member.unsent:
            gevent.sleep(0.01)


def test_node_outside_any_cluster_responds_only_to_probes_with_the_right_secret(started):
    started.append(member := ObservedGossip(1, []))
    pool = gevent.get_hub().threadpool
    assert pool.apply(probe_node, (("localhost", member.port), SECRET)) == (None, "127.0.0.1")
    with pytest.raises(TimeoutError):
        pool.apply(probe_node, (("localhost", member.port), b"another secret that is long"))


def test_gossip_from_another_cluster_does_not_change_membership(started):
    started.append(member := ObservedGossip(1, []))
    started.append(outsider := ObservedGossip(2, [member.port]))
    member.cluster_id = "a" * 32
    outsider.cluster_id = "b" * 32
    assert member.outsiders.get(timeout=20).cluster_id == "b" * 32
    assert set(member.member.members) == {1} and set(outsider.member.members) == {2}


def test_flood_of_unauthenticated_datagrams_does_not_block_the_event_loop(started, monkeypatch):
    """The socket always has another datagram, so receiving never has to wait."""
    limit = 200_000
    receive = socket.socket.recvfrom
    flooding = Event()

    def flooded(sock, size):
        flooding.set()
        return (b"x" * 1000, ("127.0.0.1", 1)) if member.refused < limit else receive(sock, size)

    monkeypatch.setattr(socket.socket, "recvfrom", flooded)
    started.append(member := ObservedGossip(1, []))
    assert flooding.wait(20)
    assert 0 < member.refused < limit


def test_changed_address_is_used_after_the_resolve_interval_and_survives_a_dns_outage(started, monkeypatch):
    def resolve(_host: str, port: int, *_args: object, **_kwargs: object) -> list[tuple[object, ...]]:
        if not record:
            raise socket.gaierror("temporary failure")
        return [(None, None, None, "", (record, port))]

    def send_until_received(peer: socket.socket) -> None:
        with gevent.Timeout(20):
            while not select.select([peer], [], [], 0.01)[0]:
                member.send(("peer", port), Greeting(1, 1, ""))

    monkeypatch.setattr(transport, "RESOLVE_INTERVAL", 0.0)
    started.append(member := ObservedGossip(1, []))
    with bind_socket("127.0.0.2", 0) as old, bind_socket("127.0.0.3", port := old.getsockname()[1]) as new:
        monkeypatch.setattr(transport.socket, "getaddrinfo", resolve)
        record = "127.0.0.2"
        send_until_received(old)
        record = "127.0.0.3"
        send_until_received(new)
        record = ""
        while select.select([new], [], [], 0)[0]:
            new.recv(65535)
        send_until_received(new)
