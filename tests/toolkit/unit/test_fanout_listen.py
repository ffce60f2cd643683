"""What processes tell each other: a process listens to a channel, and stops."""

import gevent
import gevent.event

from fastcore.channels import Channels
from fastcore.fanout import Fanout
from fastcore.reactor import Reactor
from fastcore.shm import Region


def test_who_stops_listening_hears_no_more_and_may_begin_again() -> None:
    reactor = Reactor()
    reactor.start()
    channels = Channels(Region(8 << 20), ring=1 << 16, channels=64)
    fanout = Fanout(reactor, channels)
    heard: list[bytes] = []
    over = gevent.event.Event()
    fanout.listen("end", lambda message: over.set())

    def say(message: bytes) -> None:
        over.clear()
        channels.publish("room", message)
        channels.publish("end", b"")
        assert over.wait(10)

    def hear_once(message: bytes) -> None:
        heard.append(message)
        fanout.unlisten(slot)

    slot = fanout.listen("room", heard.append)
    say(b"one")
    fanout.unlisten(slot)
    say(b"two")
    slot = fanout.listen("room", hear_once)
    say(b"three")
    say(b"four")
    fanout.unlisten(slot)  # it does no harm
    assert heard == [b"one", b"three"]
    assert fanout.stats()["topics"] == 1
    fanout.close()
    reactor.stop()
