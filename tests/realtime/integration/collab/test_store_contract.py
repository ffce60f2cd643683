"""The behaviour that the local store and the PostgreSQL store share, and moving documents between them."""

import contextlib
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import gevent
import gevent.event
import gevent.lock
import gevent.queue
import psycopg
import pytest

from fastcore_services.cli.main import main
from fastcore_services.common.clients.postgres.pool import ConnectionPool
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.realtime.collab import change_notifier
from fastcore_services.realtime.collab.change_notifier import ChangeNotifier
from fastcore_services.realtime.collab.document_cache import DocumentCache
from fastcore_services.realtime.collab.store import postgres
from fastcore_services.realtime.collab.store.base import StorageLimitError, Store, Version
from fastcore_services.realtime.collab.store.local import LocalStore
from fastcore_services.realtime.collab.store.postgres import PostgresStore
from fastcore_services.realtime.config.collab import Collab, CollabLimits
from tests.realtime.support.yjs_updates import Typist, text_of
from tests.support.postgres_server import Pooler, PostgresServer
from tests.support.waiting import SECONDS, eventually

HOUR = 3600
Open = Callable[..., Store]


@pytest.fixture(autouse=True)
def pool_waits_in_greenlets(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the connection pool the locks that it has in a monkey-patched worker."""
    monkeypatch.setattr("fastcore_services.common.clients.postgres.pool.threading", gevent.lock)


@pytest.fixture(scope="module")
def database() -> Iterator[PostgresServer]:
    with contextlib.closing(PostgresServer()) as server:
        yield server


@pytest.fixture(scope="module")
def pooler(database: PostgresServer) -> Iterator[Pooler]:
    with contextlib.closing(Pooler(database)) as running:
        yield running


def url(port: int) -> str:
    return f"postgresql://tester@127.0.0.1:{port}/postgres"


@pytest.fixture(params=["local", "database", pytest.param("pooler", marks=pytest.mark.full)])
def open_store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Open]:
    """Return a function that opens the same store as another worker."""
    if request.param == "local":
        kind = LocalStore
        base = Collab(directory=str(tmp_path))
    else:
        port = request.getfixturevalue(request.param).port
        kind = PostgresStore
        base = Collab(store=url(port), store_schema=f"s{uuid.uuid4().hex}")
    with contextlib.ExitStack() as stack:

        def open_store(notifies: bool = False, **settings: Any) -> Store:
            store = kind(base.model_copy(update={"change_debounce": 0, **settings}), notifies=notifies)
            return stack.enter_context(contextlib.closing(store))

        yield open_store


def append(store: Store, name: str, *updates: bytes) -> Version:
    with store.locking(name) as writer:
        return writer.append(name, writer.read(name, None).version, updates)


def remove(store: Store, name: str) -> None:
    with store.locking(name) as writer:
        writer.remove(name)


def names(store: Store, prefix: str = "", after: str = "", limit: int = 100) -> list[str]:
    return [name for name, _, _ in store.listing(prefix, after, limit)]


def test_reader_gets_only_the_updates_after_its_version_until_a_compaction(open_store: Open) -> None:
    one = open_store()
    other = open_store()
    missing = other.read("room", None)
    assert (missing.version.id, missing.snapshot, missing.updates) == (0, b"", [])
    first = append(one, "room", b"a")
    second = append(other, "room", b"\0b", b"c")
    assert (second.id, second.last, second.bytes) == (first.id, 3, 4)
    assert one.read("room", missing.version) == (second, b"", [b"a", b"\0b", b"c"])
    assert one.read("room", first) == (second, None, [b"\0b", b"c"])
    third = append(one, "room", b"d")
    with one.locking("room") as writer:
        writer.replace("room", second._replace(id=second.id + 1), b"of a removed document")
        writer.replace("room", second, b"snapshot")
        writer.replace("room", third, b"of a worker that was slower")
    compacted = third._replace(bytes=9, last_compacted=3)
    assert other.read("room", first) == (compacted, b"snapshot", [b"d"])
    assert other.read("room", second) == (compacted, None, [b"d"])
    assert other.read("room", compacted) == (compacted, None, [])
    assert other.positions(["none", "room"]) == [missing.version.position, compacted.position]


def test_removed_document_gets_a_new_id_when_it_is_recreated(open_store: Open) -> None:
    store = open_store()
    old = append(store, "room", b"old")
    remove(store, "room")
    assert store.read("room", old)[1:] == (b"", [])
    new = append(store, "room", b"new")
    assert new.id != old.id and store.read("room", old) == (new, b"", [b"new"])


def test_rooms_are_listed_in_byte_order_and_limited_in_number(open_store: Open) -> None:
    rooms = ["%", "B", "a", "a\0b", "a/é", "a/😀", "b" * 1024]
    store = open_store(limits=CollabLimits(rooms=len(rooms)))
    for name in reversed(rooms):
        append(store, name, b"x")
    with pytest.raises(StorageLimitError, match=r"limits\.rooms"):
        append(store, "another", b"x")
    assert names(store) == rooms
    assert (names(store, "%"), names(store, "a/"), names(store, "a", "a", 2)) == (["%"], rooms[4:6], rooms[3:5])


def test_unused_documents_are_removed_unless_a_notification_is_outstanding(open_store: Open) -> None:
    store = open_store()
    notifying = open_store(notifies=True)
    append(store, "left", b"x")
    append(store, "open", b"x")
    append(notifying, "unreported", b"x")
    later = store.listing("", "", 1)[0][2] + HOUR
    store.touch(["open", "none"], later)
    notifying.remove_unused(later)
    assert names(store) == ["open", "unreported"]
    store.remove_unused(later)  # Without the webhook, nothing would ever deliver the notification.
    assert names(store) == ["open"]


def test_changes_produce_one_notification_that_only_one_worker_claims(open_store: Open) -> None:
    one = open_store(notifies=True)
    other = open_store(notifies=True)
    append(open_store(), "silent", b"x")
    append(one, "removed", b"x")
    remove(one, "removed")
    for store in (one, other):
        append(store, "room", b"x")
    (claimed,) = one.claim_notifications(10, HOUR)
    assert (claimed.room, claimed.attempts, other.claim_notifications(10, HOUR)) == ("room", 1, [])
    one.complete_notification(claimed)
    assert other.claim_notifications(10, HOUR) == []


def test_notification_is_repeated_after_a_lost_lease_a_failure_or_another_change(open_store: Open) -> None:
    store = open_store(notifies=True)
    append(store, "room", b"x")
    assert store.claim_notifications(1, 0)
    (claimed,) = store.claim_notifications(1, HOUR)
    store.postpone_notification(claimed, HOUR)
    assert store.claim_notifications(1, HOUR) == []
    store.postpone_notification(claimed, 0)
    (claimed,) = store.claim_notifications(1, HOUR)
    assert claimed.attempts == 3
    append(store, "room", b"y")
    assert store.claim_notifications(1, HOUR) == []
    store.complete_notification(claimed)
    assert [notification.attempts for notification in store.claim_notifications(1, HOUR)] == [1]


def test_each_change_postpones_the_notification_up_to_the_maximum_delay(open_store: Open) -> None:
    def store_with(debounce: int, max_delay: int) -> Store:
        return open_store(notifies=True, change_debounce=debounce * 1000, change_max_delay=max_delay * 1000)

    patient = store_with(HOUR, HOUR)
    append(store_with(0, HOUR), "postponed", b"x")
    append(store_with(0, 0), "overdue", b"x")
    for name in ("postponed", "overdue"):
        append(patient, name, b"y")
    assert [notification.room for notification in patient.claim_notifications(10, 0)] == ["overdue"]
    append(patient, "overdue", b"z")  # The maximum delay starts again after a claim.
    assert patient.claim_notifications(10, 0) == []


def test_notifier_retries_until_the_backend_accepts(open_store: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    def send(room: str) -> bool:
        calls.put(room)
        return next(results)

    monkeypatch.setattr(change_notifier, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(change_notifier, "RETRY_SECONDS", 0)
    store = open_store(notifies=True)
    calls = gevent.queue.Queue[str]()
    results = iter([False, False, True])
    append(store, "room", b"x")
    notifier = ChangeNotifier(store, send, HOUR)
    try:
        assert [calls.get(timeout=SECONDS) for _ in range(3)] == ["room"] * 3
    finally:
        notifier.stop()
    store.remove_unused(2**40)
    assert names(store) == []


def test_workers_converge_across_each_others_compactions(open_store: Open) -> None:
    ann = Typist()
    workers = [DocumentCache(Collab(compact_after=3), open_store()) for _ in range(2)]
    position = workers[0].store.positions(["room"])[0]
    received = []
    for index, letter in enumerate("abcdefghijklmnop"):
        workers[index % 3 % 2].write("room", ann.write(letter) if index % 5 < 4 else ann.delete(0, 1))
        if index % 4 != 1:
            changes = workers[0].changes_since("room", position)
            assert changes is not None
            position = changes.position
            received = received + changes.updates
            assert text_of(*received) == str(ann.text)
    assert {text_of(worker.diff("room", b"\0")[1]) for worker in workers} == {str(ann.text)}
    for worker in workers:
        worker.wait()
    assert workers[0].store.read("room", None).snapshot


def test_large_writes_leave_database_connections_for_small_rooms(database: PostgresServer) -> None:
    def write_large(name: str) -> None:
        with store.locking(name, 1 << 20):
            may_finish.wait()

    may_finish = gevent.event.Event()
    with contextlib.closing(PostgresStore(Collab(store=url(database.port), store_schema="large"))) as store:
        writers = [gevent.spawn(write_large, f"large {number}") for number in range(10)]
        gevent.idle()
        try:
            assert append(store, "small", b"x").last == 1
        finally:
            may_finish.set()
            gevent.joinall(writers, SECONDS, raise_error=True)


def test_workers_use_a_bounded_number_of_database_connections() -> None:
    def write_slowly(store: Store, name: str) -> None:
        with store.locking(name):
            gevent.sleep(0.1)
            counts.append(count_connections())

    def count_connections() -> int:
        gevent.sleep(0.01)
        return len(application.execute("SELECT FROM pg_stat_activity WHERE application_name = 'fastcore'").fetchall())

    counts: list[int] = []
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(contextlib.closing(PostgresServer(max_connections=20)))
        application = stack.enter_context(psycopg.connect(server.dsn, autocommit=True))
        stores = [stack.enter_context(contextlib.closing(PostgresStore(Collab(store=url(server.port))))) for _ in "ab"]
        writers = [gevent.spawn(write_slowly, stores[number % 2], str(number)) for number in range(24)]
        gevent.joinall(writers, SECONDS, raise_error=True)
        assert len(counts) == len(writers) and len(stores) < max(counts) <= len(stores) * postgres.CONNECTIONS_MAX


def test_write_that_waits_for_a_parsing_permit_holds_no_transaction(database: PostgresServer) -> None:
    """The holder of the permit may need the transaction's connection."""
    settings = Collab(store=url(database.port), store_schema="permits")
    with contextlib.closing(PostgresStore(settings)) as store:
        documents = DocumentCache(settings, store)
        documents._permits = {0: (permit := gevent.lock.Semaphore(0))}
        writer = gevent.spawn(documents.write, "room", Typist().write("a"))
        try:
            eventually(lambda: gevent.sleep(0.01) or permit.linkcount(), "the write waits for the permit")
            assert not database.run("SELECT 1 FROM pg_locks WHERE locktype = 'advisory'")
        finally:
            permit.release()
            writer.get(timeout=SECONDS)
        assert text_of(documents.diff("room", b"\0")[1]) == "a"


def test_write_that_times_out_leaves_no_session_waiting_for_the_lock(
    database: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each retry would otherwise leave one behind, until PostgreSQL has no connections for the application."""

    def wait_and_disconnect(pool: ConnectionPool, opening: str) -> None:
        with contextlib.closing(pool.connect()) as connection:
            connection.pgconn.send_query(f"BEGIN; {opening}".encode())
            session = "SELECT 1 FROM pg_stat_activity WHERE pid = %s", connection.info.backend_pid
        eventually(lambda: not database.run(*session), "the session has ended")
        raise InterruptedError

    settings = Collab(store=url(database.port), store_schema="abandoned")
    with contextlib.closing(PostgresStore(settings)) as store, psycopg.connect(database.dsn) as frozen_node:
        store.positions([])
        frozen_node.execute("SELECT pg_advisory_xact_lock(%s)", [postgres._lock_key("abandoned", "room")])
        monkeypatch.setattr(postgres, "STATEMENT_SECONDS", 0.1)
        monkeypatch.setattr(ConnectionPool, "transaction", wait_and_disconnect)
        with pytest.raises(InterruptedError):
            append(store, "room", b"a")


@pytest.mark.parametrize("route", ["database", pytest.param("pooler", marks=pytest.mark.full)])
def test_read_that_times_out_leaves_no_session_waiting_for_a_locked_table(
    database: PostgresServer, route: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = Collab(store=url(request.getfixturevalue(route).port), store_schema=f"locked_{route}")
    with contextlib.closing(PostgresStore(settings)) as store, psycopg.connect(database.dsn) as administrator:
        store.positions([])
        administrator.execute(f"LOCK TABLE locked_{route}.collab_rooms".encode())
        monkeypatch.setattr(postgres, "STATEMENT_SECONDS", 0.1)
        # Only PostgreSQL can end the wait in time, because the store's own timeout is postponed.
        monkeypatch.setattr(postgres, "gevent", Mock(Timeout=lambda _, error: gevent.Timeout(SECONDS, error)))
        for read in (lambda: store.positions(["room"]), lambda: store.read("room", None)):
            with pytest.raises(StoreUnavailableError, match="lock timeout"):
                read()
        assert not database.run("SELECT 1 FROM pg_locks WHERE NOT granted AND locktype = 'relation'")


def test_writes_are_flushed_even_if_synchronous_commit_is_off(database: PostgresServer) -> None:
    """Crash recovery would otherwise lose updates without changing the epoch, and editors would diverge."""
    settings = Collab(store=f"{url(database.port)}?options=-csynchronous_commit%3Doff", store_schema="flushed")
    with contextlib.closing(PostgresStore(settings)) as store, psycopg.connect(database.dsn) as observer:
        for _ in range(3):
            with store.locking("room") as writer:
                writer.append("room", writer.read("room", None).version, [b"x"])
                written = observer.execute("SELECT pg_current_wal_insert_lsn()").fetchone()
            assert observer.execute("SELECT pg_current_wal_flush_lsn() >= %s", written).fetchall() == [(True,)]


def test_read_only_database_server_is_not_used(database: PostgresServer) -> None:
    """A replica has another epoch and older documents than the primary."""
    settings = Collab(store=url(database.port), store_schema="replicated")
    with contextlib.closing(PostgresStore(settings)) as primary:
        append(primary, "room", b"x")
    read_only = f"{url(database.port)}?options=-cdefault_transaction_read_only%3Don"
    with (
        contextlib.closing(PostgresStore(Collab(store=read_only, store_schema="replicated"))) as replica,
        pytest.raises(StoreUnavailableError, match="read-only"),
    ):
        replica.read("room", None)


@pytest.mark.full
def test_lock_is_released_when_its_holder_stops_receiving_a_large_document(
    database: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def freeze(connection: psycopg.Connection[Any], *_: object) -> None:
        connection.pgconn.send_query(b"SELECT repeat('x', 32 << 20)")
        eventually(lambda: not database.run("SELECT 1 FROM pg_locks WHERE locktype = 'advisory'"), "the release")
        raise InterruptedError

    monkeypatch.setattr(postgres, "LOCK_IDLE_SECONDS", 2)
    with contextlib.closing(PostgresStore(Collab(store=url(database.port), store_schema="frozen"))) as store:
        monkeypatch.setattr(ConnectionPool, "run_on", staticmethod(freeze))
        with pytest.raises(InterruptedError), store.locking("room") as writer:
            writer.read("room", None)


def test_migrate_merges_the_local_documents_of_several_nodes(
    database: PostgresServer, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = tmp_path / "realtime.yaml"
    cat = Typist()
    config.write_text(f"collab: {{store: '{url(database.port)}'}}")
    first = cat.write("c")
    pending = cat.write("d")
    for node in "ab":
        settings = Collab(directory=str(tmp_path / node))
        with contextlib.closing(LocalStore(settings)) as local:
            for room, update in (("split", Typist().write(node)), ("gap", pending)):
                DocumentCache(settings, local).write(room, update)
            if node == "b":
                append(local, "damaged", b"\1")
    assert [main(["realtime", "migrate", str(tmp_path / node), "-c", str(config)]) for node in "aab"] == [0, 0, 1]
    assert "room 'damaged' was not copied" in capsys.readouterr().err
    settings = Collab(store=url(database.port))
    with contextlib.closing(PostgresStore(settings)) as store:
        documents = DocumentCache(settings, store)
        documents.write("gap", first)
        assert [sorted(text_of(documents.diff(room, b"\0")[1])) for room in names(store)] == [["c", "d"], ["a", "b"]]


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ("redis: redis://127.0.0.1\ncollab: documents", "set collab.store to a PostgreSQL URL"),
        ("collab: {directory: documents, store: 'postgresql:///db'}", "exactly one of"),
        ("collab: {clients: read}", "exactly one of"),
        ("collab: {store: 'redis://127.0.0.1'}", "must begin with postgresql://"),
        ("collab: {directory: documents, change_debounce: 1m}", "must be at least collab.change_debounce"),
        ("webhooks: {collab_change: 'http://127.0.0.1/'}", "requires the `collab` section"),
        ("collab: documents\nwebhooks: {collab_change: {url: 'http://127.0.0.1/', headers: [A]}}", "does not apply"),
    ],
)
def test_contradictory_document_settings_are_rejected(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], settings: str, error: str
) -> None:
    (config := tmp_path / "realtime.yaml").write_text(settings)
    assert main(["check", "-c", str(config), "--service", "realtime"]) != 0
    assert error in "".join(capsys.readouterr())
