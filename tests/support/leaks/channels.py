from contextlib import suppress

from fastcore._internal.channels import Channels
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from tests.support.leaks.registry import operation

CHANNELS = Channels(ring=1 << 16, channels=64, history=SharedCache(capacity=1 << 20))


@operation("publish, read and reset history")
def publish() -> None:
    CHANNELS.append(["news"], b"one ", b" two", history=10, ttl=60, version=1, version_epoch="a")
    shared = CHANNELS.share(b"one ", b" two", 1, 60, "")
    CHANNELS.append(["news", "sport"], b"one ", b" two", heads=[b"", bytes(10_000)], history=10, ttl=60, shared=shared)
    position = CHANNELS.position("news")
    CHANNELS.oldest("news", position.epoch, 1, 2)
    CHANNELS.entries("news", position.epoch, 1, 1)
    CHANNELS.entries("news", position.epoch, 1, 9)
    CHANNELS.set_position("news", 7, 1)
    CHANNELS.remove_history("news")


@operation("invalid arguments")
def invalid_arguments() -> None:
    for call in (
        lambda: CHANNELS.publish("news", bytes(10_000)),
        lambda: CHANNELS.append(["news"], b"", tail=1),
        lambda: CHANNELS.publish(7, b""),
        lambda: Channels(ring=7),
    ):
        with suppress(ValueError, TypeError):
            call()


@operation("create and free channels", weight=20)
def create() -> None:
    Channels(ring=1 << 16, channels=64).publish("a", b"x")
    region = Region(1 << 20)
    Channels(region, ring=1 << 16, channels=64)
    region.close()
