"""The embedded engine's presence counters agree with the members, also when other workers die or stop."""

import contextlib
import os
import signal
from collections.abc import Callable, Iterator
from unittest.mock import MagicMock

import gevent
import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore.shm import Region
from fastcore_services.realtime.config.settings import Realtime
from fastcore_services.realtime.core.messages import ClientInfo, encode
from fastcore_services.realtime.engine.base import EngineError, OrphanHandler
from fastcore_services.realtime.engine.embedded.presence import EmbeddedPresence
from fastcore_services.realtime.engine.embedded.presence_counts import PresenceCounts
from fastcore_services.realtime.engine.presence_table import PresenceTable
from fastcore_services.realtime.service import counts_bytes
from tests.support.waiting import SECONDS

SIZE = 1 << 16


def new_engine(
    region: Region, presence_bytes: int = SIZE, on_orphan: OrphanHandler = lambda *_: None
) -> EmbeddedPresence:
    presence = EmbeddedPresence(PresenceTable(region, presence_bytes), PresenceCounts(region, SIZE), MagicMock())
    presence.start(on_orphan)
    return presence


def enter(engine: EmbeddedPresence, channel: str, user: str, client: str) -> None:
    engine.add(channel, client, encode(ClientInfo(user, client)))


@contextlib.contextmanager
def stopped_worker(work: Callable[[], object]) -> Iterator[None]:
    """Run `work` in a child process, which then stops. The child is killed on exit."""
    if (pid := os.fork()) == 0:
        try:
            _held = work()
            os.kill(os.getpid(), signal.SIGSTOP)
        finally:
            os._exit(1)
    assert os.WIFSTOPPED(os.waitpid(pid, os.WUNTRACED)[1])
    try:
        yield
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


@given(st.lists(st.tuples(st.booleans(), st.sampled_from("xy"), st.sampled_from(["", "a", "b"]), st.integers(0, 2))))
def test_client_and_user_counts_per_channel_match_a_reference_implementation(
    steps: list[tuple[bool, str, str, int]],
) -> None:
    with contextlib.ExitStack() as stack:
        engine = new_engine(Region(1 << 20))
        stack.callback(engine.stop)
        members: dict[str, dict[str, str]] = {"x": {}, "y": {}}
        for is_entering, channel, user, number in steps:
            client = f"{user}{number}"
            if is_entering:
                enter(engine, channel, user, client)
                members[channel][client] = user
            else:
                engine.remove(channel, client)
                members[channel].pop(client, None)
            for name, users in members.items():
                assert engine.stats(name) == (len(users), len(set(users.values())))


@pytest.mark.parametrize("presence_bytes", [SIZE, 8 * SIZE], ids=["presence table", "counters"])
def test_full_presence_table_rejects_the_client_and_stays_consistent(presence_bytes: int) -> None:
    engine = new_engine(Region(1 << 20), presence_bytes)
    count = 0
    with pytest.raises(EngineError):
        while True:
            enter(engine, "x", "ann", str(count))
            count += 1
    assert engine.stats("x") == (count, 1) and len(engine.get("x")) == count
    for number in range(count):
        engine.remove("x", str(number))
    assert engine.stats("x") == (0, 0)
    engine.stop()


def test_presence_counters_allocated_for_one_worker_have_capacity_for_the_clients_of_eight() -> None:
    settings = Realtime.model_validate({"workers": 1, "memory": {"presence": SIZE}})
    counts = PresenceCounts(Region(1 << 22), counts_bytes(settings))
    clients = 8 * SIZE // 200  # Eight full presence tables.
    for client in map(str, range(clients)):
        counts.add("x", client, encode(ClientInfo(client, client)))
    assert counts.get("x") == (clients, clients)
    counts.close()


def test_starting_worker_removes_presence_entries_left_by_crashed_workers() -> None:
    region = Region(1 << 20)
    on_orphan = MagicMock()

    def work(user: str, dies_while_counting: bool) -> EmbeddedPresence:
        engine = new_engine(region)
        enter(engine, "x", user, f"{user}-1")
        if dies_while_counting:
            engine._counts._store = lambda *counts: os.kill(os.getpid(), signal.SIGSTOP)  # type: ignore[method-assign]
        enter(engine, "x", "eve", f"{user}-2")
        return engine

    with stopped_worker(lambda: work("ann", False)):
        with stopped_worker(lambda: work("bob", False)), stopped_worker(lambda: work("cat", True)):
            pass
        successor = new_engine(region, on_orphan=on_orphan)
        assert on_orphan.call_count == 4
        assert set(successor.get("x")) == {"ann-1", "ann-2"}
        assert successor.stats("x") == (2, 2)
        successor.stop()


def test_presence_count_updates_are_deferred_while_another_worker_holds_the_lock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("time.sleep", gevent.sleep)  # As in a worker.
    engine = new_engine(Region(1 << 20))
    enter(engine, "x", "ann", "1")
    with stopped_worker(engine._counts._table.become_writer):
        # Commands run in a callback of the event loop, which must not wait.
        gevent.get_hub().loop.run_callback(lambda: (engine.remove("x", "1"), enter(engine, "x", "bob", "2")))
        gevent.idle()
        assert set(engine.get("x")) == {"2"}
        enter(engine, "x", "bob", "3")
        assert engine.stats("x") == (1, 1)
    with gevent.Timeout(SECONDS):
        while engine.stats("x") != (2, 1):
            gevent.sleep(0.001)
    engine.stop()


def test_deferred_presence_count_updates_are_applied_when_the_worker_stops() -> None:
    region = Region(1 << 20)
    engine = new_engine(region)
    enter(engine, "x", "ann", "1")
    with stopped_worker(engine._counts._table.become_writer):
        engine.remove("x", "1")
    engine.stop()
    successor = new_engine(region)
    assert successor.stats("x") == (0, 0)
    successor.stop()


def test_removal_that_waits_for_the_lock_is_counted_although_its_worker_dies() -> None:
    region = Region(1 << 20)

    def work() -> EmbeddedPresence:
        engine = new_engine(region)
        enter(engine, "x", "ann", "1")
        engine._counts._apply_pending = MagicMock(side_effect=TimeoutError)  # type: ignore[method-assign]
        engine.remove("x", "1")
        return engine

    with stopped_worker(work):
        survivor = new_engine(region)
        assert survivor.stats("x") == (1, 1)
    survivor.remove_orphans()
    assert survivor.stats("x") == (0, 0)
    survivor.stop()
