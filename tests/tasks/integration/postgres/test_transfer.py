"""Moving an embedded store to PostgreSQL with `fastcore tasks migrate`."""

import inspect
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from fastcore.disk import SimDisk
from fastcore_client._shared.job_options import Limit
from fastcore_services.cli.main import main
from fastcore_services.tasks.core.reports import Done
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.embedded.database import RESTORED, Database, Moved
from fastcore_services.tasks.store.interface import Filter, JobStore, StoreRules, StoreUnavailableError
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from fastcore_services.tasks.store.transfer.mover import Mover
from fastcore_services.tasks.store.transfer.tables import KEYSPACES, TABLES
from tests.support.contracts.task_store import workflow_graphs
from tests.support.contracts.task_store.contract import StoreContract
from tests.support.contracts.task_store.declared_schedules import declared, undeclared, worker
from tests.support.contracts.task_store.harness import NOW, OpenStore, S, StoreHarness
from tests.support.contracts.task_store.purge import push_backlog
from tests.support.postgres_server import PostgresServer
from tests.tasks.support.broker_process import BrokerProcess

pytestmark = pytest.mark.full

SEGMENT_BYTES = 1 << 20
Capture = pytest.CaptureFixture[str]


@pytest.fixture(scope="module")
def shared_server() -> Iterator[PostgresServer]:
    with closing(PostgresServer()) as server:
        yield server


@pytest.fixture
def server(shared_server: PostgresServer) -> PostgresServer:
    shared_server.reset_schema("fastcore")
    return shared_server


