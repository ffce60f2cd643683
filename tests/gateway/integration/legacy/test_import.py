"""The import of what version 0.1.0 has written; `legacy_state` describes that."""

import contextlib
import io
import json
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
from pydantic import SecretStr

from fastcore_client._shared.exits import FAILED, NO_INPUT
from fastcore_services.cli.main import main
from fastcore_services.gateway.auth.verification import tag
from fastcore_services.gateway.consumers.documents import ConsumerChange, NewConsumer
from fastcore_services.gateway.consumers.editor import ConsumerEditor
from fastcore_services.gateway.legacy import quotas
from fastcore_services.gateway.legacy import usage as legacy_usage
from fastcore_services.gateway.store import backup, consumers, journal, revocations, usage, versions
from fastcore_services.gateway.store.opening import open_database
from fastcore_services.gateway.store.records import Consumer, Version
from tests.gateway.support import legacy_state
from tests.gateway.support.process import Gateway
from tests.gateway.support.store_fleet import call, new_database, status_with
from tests.support.postgres_server import PostgresServer
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

SETTINGS = f"""
auth: {{providers: {{customers: {{api_keys: {{consumers: true}}}}}}}}
plans: {{free: {{quota: [20/day, 100/month]}}, paid: {{quota: 10/month}}, metered: {{}}}}
{legacy_state.ROUTES}"""
# The units of the day and of the month after the import of the directory "first" or "shared".
USAGE = {"acme": (0, 7), "hobby": (5, 5), "robot": (0, 6)}


class Store:
    """A new store, and the old state that the command imports into it as if it had just been written."""

    def __init__(self, directory: Path, location: str, patch: pytest.MonkeyPatch):
        self.directory = directory
        self.settings = f"store: '{location}'\n{SETTINGS}"
        self.database = open_database(SecretStr(location))
        self.today = date(2027, 3, 15)
        self._patch = patch
        written = legacy_state.extract(directory)
        patch.setattr(quotas, "time", SimpleNamespace(time=lambda: written, time_ns=lambda: int(written * 1e9)))
        clock = SimpleNamespace(now=lambda zone: SimpleNamespace(date=lambda: self.today))
        patch.setattr(legacy_usage, "datetime", clock)

    def run_import(self, machine: str) -> int:
        self._patch.chdir(self.directory / machine)
        self._patch.setenv("STATE_DIRECTORY", "state")
        (self.directory / "new.yaml").write_text(self.settings)
        return main(["gateway", "import", "old.yaml", "-c", "../new.yaml"])

    def consumers(self) -> dict[str, Consumer]:
        return {consumer.name: consumer for consumer in consumers.search(self.database, "", "", 100)}

    def key_counts(self) -> dict[str, int]:
        return {name: len(consumer.keys) for name, consumer in self.consumers().items()}

    def usage(self) -> dict[str, tuple[int, int]]:
        with self.database.reading() as session:
            return usage.current_units(session, self.today, lambda: None)

    def journal_ends(self) -> list[journal.Cursor]:
        return [journal.end(self.database, name) for name in ("changes", "usage")]

    @contextlib.contextmanager
    def edit(self, *names: str) -> Iterator[ConsumerEditor]:
        with self.database.writing() as session:
            editor = ConsumerEditor(session, names, (), lambda plan: "")
            yield editor
            editor.save()


