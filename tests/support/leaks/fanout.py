import socket

from fastcore._internal.channels import Channels
from fastcore._internal.fanout import Client, ConnectionOptions, Fanout
from fastcore.reactor import Reactor
from fastcore.websocket import Encoder
from tests.support.leaks.registry import operation

REACTOR = Reactor()
FANOUT = Fanout(REACTOR, Channels(ring=1 << 20, channels=64))
OPTIONS = ConnectionOptions(text=b"{}")
ENCODER = Encoder("client")


class Session:
    client: Client

    def __init__(self) -> None:
        self.is_over = False

    def message(self, data: bytes, binary: bool) -> None:
        self.client.send(data, binary=binary)

    def overrun(self) -> None:
        pass

    def closed(self, code: int) -> None:
        self.is_over = True


def come() -> tuple[Session, socket.socket]:
    ours, theirs = socket.socketpair()
    session = Session()
    Client(FANOUT, ours, session, OPTIONS, rest=ENCODER.text("early"))
    return session, theirs


def turn(session: Session) -> None:
    for _ in range(10_000):
        if session.is_over:
            return
        REACTOR.run_once(0)
    raise AssertionError("he has not gone")


STAYING, FAR = come()


@operation("a message, its answer, a publication")
def heard() -> None:
    where = STAYING.client.subscribe("news")
    STAYING.client.follow(where.slot, where.ring, where.offset)
    FAR.send(ENCODER.text("hello"))
    FANOUT.channels.publish("news", b"x")
    while REACTOR.run_once(0):
        pass
    FAR.recv(1000)
    FANOUT.subscribers(where.slot)
    FANOUT.stats()
    STAYING.client.unsubscribe(where.slot)


@operation("a client who comes, subscribes and goes", weight=20)
def came() -> None:
    session, far = come()
    where = session.client.subscribe("news")
    session.client.follow(where.slot, where.ring)
    FANOUT.channels.publish("news", b"x")
    session.client.pause()
    far.close()
    session.client.resume()
    turn(session)


@operation("a client who is closed, and his Close frame", weight=20)
def closed() -> None:
    session, far = come()
    session.client.close(4000, "enough")
    far.send(Encoder("client").close(4000))
    turn(session)
    far.close()


@operation("a fan-out that listens, and is closed", weight=50)
def listened() -> None:
    fanout = Fanout(REACTOR, Channels(ring=1 << 16, channels=64))
    heard: list[bytes] = []
    slot = fanout.listen("orders", heard.append)
    fanout.channels.publish("orders", b"x")
    while not heard:
        REACTOR.run_once(0)
    fanout.unlisten(slot)
    fanout.close()
