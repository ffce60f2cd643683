"""What the store guarantees, in SQLite, in PostgreSQL, and through PgBouncer."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import date

import gevent
import pytest
from pydantic import SecretStr

from fastcore._internal.proxy.meter import Meter, pack_batch
from fastcore.shm import Region
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.gateway.store import (
    changes,
    consumers,
    instances,
    journal,
    maintenance,
    revocations,
    usage,
    versions,
)
from fastcore_services.gateway.store.consumers import KeyOwner
from fastcore_services.gateway.store.instances import Report
from fastcore_services.gateway.store.opening import open_database
from fastcore_services.gateway.store.records import Change, Consumer, Key, Revocation, Version
from fastcore_services.gateway.store.usage import Batch, Usage
from tests.support.postgres_server import Pooler

DAY = date(2027, 1, 31)
NEXT_DAY = date(2027, 2, 1)


def no_yield():
    pass


@pytest.fixture(params=["sqlite", "postgres", pytest.param("pgbouncer", marks=pytest.mark.full)])
def location(request, tmp_path):
    if request.param == "sqlite":
        yield SecretStr(str(tmp_path / "gateway.db"))
        return
    server = request.getfixturevalue("postgres")
    server.run("DROP SCHEMA IF EXISTS fastcore CASCADE")
    with contextlib.ExitStack() as stack:
        front = stack.enter_context(contextlib.closing(Pooler(server))) if request.param == "pgbouncer" else server
        yield SecretStr(f"postgresql://tester@127.0.0.1:{front.port}/postgres")


@pytest.fixture
def database(location):
    opened = open_database(location)
    yield opened
    opened.disconnect()


def save(database, *saved, deleted=(), owners=None):
    with database.writing() as session:
        changes.lock(session)
        consumers.save(session, saved, deleted, owners or {})


def send(database, writer, sequence, day, *entries):
    with database.writing() as session:
        if sequence > usage.lock_writer(session, writer):
            usage.append(session, writer, sequence, Batch(day, 1.0, pack_batch(entries)).encode())


def maintain_again(database):
    with database.writing() as session:
        journal.set_counter(session, "maintained", 0)
    maintenance.maintain(database, no_yield)


def test_consumers_are_stored_found_and_published(database):
    key = Key("0123456789ab", "ab" * 32, 1.5, 0, label='ünï "code" \\ 100%', expires=2e9)
    acme = Consumer("acme", "paid", 1.25, groups=("partners",), scopes=("read",), is_suspended=True, keys=(key,))
    other = Consumer("other", "free", 2)
    start = journal.end(database, "changes")
    save(database, acme, other, owners={key.sha256: KeyOwner("acme", False)})
    assert consumers.find(database, ["acme", "nobody"]) == {"acme": acme}
    assert consumers.count_by_plan(database) == {"paid": 1, "free": 1}
    save(database, deleted=["acme"], owners={key.sha256: KeyOwner("acme", True)})
    assert consumers.find(database, ["acme"]) == {}
    assert consumers.find_owners(database, [key.sha256, "00"]) == {key.sha256: KeyOwner("acme", True)}
    published = [changes.decode(entry) for entry in journal.read(database, "changes", start)]
    assert published == [Change(consumers=(acme, other)), Change(deleted=("acme",))]


def test_search_pages_in_byte_order_and_takes_its_text_literally(database):
    names = ["B", "a", "a-c", "a_b", "ab", "axb"]
    save(database, *(Consumer(name, "free", 1, groups=(f"group-{name}",)) for name in names))

    def search(text, after="", limit=10):
        return [consumer.name for consumer in consumers.search(database, text, after, limit)]

    assert search("") == search("free") == names
    assert search("", "a", 2) == ["a-c", "a_b"]
    assert (search("A_B"), search("%"), search("group-a"), search("GROUP-a"), search("fre")) == (
        ["a_b"],
        [],
        ["a"],
        [],
        [],
    )


def test_failed_transaction_changes_nothing(database):
    start = journal.end(database, "changes")
    with pytest.raises(KeyError), database.writing() as session:
        consumers.save(session, [Consumer("acme", "free", 1)], (), {})
        raise KeyError
    with pytest.raises(StoreUnavailableError), database.writing() as session:
        consumers.save(session, [Consumer("acme", "free", 1)], (), {})
        session.run("SELECT no_such_column FROM fastcore.gateway_keys")
    assert (consumers.find(database, ["acme"]), journal.read(database, "changes", start)) == ({}, [])


def test_reading_transaction_sees_one_state(database):
    with database.reading() as session:
        cursor = journal.end(session, "changes")
        save(database, Consumer("acme", "free", 1))
        assert consumers.find(session, ["acme"]) == {}
    assert len(journal.read(database, "changes", cursor)) == 1


def test_concurrent_writers_number_their_entries_without_gaps(database, location):
    def write(number):
        own = open_database(location)
        for step in range(8):
            save(own, Consumer(f"c{number}-{step}", "free", 1))
        own.disconnect()
        gevent.get_hub().destroy()

    with ThreadPoolExecutor(4) as pool:  # These also race to create the schema.
        list(pool.map(write, range(4)))
    entries = journal.read_after(database, "changes", 0, 100)
    assert [entry.cursor.number for entry in entries] == list(range(1, 33))


def test_reader_must_load_the_tables_if_its_entry_is_gone_or_replaced(database):
    start = journal.end(database, "changes")
    save(database, Consumer("a", "free", 1))
    save(database, Consumer("b", "free", 1))
    last = journal.end(database, "changes")
    assert journal.read(database, "changes", last._replace(id="of a lost commit")) is None
    assert journal.read(database, "changes", last._replace(number=3)) is None
    maintain_again(database)
    assert len(journal.read(database, "changes", start)) == 2
    maintain_again(database)
    assert (journal.read(database, "changes", start), journal.read(database, "changes", last)) == (None, [])


def test_revocation_is_never_shortened_and_is_deleted_when_it_expires(database):
    later = time.time() + 1000
    for revoked, expires in (20.5, later), (10, later + 1), (15, later - 1):
        with database.writing() as session:
            revocations.add(session, [Revocation("aa", revoked, expires), Revocation("bb", 1, 2)])
    maintenance.maintain(database, no_yield)
    assert revocations.page(database, "", 10) == [Revocation("aa", 20.5, later + 1)]


def test_versions_are_numbered_and_the_oldest_are_dropped(database, monkeypatch):
    monkeypatch.setattr(versions, "KEPT", 2)
    assert (versions.latest(database), versions.latest_plans(database)) == (Version(), None)
    for number, document in enumerate(["{}", '{"plans": {"free": {}}}', None], 1):
        with database.writing() as session:
            versions.add(session, Version(number, document), ["free"], "someone", "apply")
        assert versions.latest_plans(database) == (["free"] if document else None)
    assert versions.latest(database) == Version(3, None)
    assert [(each.number, each.uses_files) for each in versions.summaries(database)] == [(2, False), (3, True)]
    with pytest.raises(changes.RefusedError):
        versions.find(database, 1)


def test_gateway_that_stops_reporting_is_silent_until_another_takes_its_name(database):
    def report(instance_id, name, seconds_ago=0):
        with database.writing(is_durable=False) as session:
            instances.report(session, instance_id, name, Report(version=1))
            session.run(
                "UPDATE fastcore.gateway_instances SET seen = seen - %s WHERE id = %s", seconds_ago, instance_id
            )

    def listed():
        return [(each.id, each.is_silent) for each in instances.list_all(database)]

    report("killed", "a", 100)
    report("running", "b")
    report("forgotten", "c", 2 * instances.FORGET_SECONDS)
    maintenance.maintain(database, no_yield)
    assert listed() == [("killed", True), ("running", False)]
    report("restarted", "a")
    assert listed() == [("restarted", False), ("running", False)]


def test_usage_is_counted_once_before_and_after_it_is_folded(database):
    for _ in range(2):
        send(database, "one", 1, DAY, ("acme", 5, 1), ("users/a b", 2**40, 1))
        send(database, "two", 1, DAY, ("acme", 7, 2))
        usage.fold(database, no_yield)
    send(database, "one", 2, DAY.replace(day=30), ("acme", 100, 1))
    send(database, "one", 3, NEXT_DAY, ("acme", 1, 1), ("refunded", 0, 0))
    send(database, "two", 2, DAY, ("acme", -1, -1))
    for _ in range(3):
        with database.reading() as session:
            assert usage.current_units(session, DAY, no_yield) == {"acme": (11, 111), "users/a b": (2**40, 2**40)}
        maintain_again(database)
    rows = [Usage("2027-01", "acme", 111, 3), Usage("2027-01", "users/a b", 2**40, 1), Usage("2027-02", "acme", 1, 1)]
    months = ["2026-12", "2027-01", "2027-02"]
    assert usage.page(database, months, None, None, 10) == rows
    assert usage.page(database, months, None, rows[0], 1) == [rows[1]]
    assert usage.page(database, months, None, rows[1], 10) == [rows[2]]
    assert usage.page(database, months, "acme", rows[0], 10) == [rows[2]]
    assert usage.page(database, [str(DAY)], "acme", None, 10) == [Usage("2027-01-31", "acme", 11, 2)]


def test_last_use_of_a_key_only_advances(database):
    meter = Meter(Region(), 16)
    meter.start_day(DAY)
    for sequence, (taken, keys) in enumerate([(20.0, 1 | 1 << 63), (10.0, 1 | 2)], 1):
        meter.charge("acme", 1, keys=keys)
        [(day, entries)] = meter.take_batches()
        with database.writing() as session:
            usage.append(session, "one", sequence, Batch(day, taken, entries).encode())
        usage.fold(database, no_yield)
    assert usage.last_uses(database, ["acme"]) == {("acme", 0): 20.0, ("acme", 1): 10.0, ("acme", 63): 20.0}