@pytest.fixture(scope="module")
def postgres() -> Iterator[PostgresServer]:
    with contextlib.closing(PostgresServer()) as server:
        yield server


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.full)])
def store(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    location = str(tmp_path / "store.db")
    if request.param == "postgres":
        location = new_database(request.getfixturevalue("postgres"))
    store = Store(tmp_path, location, monkeypatch)
    yield store
    store.database.disconnect()


@pytest.fixture
def old_redis(store: Store, monkeypatch: pytest.MonkeyPatch) -> Iterator[RedisServer]:
    with contextlib.closing(RedisServer(store.directory)) as server:
        legacy_state.load_redis(server.client(), store.directory)
        monkeypatch.setenv("OLD_REDIS", server.url)
        yield server


def contents(directory: Path) -> dict[str, bytes]:
    """Return the files, except SQLite's index of the write-ahead log, which every reader updates."""
    return {file.name: file.read_bytes() for file in directory.iterdir() if not file.name.endswith("-shm")}


def statuses(gateway: Gateway, *keys: str) -> list[int]:
    return [status_with(gateway, key) for key in keys]


# --- The command ---


def test_command_copies_consumers_revocations_and_usage_and_a_repeat_changes_nothing(
    store: Store, capsys: pytest.CaptureFixture[str]
) -> None:
    assert store.run_import("first") == 0
    assert store.key_counts() == {"acme": 2, "hobby": 2, "robot": 1}
    acme = store.consumers()["acme"]
    old = json.loads((store.directory / "acme.json").read_text())
    assert (acme.plan, acme.groups, acme.scopes) == ("paid", ("eu",), ("read",))
    assert datetime.fromtimestamp(acme.created, UTC).isoformat() == old["created"]
    keys = [{"id": key.id, "created": datetime.fromtimestamp(key.created, UTC).isoformat()} for key in acme.keys]
    assert keys == old["keys"]
    assert len(revocations.page(store.database, "", 10)) == 1
    assert store.usage() == USAGE
    output = capsys.readouterr().out
    for line in "consumers copied: 3", "revoked keys copied: 2", "usage copied: 18", "not copied: the usage of per_add":
        assert line in output

    ends = store.journal_ends()
    assert store.run_import("first") == 0
    assert store.journal_ends() == ends


@pytest.mark.parametrize("has_log", [True, False], ids=["with a write-ahead log", "without"])
def test_command_leaves_the_old_files_as_they_are(store: Store, has_log: bool) -> None:
    state = store.directory / "first/state"
    if not has_log:
        with contextlib.closing(sqlite3.connect(state / "consumers.db")) as database:
            database.execute("PRAGMA wal_checkpoint")
    before = contents(state)
    assert ("consumers.db-wal" in before) == has_log
    assert store.run_import("first") == 0
    assert contents(state) == before and len(store.consumers()) == 3


def test_repeat_follows_the_old_gateway_and_an_outdated_copy_undoes_nothing(store: Store) -> None:
    for machine in "first", "later", "first":
        assert store.run_import(machine) == 0
    assert store.key_counts() == {"acme": 1, "hobby": 3, "newcomer": 1}
    assert store.consumers()["acme"].groups == ("us",)
    assert store.usage() == USAGE | {"acme": (0, 9)}


def test_repeat_keeps_the_changes_in_the_store_but_revokes_what_the_old_gateway_has_revoked(store: Store) -> None:
    store.run_import("first")
    with store.edit("acme", "hobby") as editor:
        editor.change("acme", ConsumerChange(plan="free"))
        editor.revoke_key("acme", editor.find("acme").keys[0].id)
        editor.delete("hobby")
    assert store.run_import("later") == 0
    assert store.key_counts() == {"acme": 0, "newcomer": 1}
    assert store.consumers()["acme"].plan == "free"


def test_old_keys_do_not_open_another_consumer_with_the_same_name(
    store: Store, capsys: pytest.CaptureFixture[str]
) -> None:
    with store.edit("robot") as editor:
        editor.put(NewConsumer(name="robot", plan="free", keys=()), merge=False)
    store.run_import("first")
    assert store.key_counts()["robot"] == 0
    assert "not copied: the consumer 'robot'" in capsys.readouterr().out
    store.run_import("later")
    assert "robot" in store.consumers()


@pytest.mark.parametrize("machines", [("first", "second"), ("second", "first")], ids="-".join)
def test_machines_without_redis_add_up(store: Store, machines: tuple[str, ...]) -> None:
    for machine in 2 * machines:
        assert store.run_import(machine) == 0
    assert store.usage() == USAGE | {"acme": (0, 11)}
    assert store.key_counts()["acme"] == 3
    assert len(revocations.page(store.database, "", 10)) == 2


def test_usage_of_earlier_days_does_not_exhaust_a_daily_quota_on_the_first(store: Store) -> None:
    old = store.directory / "first/old.yaml"
    old.write_text(old.read_text().replace('"claim:sub", ', "user, "))  # The daily counters are then not found.
    store.today = date(2027, 3, 1)
    store.run_import("first")
    assert store.usage() == {"acme": (7, 7), "robot": (6, 6)}


@pytest.mark.parametrize("order", [("redis", "shared"), ("shared", "redis")], ids="-".join)
def test_shared_state_is_read_from_redis_and_counted_once(
    store: Store, old_redis: RedisServer, order: tuple[str, ...]
) -> None:
    shutil.copytree(store.directory / "shared", store.directory / "redis", ignore=shutil.ignore_patterns("state"))
    for machine in order:
        assert store.run_import(machine) == 0
        assert store.key_counts() == {"acme": 2, "hobby": 2, "robot": 1}
        assert len(revocations.page(store.database, "", 10)) == 1
        assert store.usage() == USAGE


def test_old_settings_need_only_the_references_that_locate_the_state(store: Store) -> None:
    with (store.directory / "first/old.yaml").open("a") as file:
        file.write("control_token: ${file:/no/such/file}\nreload: {directory: history}\n")
    assert store.run_import("first") == 0


def test_command_fails_without_old_state_and_for_a_missing_plan(
    store: Store, capsys: pytest.CaptureFixture[str]
) -> None:
    shutil.rmtree(store.directory / "later/state")
    assert store.run_import("later") == NO_INPUT
    store.settings = store.settings.replace(", metered: {}", "")
    assert store.run_import("first") == FAILED
    assert "cannot import the consumer 'robot'" in capsys.readouterr().err
    assert not store.consumers()


# --- Starting gateways ---


def test_gateway_serves_only_once_it_has_imported_its_state_directory(
    start_gateway: Callable[..., Gateway], tmp_path: Path
) -> None:
    legacy_state.extract(tmp_path)
    file = tmp_path / "first/state/revocations"
    file.rename(tmp_path / "revocations")
    file.symlink_to(tmp_path)  # Even root cannot read a directory.
    gateway = start_gateway(SETTINGS, state=file.parent, ready=False)
    gateway.wait_log("must be imported first")
    status, readiness = gateway.get("/readyz")
    assert status == 503 and f"cannot read {file}" in str(readiness)
    assert status_with(gateway, "hobby-leaked") == 503

    # This must be one step: without the file, the gateway would conclude that nothing has been revoked.
    (tmp_path / "revocations").replace(file)
    eventually(lambda: gateway.get("/readyz")[0] == 200)
    assert statuses(gateway, "acme-key", "hobby-key") == [200, 200]
    assert statuses(gateway, "acme-revoked", "former-key", "hobby-leaked") == [401, 401, 401]


@pytest.mark.parametrize("provider", ["", pytest.param("customers", marks=pytest.mark.full)])
def test_revoked_subject_keeps_blocking_the_keys_that_it_got_before_the_upgrade(
    start_gateway: Callable[..., Gateway], tmp_path: Path, provider: str
) -> None:
    before_the_keys = legacy_state.extract(tmp_path) - 3600
    state = tmp_path / "first/state"
    revocation = {"mark": tag("sub", provider, "acme").hex(), "at": before_the_keys, "until": legacy_state.UNTIL}
    with (state / "revocations").open("a") as file:
        print(json.dumps(revocation), file=file)
    gateway = start_gateway(SETTINGS, state=state, token=True)
    assert statuses(gateway, "acme-key", "acme-spare", "hobby-key") == [401, 401, 200]
    assert call(gateway, "POST", "/consumers/acme/keys", {"key": "acme-key-after-the-upgrade"})[0] == 201
    eventually(lambda: status_with(gateway, "acme-key-after-the-upgrade") == 200)


def test_revocation_covers_later_keys_of_a_provider_that_only_the_store_has(store: Store) -> None:
    mark = tag("sub", "partners", "acme").hex()
    with (store.directory / "first/state/revocations").open("a") as file:
        print(json.dumps({"mark": mark, "at": 1, "until": legacy_state.UNTIL}), file=file)
    document = {"auth": {"providers": {"partners": {"api_keys": {"consumers": True}}}}}
    with store.database.writing() as session:
        versions.add(session, Version(1, json.dumps(document)), ["free", "paid", "metered"], "test", "upload")
    assert store.run_import("first") == 0
    [revocation] = (each for each in revocations.page(store.database, "", 100) if each.mark == mark)
    assert revocation.revoked >= max(key.created for key in store.consumers()["acme"].keys)


@pytest.mark.full
def test_running_gateway_enforces_imported_usage_and_a_restart_brings_back_no_consumer(
    store: Store, start_gateway: Callable[..., Gateway]
) -> None:
    state = store.directory / "first/state"
    gateway = start_gateway(store.settings, state=state, token=True)
    store.today = datetime.now(UTC).date()
    assert store.run_import("first") == 0
    assert call(gateway, "GET", "/usage?consumer=acme")[1][0]["units"] == 7
    assert statuses(gateway, *["acme-key"] * 4) == [200, 200, 200, 429]
    assert call(gateway, "DELETE", "/consumers/hobby")[0] == 200
    restarted = start_gateway(store.settings, state=store.directory / "later/state")
    assert statuses(restarted, "hobby-key", "hobby-later", "newcomer-key") == [401, 401, 200]


@pytest.mark.full
def test_only_the_first_start_with_a_store_depends_on_redis(
    store: Store, old_redis: RedisServer, start_gateway: Callable[..., Gateway]
) -> None:
    settings = f"{store.settings}redis: {old_redis.url}\n"
    old_redis.freeze()
    first = start_gateway(settings, ready=False)
    first.wait_log("cannot read Redis")
    assert status_with(first, "hobby-leaked") == 503
    old_redis.thaw()
    eventually(lambda: first.get("/readyz")[0] == 200)
    assert statuses(first, "hobby-key", "hobby-leaked") == [200, 401]

    old_redis.stop()
    assert statuses(start_gateway(settings), "hobby-key", "hobby-leaked") == [200, 401]


@pytest.mark.full
def test_store_that_has_only_seen_an_empty_redis_accepts_a_restore(
    store: Store, start_gateway: Callable[..., Gateway]
) -> None:
    file = io.BytesIO()
    backup.write(store.database, file, lambda size: None)
    with contextlib.closing(RedisServer(store.directory)) as server:
        start_gateway(f"{store.settings}redis: {server.url}\n")
    assert store.database.run("SELECT * FROM fastcore.gateway_imports") == [("redis", "empty")]
    backup.restore(store.database, file, lambda done, total: None)
