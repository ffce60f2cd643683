"""The document cache with its store: several workers, restarts, compaction and limits."""

import contextlib
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import gevent
import gevent.event
import pytest

from fastcore._internal.yjs import Document, MalformedError
from fastcore_services.realtime.collab import compaction, document_cache
from fastcore_services.realtime.collab.document_cache import Changes, DocumentCache
from fastcore_services.realtime.collab.protocol import block
from fastcore_services.realtime.collab.store.base import Log, Position, StorageLimitError
from fastcore_services.realtime.collab.store.database import Database
from fastcore_services.realtime.collab.store.local import LocalStore
from fastcore_services.realtime.config.collab import Collab, CollabLimits
from tests.realtime.support.yjs_updates import IN_ROOT, Typist, text_of, update_of
from tests.support.waiting import SECONDS

DAY = 24 * 3600


class Worker(DocumentCache):
    def __init__(self, settings: Collab):
        self.relayed: list[bytes] = []
        self.broken_room = ""
        super().__init__(settings, LocalStore(settings), self._record)

    def _record(self, room: str, changes: Changes) -> None:
        if room == self.broken_room:
            raise TimeoutError
        self.relayed += changes.updates

    def write(self, room: str, *updates: bytes, is_allowed: Callable[[], bool] = lambda: True) -> None:
        """Write, and wait for the compaction that this causes."""
        super().write(room, *updates, is_allowed=is_allowed)
        while room in self._outdated:
            gevent.sleep(0.001)

    def missed(self, known: Position) -> list[bytes]:
        changes = self.changes_since("room", known)
        return changes.updates if changes else []

    def read(self, room: str = "room") -> bytes:
        return self.diff(room, b"\0")[1]

    def text(self, room: str = "room") -> str:
        return text_of(self.read(room))


Start = Callable[..., Worker]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    with contextlib.ExitStack() as stack:

        def start(limits: dict[str, int] | None = None, **settings: Any) -> Worker:
            settings["limits"] = CollabLimits().model_copy(update=limits)
            worker = Worker(Collab(directory=str(tmp_path)).model_copy(update=settings))
            stack.callback(worker.stop)
            return worker

        yield start


def test_workers_see_the_same_document_after_each_others_updates_and_compactions(start: Start) -> None:
    ann = Typist()
    workers = [start(compact_after=3), start(compact_after=3, memory=1)]
    for index, letter in enumerate("abcdefghijklmnop"):
        workers[index % 3 % 2].write("room", ann.write(letter))
        workers[0].write("other", ann.updates[0])
        assert [worker.text() for worker in workers] == [str(ann.text)] * 2
        assert workers[1].text("other") == "a"
    assert b"abcdefghijklm" in start().read()


def test_out_of_order_update_survives_compaction_and_is_broadcast_once_its_predecessor_arrives(start: Start) -> None:
    ann = Typist()
    bob = Typist()
    worker = start(compact_after=2)
    first = ann.write("a")
    second = ann.write("b")
    worker.write("room", second)
    for letter in "12345":
        worker.write("room", bob.write(letter))
    assert worker.relayed == bob.updates
    other = start()
    assert other.text() == "12345"
    other.write("room", first)
    assert text_of(other.relayed[-1]) == "ab"
    assert worker.text() in ("ab12345", "12345ab")


def test_resyncing_an_editor_that_has_no_new_edits_stores_and_broadcasts_nothing(start: Start) -> None:
    ann = Typist()
    worker = start()
    for update in (ann.write("hello"), ann.delete(1, 3)):
        worker.write("room", update)
    before = worker.store.listing("", "", 1)
    state_vector, missing = worker.diff("room", ann.doc.get_state())
    assert missing == ann.updates[1]
    worker.write("room", ann.doc.get_update(state_vector))
    assert (worker.store.listing("", "", 1), worker.relayed) == (before, ann.updates)


def test_stored_update_whose_broadcast_failed_is_broadcast_by_another_worker(start: Start) -> None:
    ann = Typist()
    worker = start()
    worker.write("room", ann.write("a"))
    (position,) = worker.store.positions(["room"])
    worker.broken_room = "room"
    with pytest.raises(TimeoutError):
        worker.write("room", ann.write("b"))
    assert start().missed(position) == ann.updates[1:]
    start(compact_after=1).write("room", Typist().write("c"))
    assert worker.text() in ("abc", "cab")


def test_update_whose_broadcast_failed_still_reaches_editors_after_the_document_is_compacted(start: Start) -> None:
    ann = Typist()
    worker = start()
    compactor = start(compact_after=1)
    (position,) = worker.store.positions(["room"])
    worker.broken_room = "room"
    with pytest.raises(TimeoutError):
        worker.write("room", ann.write("a"))
    compactor.write("room", ann.write("b"))
    assert text_of(*start().missed(position)) == "ab"


def test_missed_updates_do_not_include_pending_structs(start: Start) -> None:
    ann = Typist()
    bob = Typist()
    worker = start()
    (position,) = worker.store.positions(["room"])
    ann.write("a")
    for update in (ann.write("b"), bob.write("c")):
        worker.write("room", update)
    assert start().missed(position) == bob.updates


