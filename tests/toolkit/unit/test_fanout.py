"""fastcore.fanout: WebSocket clients at the ends of socket pairs, and what their sessions hear."""

import os
import socket
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fastcore.channels import Channels
from fastcore.fanout import NO_PONG, SLOW, Client, Fanout, Manner
from fastcore.reactor import Reactor
from fastcore.websocket import Binary, Close, Deflate, Encoder, FrameParser, Ping, Pong, Text
from fastcore.websocket.handshake import server_handshake

QUIET = Manner(ping=0)
REACTOR = Reactor()


class Session:
    """Notes what it hears; `on_message` may do more."""

    client: Client

    def __init__(self) -> None:
        self.said: list[tuple[bytes, bool]] = []
        self.codes: list[int] = []
        self.overtakes = 0
        self.on_message: Callable[[bytes], object] = lambda data: None

    def message(self, data: bytes, binary: bool) -> None:
        self.said.append((data, binary))
        self.on_message(data)

    def overtaken(self) -> None:
        self.overtakes += 1

    def closed(self, code: int) -> None:
        self.codes.append(code)


class Far:
    """The client's own end."""

    def __init__(self, fanout: Fanout, manner: Manner = QUIET, deflate: Deflate | None = None, **more: Any):
        ours, self.sock = socket.socketpair()
        self.sock.setblocking(False)
        self.session = Session()
        self.client = Client(fanout, ours, self.session, manner, deflate=deflate, **more)
        assert ours.fileno() == -1
        self.encoder = Encoder("client", deflate=deflate)
        self.parser = FrameParser("client", deflate=deflate)

    def subscribe(self, channel: str) -> int:
        where = self.client.enter(channel)
        self.client.follow(where.slot, where.ring, where.offset)
        return where.slot

    def read(self) -> list[Any]:
        turn()
        found: list[Any] = []
        try:
            while data := self.sock.recv(1 << 20):
                found += self.parser.feed(data)
                turn()
        except BlockingIOError:
            pass
        return found


def turn(rounds: int = 100) -> None:
    while rounds and REACTOR.run_once(0):
        rounds -= 1


def until(is_so: Callable[[], object]) -> None:
    late = time.monotonic() + 10
    while not is_so():
        REACTOR.run_once(0.01)
        assert time.monotonic() < late, "it did not happen"


@pytest.fixture
def fanout() -> Iterator[Fanout]:
    made = Fanout(REACTOR, Channels(ring=1 << 16, channels=64), compress=50)
    yield made
    for session in [session for slot in range(64) for session in made.subscribers(slot)]:
        session.client.close()
    until(lambda: not made.stats()["clients"])
    made.close()


def leave(*clients: Far) -> None:
    for far in clients:
        far.sock.close()
    until(lambda: all(far.session.codes for far in clients))


def test_publications_reach_subscribers(fanout: Fanout) -> None:
    one, other = Far(fanout), Far(fanout)
    slot = one.subscribe("news")
    assert other.subscribe("news") == slot
    assert fanout.count(slot) == 2
    assert set(fanout.subscribers(slot)) == {one.session, other.session}
    fanout.channels.publish("news", b"text")
    fanout.channels.publish("news", b"\xff", binary=True)
    fanout.channels.publish("weather", b"rain")
    assert one.read() == other.read() == [Text("text"), Binary(b"\xff")]
    assert other.client.leave(slot)
    assert not other.client.leave(slot)
    fanout.channels.publish("news", b"more")
    assert (one.read(), other.read()) == ([Text("more")], [])
    assert not one.client.lagging
    assert one.client.behind == 0
    leave(one, other)
    assert one.session.codes == [1006]
    stats = fanout.stats()
    assert (stats["deliveries"], stats["clients"], stats["subscriptions"], stats["topics"]) == (5, 0, 0, 0)


def test_messages_and_answers(fanout: Fanout) -> None:
    far = Far(fanout, rest=Encoder("client").text("early"))
    far.session.on_message = lambda data: far.client.send(data[::-1])
    assert far.session.said == []  # `client` is known to its session before it says anything
    far.sock.send(far.encoder.text("hello") + far.encoder.binary(b"\x00\x01") + far.encoder.ping("p"))
    assert far.read() == [Text("ylrae"), Text("olleh"), Text("\x01\x00"), Pong(b"p")]
    assert far.session.said == [(b"early", False), (b"hello", False), (b"\x00\x01", True)]
    assert far.client.send(bytearray(b"b"), binary=True)
    assert far.read() == [Binary(b"b")]
    far.client.pause()
    far.sock.send(far.encoder.text("later"))
    turn()
    assert len(far.session.said) == 3
    far.client.resume()
    turn()
    assert far.session.said[3:] == [(b"later", False)]
    leave(far)
    assert not far.client.send(b"x")
    assert far.client.closing
    with pytest.raises(ConnectionError):
        far.client.enter("news")


