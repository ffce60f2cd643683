"""Tests of fastcore._internal.fanout, with WebSocket clients on socket pairs."""

import os
import socket
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fastcore._internal.channels import Channels
from fastcore._internal.fanout import NO_PONG, SLOW, Client, ConnectionOptions, Encoding, Fanout, Reservation
from fastcore.reactor import Reactor
from fastcore.websocket import Binary, Close, Deflate, Encoder, FrameParser, Ping, Pong, Text
from fastcore.websocket.handshake import server_handshake
from tests.support.short_runs import runs

QUIET = ConnectionOptions(ping=0)
REACTOR = Reactor()


class Session:
    """Records its callbacks. Tests can set `on_message` to react to messages."""

    client: Client

    def __init__(self) -> None:
        self.messages: list[tuple[bytes, bool]] = []
        self.codes: list[int] = []
        self.overruns = 0
        self.on_message: Callable[[bytes], object] = lambda data: None

    def message(self, data: bytes, binary: bool) -> None:
        self.messages.append((data, binary))
        self.on_message(data)

    def overrun(self) -> None:
        self.overruns += 1

    def closed(self, code: int) -> None:
        self.codes.append(code)

    def close_message(self, code: int, reason: str) -> bytes:
        return f"closed {code} {reason}".encode()


class Peer:
    """A fan-out Client together with the remote end of its socket."""

    def __init__(self, fanout: Fanout, options: ConnectionOptions = QUIET, deflate: Deflate | None = None, **more: Any):
        server_sock, self.sock = socket.socketpair()
        self.sock.setblocking(False)
        self.session = Session()
        self.client = Client(fanout, server_sock, self.session, options, deflate=deflate, **more)
        assert server_sock.fileno() == -1
        self.encoder = Encoder("client", deflate=deflate)
        self.parser = FrameParser("client", deflate=deflate)

    def subscribe(self, channel: str) -> int:
        position = self.client.subscribe(channel)
        self.client.follow(position.slot, position.ring, position.offset)
        return position.slot

    def read(self) -> list[Any]:
        run_loop()
        found: list[Any] = []
        try:
            while data := self.sock.recv(1 << 20):
                found += self.parser.feed(data)
                run_loop()
        except BlockingIOError:
            pass
        return found


def run_loop(rounds: int = 100) -> None:
    while rounds and REACTOR.run_once(0):
        rounds -= 1


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 10
    while not condition():
        REACTOR.run_once(0.01)
        assert time.monotonic() < deadline, "timed out waiting for the condition"


@pytest.fixture
def fanout() -> Iterator[Fanout]:
    instance = Fanout(REACTOR, Channels(ring=1 << 16, channels=64), compress=50)
    yield instance
    for session in [session for slot in range(64) for session in instance.subscribers(slot)]:
        session.client.close()
    until(lambda: not instance.stats()["clients"])
    instance.close()


def disconnect(*clients: Peer) -> None:
    for peer in clients:
        peer.sock.close()
    until(lambda: all(peer.session.codes for peer in clients))


def test_publications_reach_subscribers(fanout: Fanout) -> None:
    one = Peer(fanout)
    other = Peer(fanout)
    slot = one.subscribe("news")
    assert other.subscribe("news") == slot
    assert fanout.count(slot) == 2
    assert set(fanout.subscribers(slot)) == {one.session, other.session}
    fanout.channels.publish("news", b"text")
    fanout.channels.publish("news", b"\xff", binary=True)
    fanout.channels.publish("weather", b"rain")
    assert one.read() == other.read() == [Text("text"), Binary(b"\xff")]
    assert other.client.unsubscribe(slot)
    assert not other.client.unsubscribe(slot)
    fanout.channels.publish("news", b"more")
    assert (one.read(), other.read()) == ([Text("more")], [])
    assert not one.client.lagging
    assert one.client.lag_bytes == 0
    disconnect(one, other)
    assert one.session.codes == [1006]
    stats = fanout.stats()
    assert (stats["deliveries"], stats["clients"], stats["subscriptions"], stats["topics"]) == (5, 0, 0, 0)


