"""Tests for fastcore._internal.channels in one process and its forked children."""

import os
import signal
import time
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore._internal.channels import CHANNELS, RING, Channels, ChannelsError, Position, section_size
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region, RegionError


def make_channels(**options: Any) -> Channels:
    return Channels(history=SharedCache(capacity=1 << 20, shards=1), **{"ring": 1 << 16, "channels": 64, **options})


def append(channels: Channels, name: str, *parts: bytes, **options: Any) -> Position:
    [outcome] = channels.append([name], *parts, **options)
    assert isinstance(outcome, tuple), outcome
    return channels.position(name)


def test_publish_assigns_offsets_and_keeps_bounded_history() -> None:
    channels = make_channels()
    assert channels.position("news") == Position(0, 0, 0, 0)
    assert channels.append(["news"], b"no subscribers") == [(0, 0)]
    first = append(channels, "news", b"one", history=2, ttl=60)
    assert first.offset == 1
    assert first.epoch
    for offset, message in enumerate([b"two", b"three"], 2):
        assert channels.append(["news"], message, history=2, ttl=60) == [(offset, first.epoch)]
    assert channels.position("news").offset == 3
    assert channels.entries("news", first.epoch, 2, 3) == [b"two", b"three"]
    assert channels.entries("news", first.epoch, 2, 3, reverse=True) == [b"three", b"two"]
    assert channels.entries("news", first.epoch, 2, 3, max_bytes=3) == [b"two"]
    assert channels.entries("news", first.epoch, 1, 3, reverse=True, max_bytes=1) == [b"three"]
    assert channels.entries("news", first.epoch, 1, 3) is None
    assert channels.entries("news", first.epoch, 3, 2) == []
    assert channels.entries("news", first.epoch + 1, 3, 3) is None
    channels.remove_history("news")
    assert channels.position("news")[:2] == (3, first.epoch)
    assert channels.entries("news", first.epoch, 3, 3) is None
    channels.remove_history("unknown")


@pytest.mark.parametrize("count", [31, 32, 33, 200])
def test_removing_a_history_frees_all_its_entries(count: int) -> None:
    channels = make_channels()
    for number in range(count):
        shared = channels.share(b"x", b"", 0, 60, "") if number % 3 else 0
        position = append(channels, "a", b"x", history=count, ttl=60, shared=shared)
    channels.remove_history("a")
    assert not any(channels.entries("a", position.epoch, at, at) for at in range(1, count + 1))


def test_publish_embeds_the_assigned_stream_offset_in_the_stored_message() -> None:
    channels = make_channels()
    position = append(channels, "a", b'{"data":1,"offset":', b"}}", heads=[b'{"pub":'], history=9, ttl=9, tail=1)
    assert channels.entries("a", position.epoch, 1, 1) == [b'{"data":1,"offset":1}']


def test_channel_keeps_its_stream_position_after_its_history_expires() -> None:
    channels = make_channels()
    position = append(channels, "a", b"x", history=9, ttl=0.02)
    while channels.entries("a", position.epoch, 1, 1) is not None:
        time.sleep(0.005)
    assert channels.position("a") == position


def test_publication_with_outdated_version_is_skipped() -> None:
    channels = make_channels()
    publications = [("", 3), ("", 3), ("", 2), ("b", 1), ("b", 2), ("", 4), ("", 0)]
    offsets = [
        append(channels, "a", b"x", history=9, version=n, version_epoch=epoch).offset for epoch, n in publications
    ]
    assert offsets == [1, 1, 1, 2, 3, 4, 5]