@pytest.mark.parametrize("failure", ["reset", "reply", "publication"])
def test_messages_of_a_broken_connection_are_delivered_before_it_closes(fanout: Fanout, failure: str) -> None:
    far, messages = Far(fanout, Manner(ping=0, reads_to_end=True)), [b"%d" % n * 20_000 for n in range(5)]
    far.subscribe("news")
    far.session.on_message = lambda _: far.client.pause()
    far.sock.sendall(b"".join(far.encoder.binary(message) for message in messages))
    until(lambda: far.session.said)
    if failure == "reset":
        far.client.send(b"unread")
    far.sock.close()
    if failure == "reply":
        far.client.send(b"late")
    elif failure == "publication":
        fanout.channels.publish("news", b"late")
    until(lambda: far.client.closing)
    assert not far.client.send(b"x") and not fanout.stats()["subscriptions"]
    until(lambda: not REACTOR.run_once(0))  # The loop is idle while the client is paused.
    until(lambda: far.client.resume() or far.session.codes)
    assert (far.session.said, far.session.codes) == ([(message, True) for message in messages], [1006])


@pytest.mark.parametrize("is_stalled", [False, True])
def test_incomplete_messages_are_limited_in_total(fanout: Fanout, is_stalled: bool) -> None:
    manner = Manner(ping=0, write=0.001 if is_stalled else 1000, incomplete=200_000)
    senders = [Far(fanout, manner, message_max=100_000) for _ in range(3)]
    frame = senders[0].encoder.binary(b"x" * 100_000)
    for far in senders:
        time.sleep(0.005)
        far.sock.sendall(frame[:80_000])
        turn()
    victim = senders.pop(0 if is_stalled else 2)
    assert [close.code for close in victim.read()] == victim.session.codes == [1013]
    victim.sock.close()
    for far in senders:
        far.sock.sendall(frame[80_000:])
        turn()
    for far in senders:  # Complete messages no longer count.
        far.sock.sendall(frame)
        turn()
        assert len(far.session.said) == 2
        leave(far)


def test_closing(fanout: Fanout) -> None:
    far = Far(fanout)
    far.subscribe("news")
    far.client.close(4001, "é" * 100)
    assert far.client.closing
    assert far.read() == [Close(4001, "é" * 61)]
    assert far.session.codes == []
    far.sock.send(far.encoder.close(4001))
    until(lambda: far.session.codes)
    assert far.session.codes == [4001]
    other = Far(fanout)
    other.sock.send(other.encoder.close(3999, "enough"))
    until(lambda: other.session.codes)
    assert other.session.codes == [3999]
    for code in (0, 999, 1005, 1006, 2999, 5000):
        with pytest.raises(ValueError, match="no code"):
            other.client.close(code)
    leave(far, other)


def test_a_session_that_raises(fanout: Fanout, capsys: pytest.CaptureFixture[str]) -> None:
    far = Far(fanout)
    far.session.on_message = lambda data: 1 // 0
    far.sock.send(far.encoder.text("x"))
    assert far.read() == [Close(1011, "internal error")]
    leave(far)
    assert "ZeroDivisionError" in capsys.readouterr().err


def test_compression(fanout: Fanout) -> None:
    headers = [
        ("Host", "a"), ("Upgrade", "websocket"), ("Connection", "Upgrade"), ("Sec-WebSocket-Version", "13"),
        ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="), ("Sec-WebSocket-Extensions", "permessage-deflate"),
    ]  # fmt: skip
    agreed = server_handshake("GET", headers, deflate=Deflate()).deflate
    assert agreed is not None
    packing, plain = Far(fanout, deflate=agreed), Far(fanout)
    for far in (packing, plain):
        far.subscribe("news")
    long = "long " * 1000
    fanout.channels.publish("news", long.encode())
    fanout.channels.publish("news", b"short")
    assert packing.read() == plain.read() == [Text(long), Text("short")]
    packing.sock.send(packing.encoder.text(long))
    packing.client.send(long.encode())
    turn()
    assert packing.session.said == [(long.encode(), False)]
    assert len(packing.sock.recv(10000)) < 200
    leave(packing, plain)


def test_keeping_alive(fanout: Fanout) -> None:
    talking = Far(fanout, Manner(ping=0.02, pong=60, text=b"{}"))  # Connected first, so that it is pinged first.
    silent = Far(fanout, Manner(ping=0.02, pong=0.03))
    until(lambda: silent.session.client.closing)
    assert silent.read() == [Ping(b""), Close(NO_PONG, "no pong")]
    assert talking.read() == [Text("{}")]
    talking.sock.send(talking.encoder.text("{}"))
    turn()
    assert not talking.client.pong()
    assert talking.session.said == []
    slow = Far(fanout, Manner(ping=0, write=0.03))
    while slow.client.send(bytes(100_000)):
        pass
    assert slow.client.closing
    leave(silent, talking, slow)
    assert silent.session.codes == [NO_PONG]
    assert slow.session.codes == [SLOW]
    assert (fanout.stats()["silent"], fanout.stats()["slow"]) == (1, 1)