def test_session_receives_messages_and_sends_replies(fanout: Fanout) -> None:
    peer = Peer(fanout, rest=Encoder("client").text("early"))
    peer.session.on_message = lambda data: peer.client.send(data[::-1])
    assert peer.session.messages == []  # No message is delivered before the loop runs.
    peer.sock.send(peer.encoder.text("hello") + peer.encoder.binary(b"\x00\x01") + peer.encoder.ping("p"))
    assert peer.read() == [Text("ylrae"), Text("olleh"), Text("\x01\x00"), Pong(b"p")]
    assert peer.session.messages == [(b"early", False), (b"hello", False), (b"\x00\x01", True)]
    assert peer.client.send(bytearray(b"b"), binary=True)
    assert peer.read() == [Binary(b"b")]
    peer.client.pause()
    peer.sock.send(peer.encoder.text("later"))
    run_loop()
    assert len(peer.session.messages) == 3
    peer.client.resume()
    run_loop()
    assert peer.session.messages[3:] == [(b"later", False)]
    disconnect(peer)
    assert not peer.client.send(b"x")
    assert peer.client.closing
    with pytest.raises(ConnectionError):
        peer.client.subscribe("news")


@pytest.mark.parametrize("failure", ["reset", "reply", "publication"])
def test_messages_of_a_broken_connection_are_delivered_before_it_closes(fanout: Fanout, failure: str) -> None:
    peer = Peer(fanout, ConnectionOptions(ping=0, reads_to_end=True))
    messages = [b"%d" % n * 20_000 for n in range(5)]
    peer.subscribe("news")
    peer.session.on_message = lambda _: peer.client.pause()
    peer.sock.sendall(b"".join(peer.encoder.binary(message) for message in messages))
    until(lambda: peer.session.messages)
    if failure == "reset":
        peer.client.send(b"unread")
    peer.sock.close()
    if failure == "reply":
        peer.client.send(b"late")
    elif failure == "publication":
        fanout.channels.publish("news", b"late")
    until(lambda: peer.client.closing)
    assert not peer.client.send(b"x") and not fanout.stats()["subscriptions"]
    until(lambda: not REACTOR.run_once(0))  # The loop is idle while the client is paused.
    until(lambda: peer.client.resume() or peer.session.codes)
    assert (peer.session.messages, peer.session.codes) == ([(message, True) for message in messages], [1006])


@pytest.fixture
def small_fanout() -> Iterator[Fanout]:
    """A fan-out in which one account may buffer 1.5 MB."""
    fanout = Fanout(REACTOR, Channels(ring=16 << 20, channels=64), memory=2_000_000)
    yield fanout
    assert fanout.stats()["buffered"] == 0
    fanout.close()


def test_only_large_messages_of_an_account_beyond_its_share_are_refused(small_fanout: Fanout) -> None:
    sender, receiver, modest, other = (Peer(small_fanout, account=account) for account in (1, 1, 1, 2))
    reservation = Reservation(modest.client, 1_490_000)
    frame = sender.encoder.binary(bytes(60_000))
    for peer in (sender, other):
        peer.sock.sendall(frame[:-1])
    assert not receiver.client.send(bytes(60_000))
    assert [close.code for close in receiver.read()] == sender.session.codes == [1013]
    reservation.add(100_000)
    other.sock.sendall(frame[-1:])
    modest.sock.sendall(modest.encoder.binary(b"small"))
    run_loop()
    assert other.session.messages and modest.session.messages and modest.client.send(b"small")
    for peer in (sender, receiver, modest, other):
        disconnect(peer)


def test_publication_waits_until_the_account_has_room_for_it(small_fanout: Fanout) -> None:
    peers = {Peer(small_fanout): list[Binary]() for _ in range(6)}
    for peer in peers:
        peer.subscribe("news")
    messages = [bytes(1_000_000), b"next"]
    for message in messages:
        small_fanout.channels.publish("news", message, binary=True)

    def have_all_arrived() -> bool:
        for peer, received in peers.items():
            received += peer.read()
            assert small_fanout.stats()["buffered"] <= 1_500_000
        return all(received == [*map(Binary, messages)] for received in peers.values())

    until(have_all_arrived)
    for peer in peers:
        disconnect(peer)


def test_close_handshake_reports_code_from_either_side(fanout: Fanout) -> None:
    peer = Peer(fanout)
    peer.subscribe("news")
    peer.client.close(4001, "é" * 100)
    assert peer.client.closing
    assert peer.read() == [Close(4001, "é" * 61)]
    assert peer.session.codes == []
    peer.sock.send(peer.encoder.close(4001))
    until(lambda: peer.session.codes)
    assert peer.session.codes == [4001]
    other = Peer(fanout)
    other.sock.send(other.encoder.close(3999, "enough"))
    until(lambda: other.session.codes)
    assert other.session.codes == [3999]
    for code in (0, 999, 1005, 1006, 2999, 5000):
        with pytest.raises(ValueError, match="WebSocket close code must be"):
            other.client.close(code)
    disconnect(peer, other)


