"""`fastcore gateway backup` and `fastcore gateway restore`."""

import contextlib
import io
import time
from datetime import date

import pytest

from fastcore_services.common.runtime import progress
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.gateway.store import backup, consumers, journal, revocations, usage, versions
from fastcore_services.gateway.store.consumers import KeyOwner
from fastcore_services.gateway.store.records import Consumer, Key, Revocation, Version
from tests.gateway.support.store_contents import add_usage, opened
from tests.gateway.support.store_fleet import StoreFleet, call, create_consumer, new_database, status_with, stored_usage
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import eventually

RUNTIME_TABLES = {"gateway_counters", "gateway_journals", "gateway_instances", "gateway_leases"}
SETTINGS = """
auth: {providers: {keys: {api_keys: {consumers: true}}}}
plans: {free: {quota: 3/month}}
routes: [{path: /, auth: keys, respond: {status: %d}}]
"""


@pytest.fixture(scope="module")
def postgres():
    with contextlib.closing(PostgresServer()) as server:
        yield server


@pytest.fixture
def on_store(run, tmp_path):
    """Return a function that runs `backup` or `restore` on the store at a location."""

    def run_on(location, action, file=tmp_path / "backup.jsonl"):
        config = tmp_path / "gateway.yaml"
        config.write_text(f"store: '{location}'\ncontrol_token: ${{MISSING}}\n")
        return run(action, file, "-c", config)

    return run_on


@pytest.fixture
def source(tmp_path):
    location = str(tmp_path / "source.db")
    fill(location, 3)
    return location


def fill(location, count):
    """Put rows into every table, with `count` consumers. Their usage of one day stays in the journal."""
    names = [f"c{number}" for number in range(count)]
    keys = {name: Key("0" * 12, f"{number:064x}", time.time(), 0, "é'\"\\") for number, name in enumerate(names)}
    owners = {key.sha256: KeyOwner(name, is_revoked=False) for name, key in keys.items()}
    owners["f" * 64] = KeyOwner("deleted", is_revoked=True)
    with opened(location) as database:
        with database.writing() as session:
            consumers.save(session, [Consumer(name, "free", 1.5, keys=(keys[name],)) for name in names], (), owners)
            revocations.add(session, [Revocation("ab" * 16, time.time(), time.time() + 3600)])
            for number in range(1, 7):
                versions.add(session, Version(number, None if number == 2 else '{"a": "\\u0000é"}'), ["free"], "me", "")
            session.run("INSERT INTO fastcore.gateway_key_uses VALUES ('c0', 63, %s)", time.time())
            session.run("INSERT INTO fastcore.gateway_writers VALUES ('writer', %s, 1.25)", 2**60)
            session.run("INSERT INTO fastcore.gateway_imports VALUES ('file', 'done')")
        add_usage(location, date(2026, 3, 4), names)
        usage.fold(database, lambda: None)
    add_usage(location, date(2026, 3, 5), names)


def contents(location):
    """Return all rows by table, after folding the usage."""
    with opened(location) as database:
        usage.fold(database, lambda: None)
        return {name: sorted(database.run(f"SELECT * FROM fastcore.gateway_{name}")) for name in backup.TABLES}  # noqa: S608


def test_backup_covers_every_table_and_column_of_the_schema(source):
    with opened(source) as database:
        tables = {name for (name,) in database.run("SELECT name FROM sqlite_master WHERE type = 'table'")}
        columns = {
            table.removeprefix("gateway_"): [row[1] for row in database.run(f"PRAGMA table_info({table})")]
            for table in tables - RUNTIME_TABLES
        }
    assert columns == {name: list(table.columns) for name, table in backup.TABLES.items()}


def test_backup_is_private_and_restores_to_an_equal_store(source, on_store, tmp_path):
    file = tmp_path / "backup.jsonl"
    file.touch(0o644)
    assert "6 versions, 3 consumers, 1 revocation, 9 usage rows" in on_store(source, "backup").out
    assert file.stat().st_mode & 0o777 == 0o600
    target = str(tmp_path / "target.db")
    assert on_store(target, "restore").status == 0
    assert contents(target) == contents(source) and all(contents(target).values())
    with opened(target) as database:
        entries = database.run("SELECT journal, number FROM fastcore.gateway_journals ORDER BY journal")
        assert entries == [("changes", 1), ("usage", 1)] and journal.counter_value(database, usage.FOLDED) == 1


@pytest.mark.full
@pytest.mark.parametrize("count", [3, 100_000])
def test_store_stays_equal_through_postgres_and_back(postgres, on_store, tmp_path, monkeypatch, count):
    monkeypatch.setattr(progress, "LINE_DELAY_SECONDS", 0)
    stores = [str(tmp_path / "first.db"), new_database(postgres), str(tmp_path / "last.db")]
    fill(stores[0], count)
    for origin, target in stores[:2], stores[1:]:
        written = on_store(origin, "backup")
        restored = on_store(target, "restore")
        assert (written.status, restored.status) == (0, 0), (written, restored)
        assert "restore: 100 %" in restored.err and (count == 3 or "so far" in written.err)
    assert contents(stores[0]) == contents(stores[1]) == contents(stores[2])


