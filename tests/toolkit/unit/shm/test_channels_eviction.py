"""A full history or channel table evicts from the publisher that occupies the most."""

import pytest

from fastcore._internal.channels import Channels
from fastcore.sharedcache import SharedCache
from tests.support.waiting import eventually


@pytest.fixture
def channels() -> Channels:
    return Channels(history=SharedCache(capacity=1 << 20, shards=1), ring=1 << 16, channels=1024)


def publish(channels: Channels, channel: str, count: int, publisher: str, anonymous: bool = False) -> None:
    for _ in range(count):
        channels.append([channel], b"x" * 900, history=10_000, ttl=3600, publisher=publisher, anonymous=anonymous)


def is_complete(channels: Channels, channel: str) -> bool:
    position = channels.position(channel)
    return position.offset > 0 and channels.entries(channel, position.epoch, 1, position.offset) is not None


@pytest.mark.parametrize("anonymous", [False, True])
@pytest.mark.parametrize("flooded_channels", [1, 3000])
def test_publisher_that_floods_channels_does_not_evict_the_history_of_low_volume_publishers(
    channels: Channels, anonymous: bool, flooded_channels: int
) -> None:
    victims = [f"user-{n}" for n in range(10)]
    for victim in victims:
        publish(channels, victim, 20, victim, anonymous)
    for n in range(3000):
        publish(channels, f"flood-{n % flooded_channels}", 1, "eve", anonymous)
    # Publishers are hashed to about 500 tenants, so a victim occasionally shares the attacker's.
    assert sum(is_complete(channels, victim) for victim in victims) >= 8


def test_flood_from_many_anonymous_clients_does_not_evict_the_history_of_other_publishers(channels: Channels) -> None:
    publish(channels, "from-server", 250, "")
    publish(channels, "from-user", 250, "ann")
    for n in range(3000):
        publish(channels, f"flood-{n}", 1, f"connection-{n}", anonymous=True)
    assert is_complete(channels, "from-server")
    assert is_complete(channels, "from-user")


def test_expired_messages_are_evicted_from_history_before_unexpired_ones(channels: Channels) -> None:
    publish(channels, "large", 500, "")
    for n in range(450):
        channels.append(["short-lived"], b"x" * 900, history=1000, ttl=0.001, publisher=f"user-{n}")
    position = channels.position("short-lived")
    eventually(lambda: channels.entries("short-lived", position.epoch, 450, 450) is None)
    publish(channels, "large", 500, "")
    assert is_complete(channels, "large")


def test_reading_a_message_does_not_delay_its_eviction(channels: Channels) -> None:
    publish(channels, "news", 10, "")
    epoch = channels.position("news").epoch
    assert channels.entries("news", epoch, 1, 3)
    publish(channels, "news", 1500, "")
    assert channels.entries("news", epoch, 1, 1) is None
    assert 1 < (oldest := channels.oldest("news", epoch, 1, 1510)) < 1510
    assert channels.entries("news", epoch, oldest, 1510) and not channels.entries("news", epoch, oldest - 1, 1510)


def test_shared_messages_beyond_the_size_of_the_history_are_freed(channels: Channels) -> None:
    shared = channels.share(b"x", b"", 0, 60, "")
    for _ in range(1000):
        channels.append(["a", "b"], b"x", history=40, ttl=60, shared=shared)
    assert channels.entries("b", channels.position("b").epoch, 961, 1000) == [b"x"] * 40
    assert channels.history is not None and channels.history.stats().entries <= 7