def test_exception_in_a_message_handler_closes_the_websocket_with_code_1011(
    fanout: Fanout, capsys: pytest.CaptureFixture[str]
) -> None:
    peer = Peer(fanout)
    peer.session.on_message = lambda data: 1 // 0
    peer.sock.send(peer.encoder.text("x"))
    assert peer.read() == [Close(1011, "internal error")]
    disconnect(peer)
    assert "ZeroDivisionError" in capsys.readouterr().err


def test_messages_are_compressed_if_negotiated(fanout: Fanout) -> None:
    headers = [
        ("Host", "a"), ("Upgrade", "websocket"), ("Connection", "Upgrade"), ("Sec-WebSocket-Version", "13"),
        ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="), ("Sec-WebSocket-Extensions", "permessage-deflate"),
    ]  # fmt: skip
    agreed = server_handshake("GET", headers, deflate=Deflate()).deflate
    assert agreed is not None
    compressing = Peer(fanout, deflate=agreed)
    plain = Peer(fanout)
    for peer in (compressing, plain):
        peer.subscribe("news")
    long = "long " * 1000
    fanout.channels.publish("news", long.encode())
    fanout.channels.publish("news", b"short")
    assert compressing.read() == plain.read() == [Text(long), Text("short")]
    compressing.sock.send(compressing.encoder.text(long))
    compressing.client.send(long.encode())
    run_loop()
    assert compressing.session.messages == [(long.encode(), False)]
    assert len(compressing.sock.recv(10000)) < 200
    disconnect(compressing, plain)


def test_unresponsive_and_slow_clients_are_closed(fanout: Fanout) -> None:
    responsive = Peer(
        fanout, ConnectionOptions(ping=0.02, pong=60, text=b"{}")
    )  # Connected first, so that it is pinged first.
    silent = Peer(fanout, ConnectionOptions(ping=0.02, pong=0.03))
    until(lambda: silent.session.client.closing)
    assert silent.read() == [Ping(b""), Close(NO_PONG, "no pong")]
    assert responsive.read() == [Text("{}")]
    responsive.sock.send(responsive.encoder.text("{}"))
    run_loop()
    assert not responsive.client.pong()
    assert responsive.session.messages == []
    slow = Peer(fanout, ConnectionOptions(ping=0, write=0.03))
    while slow.client.send(bytes(100_000)):
        pass
    assert slow.client.closing
    disconnect(silent, responsive, slow)
    assert silent.session.codes == [NO_PONG]
    assert slow.session.codes == [SLOW]
    assert (fanout.stats()["ping_timeouts"], fanout.stats()["slow"]) == (1, 1)


def test_slow_client_that_misses_overwritten_messages_is_reported_and_still_receives_new_ones(fanout: Fanout) -> None:
    peer = Peer(fanout)
    peer.subscribe("news")
    for _ in range(1000):
        fanout.channels.publish("news", bytes(5000), binary=True)
        run_loop()
        if peer.client.lag_bytes > 60000:
            break
    assert peer.client.lagging
    fanout.channels.publish("news", bytes(8000), binary=True)
    fanout.channels.publish("news", bytes(8000), binary=True)
    assert {len(event.data) for event in peer.read()} == {5000}
    assert peer.session.overruns == 1
    fanout.channels.publish("news", b"after the overrun")
    assert peer.read() == [Text("after the overrun")]
    disconnect(peer)


def test_gap_in_publication_offsets_invokes_the_gap_callback(fanout: Fanout) -> None:
    peer = Peer(fanout)
    gaps: list[int] = []
    fanout.on_gap = gaps.append
    fanout.channels.set_position("far", 7, 1)
    slot = peer.subscribe("far")
    for offset in (8, 9, 11, 12):
        fanout.channels.publish("far", b"%d" % offset, offset=offset, epoch=1)
    assert peer.read() == [Text("8"), Text("9"), Text("11"), Text("12")]
    assert gaps == [slot]
    disconnect(peer)


def test_channel_listener_receives_messages_published_by_another_process(fanout: Fanout) -> None:
    received: list[bytes] = []
    slot = fanout.listen("\0workers", received.append)
    child = os.fork()
    if not child:
        fanout.channels.publish("\0workers", b"from a child")
        del fanout  # This must not affect the parent's fan-out.
        os._exit(0)
    os.waitpid(child, 0)
    until(lambda: received)
    assert received == [b"from a child"]
    fanout.unlisten(slot)
    fanout.unlisten(slot)
    fanout.channels.publish("\0workers", b"x")
    run_loop()
    assert received == [b"from a child"]
    failures: list[str] = []

    def close(_: bytes) -> None:
        with pytest.raises(RuntimeError, match="from one of its own callbacks"):
            fanout.close()
        failures.append("raised")

    slot = fanout.listen("\0workers", close)
    fanout.channels.publish("\0workers", b"x")
    until(lambda: failures)
    fanout.unlisten(slot)


