from contextlib import suppress

from fastcore.channels import Channels
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from tests.support.leaks.table import operation

CHANNELS = Channels(ring=1 << 16, channels=64, history=SharedCache(capacity=1 << 20))


@operation("published, looked at, forgotten")
def published() -> None:
    where = CHANNELS.publish("news", b"one ", b" two", history=10, ttl=60, version=1, version_epoch="a")
    assert where is not None
    CHANNELS.publish(b"news", b"", version=1, version_epoch="a")
    CHANNELS.entries("news", where.epoch, 1, 1)
    CHANNELS.entries("news", where.epoch, 1, 9)
    CHANNELS.position("news")
    CHANNELS.move("news", 7, 1)
    CHANNELS.forget("news")


@operation("refused")
def refused() -> None:
    for call in (
        lambda: CHANNELS.publish("news", bytes(10_000)),
        lambda: CHANNELS.publish("news", b"", entry=(1, 1)),
        lambda: CHANNELS.publish(7, b""),
        lambda: Channels(ring=7),
    ):
        with suppress(ValueError, TypeError):
            call()


@operation("channels made and dropped", weight=20)
def made() -> None:
    Channels(ring=1 << 16, channels=64).publish("a", b"x")
    region = Region(1 << 20)
    Channels(region, ring=1 << 16, channels=64)
    region.close()