@given(
    st.lists(
        st.tuples(
            st.sampled_from("abc"),
            st.sampled_from(["publish", "share", "remove_history", "set_position"]),
            st.binary(max_size=300),
        ),
        max_size=60,
    )
)
def test_channel_history_matches_list_model(steps: list[tuple[str, str, bytes]]) -> None:
    channels = make_channels()
    model: dict[str, list[bytes | None]] = {name: [] for name in "abc"}
    epochs = dict.fromkeys("abc", 0)
    for number, (name, operation, data) in enumerate(steps, 1):
        if operation in ("publish", "share"):
            shared = channels.share(data, b"", 0, 60, "") if operation == "share" else 0
            position = append(channels, name, data, history=5, ttl=60, shared=shared)
            model[name].append(data)
            assert not epochs[name] or position.epoch == epochs[name]
        elif operation == "remove_history":
            channels.remove_history(name)
            model[name] = [None] * len(model[name])
            assert channels.position(name).epoch == epochs[name]
        else:
            channels.set_position(name, len(data), number)
            model[name] = [None] * len(data)
        offset, epochs[name] = channels.position(name)[:2]
        assert offset == len(model[name])
        for at in range(1, offset + 2):
            kept = channels.entries(name, epochs[name], at, at)
            if kept is not None:
                assert kept == model[name][at - 1 : at]
            else:
                assert at <= offset - 5 or at > offset or model[name][at - 1] is None


def test_forked_processes_share_channels() -> None:
    region = Region(section_size(ring=1 << 16, channels=64) + (8 << 20))
    history = SharedCache(region, capacity=1 << 20, section="history")
    channels = Channels(region, ring=1 << 16, channels=64, history=history)
    child = os.fork()
    if not child:
        for _ in range(100):
            append(channels, "a", b"x", history=100, ttl=60)
        os.kill(os.getpid(), signal.SIGKILL)
    while os.waitpid(child, os.WNOHANG) == (0, 0):
        append(channels, "a", b"y", history=100, ttl=60)
    position = channels.position("a")
    publications = channels.entries("a", position.epoch, max(1, position.offset - 99), position.offset)
    assert publications is not None
    assert set(publications) <= {b"x", b"y"}
    reopened = Channels(region, ring=1 << 16, channels=64, history=history)
    assert reopened.position("a") == position
    with pytest.raises(RegionError, match="different size"):
        Channels(region, ring=1 << 17, channels=64)


def test_invalid_arguments_are_rejected() -> None:
    channels = make_channels()
    assert section_size() > RING + 64 * CHANNELS
    for sizes in ({"ring": 1000}, {"ring": 1 << 15}, {"channels": 100}, {"channels": 32}):
        with pytest.raises(ValueError, match="must be a power of two"):
            section_size(**sizes)
    assert channels.frame_max == (1 << 16) // 8
    append(channels, "a", bytes(channels.frame_max - 4), history=1, ttl=1)
    with pytest.raises(ValueError, match="too long for the ring"):
        channels.publish("a", bytes(channels.frame_max - 3))
    with pytest.raises(ValueError, match="tail must be"):
        channels.append(["a"], b"abc", b"d", tail=2)
    for ttl in (-1, float("nan"), 1e10):
        with pytest.raises(ValueError, match="ttl must be"):
            append(channels, "a", b"abc", ttl=ttl)
    with pytest.raises(OverflowError):
        append(channels, "a", b"abc", history=-1)
    for call in (
        lambda: channels.publish(1, b""),
        lambda: channels.publish("a", "text"),
        lambda: make_channels(history=1),
    ):
        with pytest.raises(TypeError):
            call()
    assert (channels.reader_id, channels.reader_count) == (None, 0)


def test_subscribe_raises_when_channel_table_is_full() -> None:
    from fastcore._internal.fanout import Fanout
    from fastcore.reactor import Reactor

    channels = make_channels()
    fanout = Fanout(Reactor(), channels)
    assert (channels.reader_id, channels.reader_count) == (0, 1)
    with pytest.raises(ChannelsError, match="channel table is full"):
        for number in range(65):
            fanout.listen(f"c{number}", print)
    fanout.close()
    assert (channels.reader_id, channels.reader_count) == (None, 0)
    append(channels, "c", b"", history=1, ttl=1)