def test_failed_writes_to_one_document_do_not_block_writes_to_another(start: Start) -> None:
    def write(room: str) -> str:
        try:
            worker.write(room, Typist().write("hello"))
        except TimeoutError:
            return "failed"
        return "stored"

    worker = start()
    worker.broken_room = "broken"
    writers = [gevent.spawn(write, room) for room in ("broken", "broken", "other")]
    gevent.joinall(writers, SECONDS)
    assert [writer.value for writer in writers] == ["failed", "failed", "stored"]


def test_update_that_could_not_be_stored_is_not_served(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise sqlite3.OperationalError("database or disk is full")

    ann = Typist()
    worker = start()
    worker.write("room", ann.write("a"))
    with monkeypatch.context() as patch, pytest.raises(sqlite3.OperationalError):
        patch.setattr(Database, "append", fail)
        worker.write("room", ann.write("b"))
    assert worker.text() == "a"
    worker.write("room", ann.updates[-1])
    assert start().text() == "ab"


def test_original_updates_are_kept_if_the_snapshot_fails_verification(
    start: Start, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(compaction, "load", lambda *_: Mock(snapshot=lambda size_max: b"\0\0"))
    ann = Typist()
    worker = start(compact_after=1)
    worker.write("room", ann.write("hello"))
    assert worker.text() == start().text() == "hello"
    assert "keeping the original updates" in caplog.text


def test_room_is_edited_on_all_workers_during_its_compaction(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    def compact_slowly(room: str, stored: Log, size_max: int) -> tuple[bytes, Document]:
        has_begun.set()
        may_finish.wait()
        return compaction.compact(room, stored, size_max)

    has_begun = gevent.event.Event()
    may_finish = gevent.event.Event()
    monkeypatch.setattr(document_cache, "compact", compact_slowly)
    ann = Typist()
    worker = start(compact_after=2)
    other = start()
    other.write("room", ann.write("a secret"))
    idle = start()
    try:
        with gevent.Timeout(SECONDS):
            DocumentCache.write(worker, "room", ann.delete(1, 8))
            has_begun.wait()
            for cache, letter in ((worker, "b"), (other, "c"), (worker, "d")):
                DocumentCache.write(cache, "room", ann.write(letter))
            idle.read()
    finally:
        may_finish.set()
    worker.wait()
    stored = worker.store.read("room", None)
    assert (stored.updates, stored.version.bytes) == (ann.updates[2:], stored.size)
    other.write("room", ann.write("e"))
    for cache in (worker, other, idle, start()):
        assert b"secret" not in cache.read() and cache.text() == "abcde"


def test_write_waits_for_room_lock_until_holding_process_dies(start: Start, tmp_path: Path) -> None:
    script = (
        "import sys; from fastcore_services.realtime.collab.store.room_locks import RoomLocks\n"
        "with RoomLocks(sys.argv[1]).holding('room'): print(flush=True); input()"
    )
    worker = start()
    command = [sys.executable, "-c", script, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout and holder.stdout.readline()
        blocked = gevent.spawn(worker.write, "room", Typist().write("a"))
        for letter in "bcd":
            worker.write("other", Typist().write(letter))
        assert not blocked.ready()
        holder.kill()
    blocked.get(timeout=SECONDS)


def test_concurrent_parsing_of_large_updates_is_limited_without_blocking_small_ones(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    def apply_slowly(self: DocumentCache, entry: Any, batch: Any) -> Any:
        if entry.name != "other":
            started.append(entry.name)
            may_finish.wait()
        return apply(self, entry, batch)

    long = update_of(b"\4" + IN_ROOT + block(b"x" * 100_000))
    may_finish = gevent.event.Event()
    started = list[str]()
    apply = DocumentCache._apply
    monkeypatch.setattr(DocumentCache, "_apply", apply_slowly)
    worker = start()
    writers = [gevent.spawn(worker.write, f"room {number % 10}", long) for number in range(20)]
    try:
        for letter in "abc":
            worker.write("other", Typist().write(letter))
        assert len(started) == 4
    finally:
        may_finish.set()
    gevent.joinall(writers, SECONDS, raise_error=True)
    assert {worker.read(f"room {number}") for number in range(10)} == {long}


def test_documents_are_evicted_at_the_cache_memory_limit_even_while_in_use(start: Start) -> None:
    worker = start(memory=250_000)
    update = Typist().write("x" * 100_000)
    with contextlib.ExitStack() as stack:
        for room in "abcdefgh":
            stack.enter_context(worker._using(room))
            worker.write(room, update)
        assert sum(bool(entry.document.structs) for entry in worker._entries.values()) <= 3
        assert {worker.read(room) for room in "abcdefgh"} == {update}


def test_document_at_size_limit_accepts_only_deletions(start: Start) -> None:
    ann = Typist()
    worker = start({"document": 2000})
    worker.write("room", ann.write("a" * 1970))
    with pytest.raises(StorageLimitError, match=r"limits\.document"):
        worker.write("room", Typist().write("b" * 600))
    assert worker.text() == "a" * 1970
    for _ in range(10):
        worker.write("room", ann.delete(0, 140))
    worker.write("room", ann.write("b" * 600))
    assert start().text() == "a" * 570 + "b" * 600


def test_replacing_text_is_accepted_if_the_document_stays_within_its_size_limit(start: Start) -> None:
    ann = Typist()
    worker = start({"document": 2000})
    worker.write("room", ann.write("a" * 1500))

    def replace(text: str) -> bytes:
        with ann.doc.transaction():
            del ann.text[:]
            ann.text += text
        return ann.updates[-1]

    updates = [replace("b" * 1500), replace("c" * 1500), Typist().write("d")]
    gevent.joinall([gevent.spawn(worker.write, "room", update) for update in updates], SECONDS, raise_error=True)
    with pytest.raises(StorageLimitError, match=r"limits\.document"):
        worker.write("room", replace("e" * 1970))
    assert worker.text().strip("d") == start().text().strip("d") == "c" * 1500
    assert worker.store.listing("", "", 1)[0][1] <= 2000


def test_repeatedly_inserting_and_deleting_text_does_not_hit_the_document_size_limit(start: Start) -> None:
    ann = Typist()
    worker = start({"document": 2000})
    for _ in range(50):
        worker.write("room", ann.write("x" * 500))
        worker.write("room", ann.delete(0, 500))
    assert start().text() == ""


def test_one_write_can_make_space_in_a_full_document_and_use_it(start: Start) -> None:
    ann = Typist()
    worker = start({"document": 2000})
    worker.write("room", ann.write("a" * 1970))
    worker.write("room", ann.delete(0, 1500), ann.write("b" * 1000))
    assert start().text() == "a" * 470 + "b" * 1000


def test_write_stores_only_the_updates_before_an_invalid_one(start: Start) -> None:
    ann = Typist()
    worker = start()
    with pytest.raises(MalformedError):
        worker.write("room", ann.write("a"), b"\1", ann.write("b"))
    assert (start().text(), worker.relayed) == ("a", ann.updates[:1])


def test_number_of_rooms_is_limited(start: Start) -> None:
    update = Typist().write("a")
    worker = start({"rooms": 1})
    worker.write("one", update)
    with pytest.raises(StorageLimitError, match=r"limits\.rooms"):
        worker.write("two", update)
    assert (worker.text("one"), worker.text("two")) == ("a", "")


def test_update_rejected_by_a_full_reorder_buffer_can_be_resent_after_the_earlier_updates(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(document_cache, "PENDING_MAX", 1)
    ann = Typist()
    worker = start()
    first, second, third = map(ann.write, "abc")
    worker.write("room", second)
    with pytest.raises(StorageLimitError, match="send those first"):
        worker.write("room", third)
    worker.write("room", first)
    worker.write("room", third)
    assert worker.text() == "abc"


def test_number_of_yjs_client_ids_is_limited(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(document_cache, "CLIENTS_MAX", 1)
    worker = start()
    worker.write("room", Typist().write("a"))
    with pytest.raises(StorageLimitError, match="client IDs"):
        worker.write("room", Typist().write("b"))
    assert worker.text() == "a"


def test_update_in_progress_does_not_bring_back_a_removed_document(start: Start) -> None:
    worker = start()
    editors = {"ann"}
    writer = gevent.spawn(worker.write, "room", Typist().write("a"), is_allowed=lambda: "ann" in editors)
    gevent.sleep(0)
    editors.clear()
    worker.remove("room")
    writer.get(timeout=SECONDS)
    assert (worker.store.listing("", "", 1), worker.relayed) == ([], [])


def test_invalid_update_creates_no_room(start: Start) -> None:
    worker = start()
    with pytest.raises(MalformedError):
        worker.write("room", b"\1")
    assert worker.store.listing("", "", 1) == []


def test_unused_documents_expire(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    now = [0.0]
    monkeypatch.setattr(time, "time", lambda: now[0])
    worker = start(retention=10 * DAY * 1000)
    for room in ("read", "open", "left"):
        worker.write(room, Typist().write(room))
    for day in range(1, 21):
        now[0] = day * DAY
        worker.expire(["open"])
        if day == 9:
            worker.read("read")
        if day == 15:
            assert [name for name, _, _ in worker.store.listing("", "", 10)] == ["open", "read"]
    assert [name for name, _, _ in worker.store.listing("", "", 10)] == ["open"]
    assert (worker.text("left"), worker.text("open")) == ("", "open")


def test_database_of_another_format_is_refused_and_not_modified(tmp_path: Path) -> None:
    path = tmp_path / "collab.sqlite"
    with contextlib.closing(sqlite3.connect(path)) as database:
        database.execute("PRAGMA user_version = 1")
    before = path.read_bytes()
    with pytest.raises(OSError, match="has format 1"):
        Database(Collab(directory=str(tmp_path)))
    assert (list(tmp_path.iterdir()), path.read_bytes()) == ([path], before)