def test_invalid_arguments_and_use_after_close_raise(fanout: Fanout) -> None:
    for times in ({"ping": -1}, {"pong": -1}, {"write": float("nan")}):
        with pytest.raises(ValueError, match="seconds"):
            ConnectionOptions(**times)
    with pytest.raises(ValueError, match="queue limit must be"):
        ConnectionOptions(queue=(1 << 30) + 1)
    with pytest.raises(ValueError, match="delivery time budget"):
        Fanout(REACTOR, Channels(ring=1 << 16, channels=64), budget=float("nan"))
    with pytest.raises(ValueError, match="only one Fanout"):
        Fanout(REACTOR, fanout.channels)
    for call in (fanout.count, fanout.subscribers):
        with pytest.raises(ValueError, match="channel slot 64 is out of range"):
            call(64)
    peer = Peer(fanout)
    with pytest.raises(RuntimeError, match="1 clients are still connected"):
        fanout.close()
    with pytest.raises(RuntimeError, match="already initialised"):
        peer.client.__init__(fanout, peer.sock, peer.session, QUIET)  # type: ignore[misc]
    assert not peer.client.unsubscribe(3)
    peer.client.follow(3, 0)
    disconnect(peer)
    closed_sock = socket.socket()
    closed_sock.close()
    with pytest.raises(OSError, match="Bad file descriptor"):
        Client(fanout, closed_sock, Session(), QUIET)
    closed = Fanout(REACTOR, Channels(ring=1 << 16, channels=64))
    closed.close()
    closed.close()
    for call in (
        closed.stats,
        lambda: closed.count(0),
        lambda: closed.listen("a", print),
        lambda: Client(closed, closed_sock, Session(), QUIET),
    ):
        with pytest.raises(RuntimeError, match="the fan-out is closed"):
            call()


Step = tuple[str, int, int]


@settings(deadline=None, max_examples=runs(60))
@given(st.lists(st.tuples(st.sampled_from("eepppplr"), st.integers(0, 2), st.integers(0, 2)), max_size=80))
def test_clients_receive_exactly_their_subscribed_channels(steps: list[Step]) -> None:
    """Steps are e (subscribe), l (unsubscribe), p (publish) and r (all clients read)."""
    fanout = Fanout(REACTOR, Channels(ring=1 << 20, channels=64))
    clients = [Peer(fanout) for _ in range(3)]
    slots: list[dict[int, int]] = [{}, {}, {}]
    expected: list[list[Text]] = [[], [], []]

    def read_all() -> None:
        assert [peer.read() for peer in clients] == expected
        for texts in expected:
            texts.clear()

    for number, (action, index, channel) in enumerate(steps):
        if action == "e" and channel not in slots[index]:
            slots[index][channel] = clients[index].subscribe(f"c{channel}")
        elif action == "l" and channel in slots[index]:
            read_all()  # Messages in flight during an unsubscribe may or may not arrive.
            assert clients[index].client.unsubscribe(slots[index].pop(channel))
        elif action == "p":
            fanout.channels.publish(f"c{channel}", b"%d" % number)
            for texts, subscribed in zip(expected, slots, strict=True):
                texts += [Text(str(number))] if channel in subscribed else []
        elif action == "r":
            read_all()
    read_all()
    disconnect(*clients)
    fanout.close()


def test_message_is_encoded_and_examined_once_for_all_clients(fanout: Fanout) -> None:
    calls: list[bytes] = []
    encoding = Encoding(fanout, lambda message, previous: calls.append(message) or message.upper(), "binary")
    peers = [Peer(fanout, ConnectionOptions(ping=0, encoding=encoding)) for _ in range(4)]
    fanout.filter_input = lambda message: calls.append(b"examined") or len(message)
    for index, peer in enumerate(peers):
        slot = peer.subscribe("news")
        if index >= 2:
            peer.client.customize(slot, filter=lambda length: length > 1)
    fanout.channels.publish("news", b"a")
    fanout.channels.publish("news", b"bb")
    assert [peer.read() for peer in peers] == [[Binary(b"A"), Binary(b"BB")]] * 2 + [[Binary(b"BB")]] * 2
    assert sorted(calls) == [b"a", b"bb", b"examined", b"examined"]
    disconnect(*peers)