def test_who_does_not_read_is_overtaken(fanout: Fanout) -> None:
    far = Far(fanout)
    far.subscribe("news")
    for _ in range(1000):
        fanout.channels.publish("news", bytes(5000), binary=True)
        turn()
        if far.client.behind > 60000:
            break
    assert far.client.lagging
    fanout.channels.publish("news", bytes(8000), binary=True)
    fanout.channels.publish("news", bytes(8000), binary=True)
    assert {len(event.data) for event in far.read()} == {5000}
    assert far.session.overtakes == 1
    fanout.channels.publish("news", b"he goes on")
    assert far.read() == [Text("he goes on")]
    leave(far)


def test_gaps_are_told(fanout: Fanout) -> None:
    far = Far(fanout)
    gaps: list[int] = []
    fanout.on_gap = gaps.append
    fanout.channels.move("far", 7, 1)
    slot = far.subscribe("far")
    for offset in (8, 9, 11, 12):
        fanout.channels.publish("far", b"%d" % offset, offset=offset, epoch=1)
    assert far.read() == [Text("8"), Text("9"), Text("11"), Text("12")]
    assert gaps == [slot]
    leave(far)


def test_what_processes_tell_each_other(fanout: Fanout) -> None:
    heard: list[bytes] = []
    slot = fanout.listen("\0workers", heard.append)
    child = os.fork()
    if not child:
        fanout.channels.publish("\0workers", b"from a child")
        del fanout  # what it shares with us stays as it is
        os._exit(0)
    os.waitpid(child, 0)
    until(lambda: heard)
    assert heard == [b"from a child"]
    fanout.unlisten(slot)
    fanout.unlisten(slot)
    fanout.channels.publish("\0workers", b"x")
    turn()
    assert heard == [b"from a child"]
    failures: list[str] = []

    def close(_: bytes) -> None:
        with pytest.raises(RuntimeError, match="by a function that it calls"):
            fanout.close()
        failures.append("as it should")

    slot = fanout.listen("\0workers", close)
    fanout.channels.publish("\0workers", b"x")
    until(lambda: failures)
    fanout.unlisten(slot)


def test_bad_input(fanout: Fanout) -> None:
    for times in ({"ping": -1}, {"pong": 0}, {"write": float("nan")}):
        with pytest.raises(ValueError, match="seconds"):
            Manner(**times)
    with pytest.raises(ValueError, match="queue is"):
        Manner(queue=(1 << 30) + 1)
    with pytest.raises(ValueError, match="budget is"):
        Fanout(REACTOR, Channels(ring=1 << 16, channels=64), budget=float("nan"))
    with pytest.raises(ValueError, match="have a fan-out"):
        Fanout(REACTOR, fanout.channels)
    for call in (fanout.count, fanout.subscribers):
        with pytest.raises(ValueError, match="no channel has the number 64"):
            call(64)
    far = Far(fanout)
    with pytest.raises(RuntimeError, match="1 clients are left"):
        fanout.close()
    with pytest.raises(RuntimeError, match="already initialised"):
        far.client.__init__(fanout, far.sock, far.session, QUIET)  # type: ignore[misc]
    assert not far.client.leave(3)
    far.client.follow(3, 0)
    leave(far)
    gone = socket.socket()
    gone.close()
    with pytest.raises(OSError, match="Bad file descriptor"):
        Client(fanout, gone, Session(), QUIET)
    closed = Fanout(REACTOR, Channels(ring=1 << 16, channels=64))
    closed.close()
    closed.close()
    for call in (
        closed.stats,
        lambda: closed.count(0),
        lambda: closed.listen("a", print),
        lambda: Client(closed, gone, Session(), QUIET),
    ):
        with pytest.raises(RuntimeError, match="the fan-out is closed"):
            call()


Step = tuple[str, int, int]


@settings(deadline=None, max_examples=60)
@given(st.lists(st.tuples(st.sampled_from("eepppplr"), st.integers(0, 2), st.integers(0, 2)), max_size=80))
def test_each_gets_what_he_subscribed_to(steps: list[Step]) -> None:
    """e: a client enters a channel, l: leaves it; p: a publication; r: everybody reads."""
    fanout = Fanout(REACTOR, Channels(ring=1 << 20, channels=64))
    clients = [Far(fanout) for _ in range(3)]
    slots: list[dict[int, int]] = [{}, {}, {}]
    due: list[list[Text]] = [[], [], []]

    def everybody_reads() -> None:
        assert [far.read() for far in clients] == due
        for texts in due:
            texts.clear()

    for number, (what, who, channel) in enumerate(steps):
        if what == "e" and channel not in slots[who]:
            slots[who][channel] = clients[who].subscribe(f"c{channel}")
        elif what == "l" and channel in slots[who]:
            everybody_reads()  # what is on its way to him when he leaves may come or not
            assert clients[who].client.leave(slots[who].pop(channel))
        elif what == "p":
            fanout.channels.publish(f"c{channel}", b"%d" % number)
            for texts, subscribed in zip(due, slots, strict=True):
                texts += [Text(str(number))] if channel in subscribed else []
        elif what == "r":
            everybody_reads()
    everybody_reads()
    leave(*clients)
    fanout.close()