def test_backup_has_the_usage_that_precedes_its_snapshot_and_none_that_follows(source, tmp_path, monkeypatch):
    fold = usage.fold
    expected = {}

    def fold_and_count_more(database, maybe_yield):
        fold(database, maybe_yield)
        for day in 5, 6:
            add_usage(source, date(2026, 3, day), ["c0", "newcomer"])
        monkeypatch.setattr(usage, "fold", fold)

    def change_the_store(written_bytes):
        if not expected:
            expected.update(contents(source))
            add_usage(source, date(2026, 3, 6), ["c0", "latecomer"])
            contents(source)

    monkeypatch.setattr(usage, "fold", fold_and_count_more)
    monkeypatch.setattr(backup, "STEP_BYTES", 200)
    file = io.BytesIO()
    with opened(source) as database:
        backup.write(database, file, change_the_store)
    with opened(str(tmp_path / "target.db")) as database:
        backup.restore(database, file, lambda done, total: None)
    assert contents(str(tmp_path / "target.db")) == expected and ("2026-03", "c0", 12, 4) in expected["usage"]


@pytest.mark.parametrize(
    ("damage", "error"),
    [
        (lambda data: b"", "not written by"),
        (lambda data: data[: len(data) // 2], "incomplete"),
        (lambda data: data[: data.rindex(b'{"end"')], "incomplete"),
        (lambda data: data.replace(b'"units":3', b'"units":4'), "checksum"),
        (lambda data: data.replace(b'"version":1', b'"version":2', 1), "format version 2"),
    ],
)
def test_damaged_backup_is_refused_before_the_store_is_created(source, on_store, tmp_path, damage, error):
    on_store(source, "backup")
    file = tmp_path / "backup.jsonl"
    file.write_bytes(damage(file.read_bytes()))
    result = on_store(tmp_path / "target.db", "restore")
    assert result.status == 1 and error in result.err and not (tmp_path / "target.db").exists()


def test_store_with_data_is_not_overwritten(source, on_store, tmp_path):
    on_store(source, "backup")
    metered = str(tmp_path / "metered.db")
    add_usage(metered, date(2026, 3, 4), ["unfolded"])
    assert "must be empty, but it has usage" in on_store(metered, "restore").err
    assert "must be empty, but it has versions, consumers" in on_store(source, "restore").err
    assert "is the store itself" in on_store(source, "backup", source).err


def test_interrupted_restore_leaves_the_store_empty(source, on_store, tmp_path, monkeypatch):
    def fail(session):
        raise StoreUnavailableError("the disk is full")

    on_store(source, "backup")
    monkeypatch.setattr(backup, "_restart_journals", fail)
    assert on_store(tmp_path / "target.db", "restore").status == 69
    assert not any(contents(str(tmp_path / "target.db")).values())


def test_missing_or_invalid_store_keeps_the_previous_backup(on_store, tmp_path):
    (tmp_path / "backup.jsonl").write_text("previous")
    assert on_store(tmp_path / "missing.db", "backup").status == 66
    assert on_store("mysql://db/gateway", "backup").status == 78
    assert sorted(path.name for path in tmp_path.iterdir()) == ["backup.jsonl", "gateway.yaml"]
    assert (tmp_path / "backup.jsonl").read_text() == "previous"


@pytest.mark.full
def test_running_gateway_loads_the_restored_store(postgres, on_store, tmp_path):
    with StoreFleet(tmp_path, str(tmp_path / "old.db")) as old, StoreFleet(tmp_path, new_database(postgres)) as new:
        original = old.start(SETTINGS % 200)
        assert call(original, "PUT", "/config", SETTINGS % 201)[0] == 200
        key = create_consumer(original, "acme", "free")
        assert [status_with(original, key) for _ in range(2)] == [201, 201]
        assert stored_usage(original, "acme") == (2, 2)
        assert on_store(old.location, "backup").status == 0

        gateway = new.start(SETTINGS % 200)
        assert on_store(new.location, "restore").status == 0
        eventually(lambda: gateway.get("/status")[1]["config_version"] == 1, "the restored version")
        acme = gateway.get("/consumers/acme")[1]
        assert acme["usage"]["month"] == 2 and acme["keys"][0]["last_used"]
        assert [status_with(gateway, key) for _ in range(2)] == [201, 429]
        assert stored_usage(gateway, "acme") == (3, 3)


@pytest.mark.full
def test_gateway_that_outlives_its_database_counts_nothing_twice(postgres, on_store, tmp_path):
    with StoreFleet(tmp_path, new_database(postgres)) as fleet:
        gateway = fleet.start(SETTINGS % 200)
        key = create_consumer(gateway, "acme", "free")
        assert status_with(gateway, key) == 200 and stored_usage(gateway, "acme") == (1, 1)
        assert on_store(fleet.location, "backup").status == 0
        assert status_with(gateway, key) == 200 and stored_usage(gateway, "acme") == (2, 2)

        replacement = new_database(postgres)
        assert on_store(replacement, "restore").status == 0
        old_name, new_name = (url.rpartition("/")[2] for url in (fleet.location, replacement))
        postgres.run(f"DROP DATABASE {old_name} WITH (FORCE)")
        postgres.run(f"ALTER DATABASE {new_name} RENAME TO {old_name}")
        assert stored_usage(gateway, "acme") == (2, 2)
