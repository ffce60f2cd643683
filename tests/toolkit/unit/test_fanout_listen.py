"""Tests of Fanout.listen and Fanout.unlisten."""

import gevent
import gevent.event

from fastcore._internal.channels import Channels
from fastcore._internal.fanout import Fanout
from fastcore.reactor import Reactor
from fastcore.shm import Region


def test_channel_listener_does_not_receive_messages_published_while_it_is_unregistered() -> None:
    reactor = Reactor()
    reactor.start()
    channels = Channels(Region(8 << 20), ring=1 << 16, channels=64)
    fanout = Fanout(reactor, channels)
    received: list[bytes] = []
    delivered = gevent.event.Event()
    fanout.listen("end", lambda message: delivered.set())

    def publish(message: bytes) -> None:
        delivered.clear()
        channels.publish("room", message)
        channels.publish("end", b"")
        assert delivered.wait(10)

    def receive_once(message: bytes) -> None:
        received.append(message)
        fanout.unlisten(slot)

    slot = fanout.listen("room", received.append)
    publish(b"one")
    fanout.unlisten(slot)
    publish(b"two")
    slot = fanout.listen("room", receive_once)
    publish(b"three")
    publish(b"four")
    fanout.unlisten(slot)  # A second unlisten does nothing.
    assert received == [b"one", b"three"]
    assert fanout.stats()["topics"] == 1
    fanout.close()
    reactor.stop()