@pytest.mark.parametrize("callback", ["filter", "encoding"])
def test_filter_or_encoding_cannot_change_the_subscriptions_that_are_being_served(
    fanout: Fanout, callback: str
) -> None:
    peer = Peer(fanout)
    errors = []
    slot = peer.subscribe("news")
    actions = [lambda: peer.client.unsubscribe(slot), lambda: peer.client.customize(slot), peer.client.close]

    def misbehave(message: bytes, previous: bytes = b"") -> bytes:
        try:
            actions[int(message)]()
        except RuntimeError as error:
            errors.append(error)
        return message

    encoding = Encoding(fanout, misbehave, "text")
    peer.client.customize(slot, **{callback: misbehave if callback == "filter" else encoding})
    for message in (b"0", b"1", b"2"):
        fanout.channels.publish("news", message)
    assert peer.read() == [Text("0"), Text("1"), Text("2")] and len(errors) == 3
    disconnect(peer)


def test_lagging_clients_take_turns_after_filtering_a_few_large_messages() -> None:
    fanout = Fanout(REACTOR, Channels(ring=1 << 24, channels=64))
    peers = [Peer(fanout), Peer(fanout)]
    examined = list[int]()
    start, _ = (peer.client.subscribe("news") for peer in peers)
    for _number in range(40):
        fanout.channels.publish("news", b"x" * 65_536)
    run_loop()
    for index, peer in enumerate(peers):
        peer.client.customize(start.slot, filter=lambda message, index=index: examined.append(index))
        peer.client.follow(start.slot, start.ring)
    until(lambda: len(examined) == 80)
    disconnect(*peers)
    fanout.close()
    assert set(examined[:20]) == {0, 1}


def test_stream_has_no_framing_and_ends_with_the_close_message(fanout: Fanout) -> None:
    lines = Encoding(fanout, lambda message, previous: message + b"\n", "stream")
    peer = Peer(fanout, ConnectionOptions(ping=0, encoding=lines), response=b"head\n")
    peer.subscribe("news")
    peer.sock.send(peer.encoder.text("discarded"))
    peer.client.send(b"reply\n")
    fanout.channels.publish("news", b"publication")
    run_loop()
    peer.client.close(4000, "bye")
    until(lambda: peer.session.codes)
    assert (peer.sock.recv(100), peer.sock.recv(100)) == (b"head\nreply\npublication\nclosed 4000 bye", b"")
    assert peer.session.messages == []
    disconnect(peer)


def test_messages_for_a_paused_stream_wait_up_to_the_queue_limit(fanout: Fanout) -> None:
    peer = Peer(fanout, ConnectionOptions(ping=0, queue=100, encoding=Encoding(fanout, max, "stream")))
    peer.session.on_message = lambda data: peer.client.pause()
    assert peer.client.receive(b"one") and peer.client.receive(b"\xff", binary=True)
    run_loop()
    assert peer.client.receive(b"three")
    peer.client.resume()
    run_loop()
    assert peer.session.messages == [(b"one", False), (b"\xff", True)]
    assert not peer.client.receive(b"x" * 100)
    until(lambda: peer.session.codes == [3013])
    disconnect(peer)


def test_client_that_is_catching_up_uses_the_catch_up_function(fanout: Fanout) -> None:
    encoding = Encoding(fanout, lambda message, previous: b"live", "text", catch_up=lambda message: b"missed")
    peer = Peer(fanout, ConnectionOptions(ping=0, encoding=encoding))
    position = peer.client.subscribe("news")
    fanout.channels.publish("news", b"1")
    run_loop()
    peer.client.follow(position.slot, position.ring)
    assert peer.read() == [Text("missed")]
    fanout.channels.publish("news", b"2")
    assert peer.read() == [Text("live")]
    disconnect(peer)


@pytest.mark.parametrize("step", [1, 1000], ids=["split", "whole"])
@pytest.mark.parametrize("deflate", [None, Deflate(), Deflate(client_no_context_takeover=True)])
def test_partial_frames_and_compression_context_are_kept_between_reads(
    fanout: Fanout, deflate: Deflate | None, step: int
) -> None:
    peer = Peer(fanout, deflate=deflate)
    text = "the second message refers to the first one " * 9
    for _ in range(2):
        frame = peer.encoder.text(text)
        for begin in range(0, len(frame), step):
            peer.sock.send(frame[begin : begin + step])
            run_loop()
    assert peer.session.messages == [(text.encode(), False)] * 2
    disconnect(peer)
