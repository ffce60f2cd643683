"""fastcore.channels in one process and its children: what is promised, and what bad input gets."""

import os
import signal
import time
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore.channels import CHANNELS, RING, Channels, ChannelsError, Position, section_size
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region, RegionError


def new(**more: Any) -> Channels:
    return Channels(history=SharedCache(capacity=1 << 20, shards=1), **{"ring": 1 << 16, "channels": 64, **more})


def test_publications_are_counted_and_kept() -> None:
    channels = new()
    assert channels.position("news") == Position(0, 0, 0, 0)
    assert channels.publish("news", b"nobody hears it") == Position(0, 0, 0, 0)
    first = channels.publish("news", b"one", history=2, ttl=60)
    assert first is not None
    assert first.offset == 1
    assert first.epoch
    for offset, said in enumerate([b"two", b"three"], 2):
        assert channels.publish(b"news", said, history=2, ttl=60) == first._replace(offset=offset)
    assert channels.position("news").offset == 3
    assert channels.entries("news", first.epoch, 2, 3) == [b"two", b"three"]
    assert channels.entries("news", first.epoch, 1, 3) is None
    assert channels.entries("news", first.epoch, 3, 2) == []
    assert channels.entries("news", first.epoch + 1, 3, 3) is None
    channels.forget("news")
    anew = channels.position("news")
    assert (anew.offset, anew.epoch != first.epoch) == (0, True)
    channels.forget("of which nobody knows")


def test_an_offset_lies_within_its_message() -> None:
    channels = new()
    where = channels.publish("a", b'{"pub":{"data":1,"offset":', b"}}", history=9, ttl=9, entry=(7, 1))
    assert where is not None
    assert channels.entries("a", where.epoch, 1, 1) == [b'{"data":1,"offset":1}']


def test_history_ends() -> None:
    channels = new()
    where = channels.publish("a", b"x", history=9, ttl=0.02)
    assert where is not None
    while channels.entries("a", where.epoch, 1, 1) is not None:
        time.sleep(0.005)
    assert channels.position("a") == where


def test_old_versions_are_not_sent() -> None:
    channels = new()
    said = [("", 3), ("", 3), ("", 2), ("b", 1), ("b", 2), ("", 4), ("", 0)]
    sent = [channels.publish("a", b"x", version=version, version_epoch=epoch) for epoch, version in said]
    assert [where is not None for where in sent] == [True, False, False, True, True, True, True]


@given(
    st.lists(
        st.tuples(st.sampled_from("abc"), st.sampled_from(["publish", "forget", "move"]), st.binary(max_size=300)),
        max_size=60,
    )
)
def test_channels_are_lists(steps: list[tuple[str, str, bytes]]) -> None:
    channels = new()
    model: dict[str, list[bytes | None]] = {name: [] for name in "abc"}
    epochs = dict.fromkeys("abc", 0)
    for number, (name, what, data) in enumerate(steps, 1):
        if what == "publish":
            where = channels.publish(name, data, history=5, ttl=60)
            model[name].append(data)
            assert where is not None
            assert not epochs[name] or where.epoch == epochs[name]
        elif what == "forget":
            channels.forget(name)
            model[name] = []
            assert not epochs[name] or channels.position(name).epoch != epochs[name]
        else:
            channels.move(name, len(data), number)
            model[name] = [None] * len(data)
        offset, epochs[name] = channels.position(name)[:2]
        assert offset == len(model[name])
        for at in range(1, offset + 2):
            kept = channels.entries(name, epochs[name], at, at)
            if kept is not None:
                assert kept == model[name][at - 1 : at]
            else:
                assert at <= offset - 5 or at > offset or model[name][at - 1] is None


def test_processes_share_them() -> None:
    region = Region(section_size(ring=1 << 16, channels=64) + (8 << 20))
    history = SharedCache(region, capacity=1 << 20, section="history")
    channels = Channels(region, ring=1 << 16, channels=64, history=history)
    child = os.fork()
    if not child:
        for _ in range(100):
            channels.publish("a", b"x", history=100, ttl=60)
        os.kill(os.getpid(), signal.SIGKILL)
    while os.waitpid(child, os.WNOHANG) == (0, 0):
        channels.publish("a", b"y", history=100, ttl=60)
    where = channels.position("a")
    said = channels.entries("a", where.epoch, max(1, where.offset - 99), where.offset)
    assert said is not None
    assert set(said) <= {b"x", b"y"}
    again = Channels(region, ring=1 << 16, channels=64, history=history)
    assert again.position("a") == where
    with pytest.raises(RegionError, match="different size"):
        Channels(region, ring=1 << 17, channels=64)


def test_bad_input() -> None:
    channels = new()
    assert section_size() > RING + 64 * CHANNELS
    for sizes in ({"ring": 1000}, {"ring": 1 << 15}, {"channels": 100}, {"channels": 32}):
        with pytest.raises(ValueError, match="powers of two"):
            section_size(**sizes)
    assert channels.frame_max == (1 << 16) // 8
    channels.publish("a", bytes(channels.frame_max - 4), history=1, ttl=1)
    with pytest.raises(ValueError, match="too long for the ring"):
        channels.publish("a", bytes(channels.frame_max - 3))
    for entry in ((4, 0), (0, 4), (2, 2), ((1 << 32) - 1, 1)):
        with pytest.raises(ValueError, match="more than the message has"):
            channels.publish("a", b"abc", entry=entry)
    for ttl in (-1, float("nan"), 1e10):
        with pytest.raises(ValueError, match="ttl is"):
            channels.publish("a", b"abc", ttl=ttl)
    with pytest.raises(OverflowError):
        channels.publish("a", b"abc", history=-1)
    for call in (lambda: channels.publish(1, b""), lambda: channels.publish("a", "text"), lambda: new(history=1)):
        with pytest.raises(TypeError):
            call()
    assert (channels.place, channels.followers) == (None, 0)


def test_a_full_table_says_so() -> None:
    from fastcore.fanout import Fanout
    from fastcore.reactor import Reactor

    channels = new()
    fanout = Fanout(Reactor(), channels)
    assert (channels.place, channels.followers) == (0, 1)
    with pytest.raises(ChannelsError, match="channel table is full"):
        for number in range(65):
            fanout.listen(f"c{number}", print)
    fanout.close()
    assert (channels.place, channels.followers) == (None, 0)
    channels.publish("c", b"", history=1, ttl=1)