@pytest.fixture
def moving_store(server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[OpenStore]:
    """Open an embedded store at first. A restart moves its contents to PostgreSQL, and opens that."""
    # Workers expire by the database's clock, which does not follow the simulated one across a restart.
    monkeypatch.setattr(Membership, "at", lambda self, now: now)
    disk = SimDisk(1)
    opened = list[JobStore]()

    def open_store(rules: StoreRules, clock: Callable[[], int]) -> JobStore:
        if len(opened) == 1:
            db = Database(disk, lambda: clock() / 1000, SEGMENT_BYTES)
            with db.store, closing(ConnectionPool(server.dsn)) as pool:
                Mover(db, pool, clock(), rules.worker_timeout, max).run()
        if opened:
            opened.append(PostgresStore(server.dsn, rules, clock=clock, timer=lambda: 0.0, rng=lambda: 0.0))
        else:
            opened.append(EmbeddedStore(disk, rules, clock(), rng=lambda: 0.0))
        return opened[-1]

    yield open_store
    opened[-1].close()


# --- contents ---


def test_every_keyspace_of_the_embedded_store_is_moved() -> None:
    with Database(SimDisk(1), lambda: 0.0, SEGMENT_BYTES).store as store:
        assert set(store.keyspaces()) - {"default"} == KEYSPACES, "handle the keyspace in store/transfer/tables.py"


def test_every_column_of_the_postgres_store_is_filled_or_known_to_need_no_data(server: PostgresServer) -> None:
    PostgresStore(server.dsn).close()
    own_tables = ["brokers", "floors", "inbox", "inbox_seen", "leader", "task_migrations", "notification_channel"]
    own_tables += ["token_floors", "unpurged"]
    own_tables += ["callbacks", "groups", "results", "retired_batches"]  # Only an upgrade from 0.1.0 needs these.
    columns = server.run(
        "SELECT table_name || '.' || column_name FROM information_schema.columns"
        " WHERE table_schema = 'fastcore' AND is_updatable = 'YES' AND table_name <> ALL (%s)",
        [*own_tables, "held_ids", "job_limits", "last_flush", "option_rules", "transfers", "turns", "workers"],
    )
    filled = {f"{table.name}.{column}" for table in TABLES for column in table.columns.split(", ")}
    assert {column for (column,) in columns} - filled == {
        *("jobs.broker", "jobs.claim_number", "jobs.unparked_at", "limits.since", "limits.version"),
        *("sessions.extended", "sessions.process", "workflows.version"),
    }, "handle the column in store/transfer/tables.py"


def fill(harness: StoreHarness) -> None:
    """Put something into every keyspace."""
    store = harness.store
    tracked = {"track": 3600}
    for jid in ("z", "m", "a"):  # They have the same due time, so only their arrival orders them.
        harness.push(jid)
    for jid in ("big 1", "big 2", "big 3", "small 1"):
        harness.push(jid, queue="tenants", custom={"fairness_key": jid.split()[0]})
    harness.push("urgent", custom={"priority": 9})
    harness.push("scheduled", at="2027-01-15T08:00:30Z")
    for jid, retry in (("retrying", 5), ("dead", -1)):
        harness.push(jid, queue="setup", retry=retry)
        harness.fail(harness.fetch_jid("setup"), backtrace=["line 1"])
    harness.push("done", queue="setup", custom={"dedupe_for": 3600, **tracked})
    harness.ack(harness.fetch_jid("setup"), result={"total": 1})
    for jid in ("running", "cancelled"):
        harness.push(jid, queue="setup", custom={"limit": {"key": "two", "concurrency": 2}, **tracked})
        harness.fetch_jid("setup")
    harness.push("blocked", queue="setup", custom={"limit": {"key": "two", "concurrency": 2}})
    store.progress("running", 40, "working", harness.now)
    store.cancel(["cancelled"], harness.now)
    harness.push("unique", queue="paused", custom={"unique_for": 3600})
    store.pause(["paused"], True)
    store.limit_queue("slow", Limit("slow", rate=1, per=50))
    for number in "12":
        harness.push(f"slow{number}", queue="slow")
        harness.push(f"rated{number}", queue="rated", custom={"limit": {"key": "rate", "rate": 1, "per": 50}})
    harness.report(done=[Done(jid) for jid in harness.fetch_jids("slow", "rated")])
    store.swap_idempotency_record("key", None, b"record", harness.now + 60 * S, harness.now)
    store.set_schedule(msgspec.structs.replace(undeclared("manual", 10), paused=True), harness.now)
    store.declare_schedules(worker(declared("tick", 40)), harness.now)
    workflow_graphs.submit(harness, workflow_graphs.job("w1", queue="setup2"), workflow_graphs.job("w2", 0))
    harness.ack(harness.fetch_jid("setup2"), result="from w1")
    workflow_graphs.submit(harness, workflow_graphs.job("finished", queue="setup2"), id="old")
    harness.ack(harness.fetch_jid("setup2"))
    push_backlog(harness, queue="removed")
    store.remove_queues(["removed"])


def observe(harness: StoreHarness) -> list[Any]:
    """Return what clients see of a filled store, and then while its jobs run."""
    store = harness.store
    queues = ("default", "setup", "paused", "slow", "rated", "tenants")
    ids = ["z", "retrying", "dead", "done", "running", "cancelled", "w", "w1", "w2", "old"]
    counts = harness.counts()
    counts["ready"] += counts.pop("held_back", 0)  # In PostgreSQL, jobs are ready until a fetch finds their limit.
    seen: list[Any] = [counts, store.schedules(), store.workflow("w", harness.now)]
    seen += [msgspec.json.decode(msgspec.json.encode(store.track(id, harness.now))) for id in ids]
    seen += [store.finished(store.track(id, harness.now), harness.now) for id in (*ids, "slow1")]
    seen += [store.beat(harness.worker, harness.now), store.swap_idempotency_record("key", None, b"", 0, harness.now)]
    repeats = (
        {"jid": "done", "custom": {"dedupe_for": 1}},
        {"jid": "u", "queue": "paused", "custom": {"unique_for": 1}},
    )
    seen += [refused and refused.code for refused in harness.push_all(*repeats)]
    for step in range(5):
        for queue in queues:
            while (fetched := harness.fetch(queue)) is not None:
                seen.append((step, fetched["jid"], fetched["args"], fetched.get("failure")))
                harness.ack(fetched["jid"], result=fetched["jid"])
        if step == 1:
            harness.ack("running")
        harness.advance(14)
    return [*seen, harness.counts(), store.track("running", harness.now).state]


def test_moved_store_behaves_like_the_original(server: PostgresServer, moving_store: OpenStore) -> None:
    original = StoreHarness(lambda rules, clock: EmbeddedStore(SimDisk(1), rules, clock(), rng=lambda: 0.0))
    moved = StoreHarness(moving_store)
    with closing(original.store):
        fill(original)
        expected = observe(original)
    fill(moved)
    moved.restart()
    assert [table.name for table in TABLES if not server.run(f"SELECT 1 FROM fastcore.{table.name}")] == []  # noqa: S608
    assert observe(moved) == expected


def test_jobs_moved_to_a_flushed_schema_enter_the_history(server: PostgresServer, moving_store: OpenStore) -> None:
    with closing(PostgresStore(server.dsn)) as flushed:
        server.run("SELECT setval('fastcore.arrivals', greatest(1000, nextval('fastcore.arrivals')))")
        flushed.flush()
    harness = StoreHarness(moving_store)
    harness.push("a")
    harness.restart()
    assert harness.fetch("default")
    harness.ack("a")
    assert [job.jid for job in harness.store.history(Filter(), None, harness.now).jobs] == ["a"]


def _restarts(test: Any) -> bool:
    return "harness.restart()" in inspect.getsource(test)


class TestContractAcrossAMove(StoreContract):
    """Runs the contract tests that restart the store, with a move in place of the restart."""

    @pytest.fixture
    def open_store(self, moving_store: OpenStore) -> OpenStore:
        return moving_store


for _name, _test in inspect.getmembers(StoreContract, inspect.isfunction):
    if _name.startswith("test_") and not _restarts(_test):
        setattr(TestContractAcrossAMove, _name, None)


# --- the command ---


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """A data directory with one waiting job."""
    harness = StoreHarness(
        lambda rules, clock: EmbeddedStore(tmp_path / "data", rules, NOW, segment_bytes=SEGMENT_BYTES)
    )
    with closing(harness.store):
        harness.push("a")
    return tmp_path / "data"


def url(server: PostgresServer) -> str:
    return f"postgresql://tester@127.0.0.1:{server.port}/postgres"


def migrate(data: Path, server: PostgresServer) -> int:
    return main(["tasks", "migrate", "--data", str(data), "--store", url(server)])


def stored_jids(server: PostgresServer) -> list[object]:
    return [jid for (jid,) in server.run("SELECT jid FROM fastcore.jobs")]


def test_worker_finishes_its_job_on_the_new_broker(server: PostgresServer, tmp_path: Path, capsys: Capture) -> None:
    with ExitStack() as stack:
        old = BrokerProcess(tmp_path / "data")
        stack.callback(old.kill)
        peer = stack.enter_context(old.connect("w"))
        peer.push("running")
        peer.push("waiting")
        running = peer.fetch("default")
        assert migrate(old.data, server) == 1 and "the directory is in use" in capsys.readouterr().err
        old.kill()
        assert migrate(old.data, server) == 0 and "jobs: 2" in capsys.readouterr().out
        new = BrokerProcess(tmp_path / "data", f"store: {url(server)}\n")
        stack.callback(new.stop)
        peer = stack.enter_context(new.connect("w"))
        waiting = peer.fetch("default")
        assert running and waiting and waiting["custom"]["fencing_token"] > running["custom"]["fencing_token"]
        assert [peer.call("ACK", {"jid": jid}) for jid in ("running", "waiting")] == ["OK", "OK"]
        assert new.counts() == {}


def test_moved_jobs_cannot_be_run_or_moved_again(server: PostgresServer, data: Path, capsys: Capture) -> None:
    copy = shutil.copytree(data, data.with_name("copy"))
    assert migrate(data, server) == 0
    with pytest.raises(StoreUnavailableError, match="were moved to schema fastcore of database postgres"):
        EmbeddedStore(data, segment_bytes=SEGMENT_BYTES)
    server.run("DELETE FROM fastcore.jobs")
    assert migrate(data, server) == 0 and "already moved" in capsys.readouterr().out
    assert migrate(copy, server) == 1 and "has been used before" in capsys.readouterr().err
    server.reset_schema("fastcore")
    assert migrate(data, server) == 1 and "were moved to" in capsys.readouterr().err
    assert stored_jids(server) == []
    assert main(["tasks", "migrate", "--data", str(data), "--unlock"]) == 0
    with closing(EmbeddedStore(data, None, NOW, segment_bytes=SEGMENT_BYTES)) as store:
        assert store.job("a") is not None


@pytest.mark.parametrize("is_committed", [False, True])
def test_move_that_is_interrupted_around_the_commit_locks_the_directory_and_can_be_repeated(
    server: PostgresServer, data: Path, monkeypatch: pytest.MonkeyPatch, is_committed: bool
) -> None:
    mark = Mover._mark

    def interrupt(mover: Mover, moved: Moved) -> None:
        if not moved.is_done:
            mark(mover, moved)
        if moved.is_done == is_committed:
            raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(Mover, "_mark", interrupt)
        assert migrate(data, server) == 130
    assert stored_jids(server) == ["a"] * is_committed
    with pytest.raises(StoreUnavailableError, match="was interrupted"):
        EmbeddedStore(data, segment_bytes=SEGMENT_BYTES)
    assert migrate(data, server) == 0 and stored_jids(server) == ["a"]


def test_refused_or_unverified_move_changes_neither_store(server: PostgresServer, data: Path, capsys: Capture) -> None:
    with closing(PostgresStore(server.dsn)):
        assert migrate(data, server) == 1 and "brokers are using" in capsys.readouterr().err
    server.run("CREATE FUNCTION bump() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.run_at = 1; RETURN NEW; END'")
    server.run("CREATE TRIGGER bump BEFORE INSERT ON fastcore.jobs FOR EACH ROW EXECUTE FUNCTION bump()")
    try:
        assert migrate(data, server) == 1 and "verification failed" in capsys.readouterr().err
    finally:
        server.run("DROP FUNCTION bump CASCADE")
    db = Database(data, lambda: 0.0, SEGMENT_BYTES)
    with db.store:
        assert db.moved() is None and stored_jids(server) == []
        db.store.keyspace("future").put(b"key", b"value")
    assert migrate(data, server) == 1 and "unknown keyspace 'future'" in capsys.readouterr().err
    assert migrate(data / "missing", server) == 66 and not (data / "missing").exists()


def test_restored_store_moves_with_fresh_fencing_tokens(server: PostgresServer, data: Path) -> None:
    db = Database(data, lambda: 0.0, SEGMENT_BYTES)
    with db.store:
        db.meta.put(RESTORED, b"")
    assert migrate(data, server) == 0
    assert server.run("SELECT nextval('fastcore.tokens') > 1e15") == [(True,)]
