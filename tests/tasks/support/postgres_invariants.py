"""Runs random operations on two brokers, and checks the invariants in the docstring of the PostgreSQL store's package.

Triggers check the locks of every transaction, a query checks the tables after every operation, and a model checks what
the workers receive. A violation raises AssertionError with the name of the invariant.
"""

import contextlib
import itertools
import json
import random
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any
from unittest import mock

import psycopg
from msgspec import Struct

from fastcore_client._shared.job_options import Limit
from fastcore_client.job import WORKFLOW_JOBTYPE
from fastcore_services.tasks.core.reports import Done, Failed, Released, Report
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.interface import BlockedFetch
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.constants import expand_constants
from tests.support.contracts.task_store.harness import NOW, S

PURGED_QUEUE = "purged"
LIMITED_QUEUE = "limited"
QUEUES = (PURGED_QUEUE, LIMITED_QUEUE)
CONCURRENCY = {"one": 1, "two": 2, LIMITED_QUEUE: 3}
"""The limits of two keys and of a queue."""
INTERRUPTION_CHANCE = 0.25
DRAIN_ROUNDS_MAX = 2000

_LOCK_ORDER = (
    ("schedules", "UPDATE"),
    ("limits", "INSERT OR UPDATE"),
    ("inbox", "DELETE"),
    ("jobs", "UPDATE OF state OR DELETE"),
    ("unique_keys", "INSERT OR DELETE"),
    ("jobs", "INSERT"),
    ("receipts", "INSERT"),
    ("tracks", "INSERT"),
    ("workflows", "INSERT OR UPDATE OR DELETE"),
)
_CHECK_LOCKS = """
CREATE TABLE fastcore.violations (name text);
CREATE FUNCTION fastcore.check_locks() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    rank integer := TG_ARGV[0];
    last_rank integer := nullif(current_setting('test.rank', true), '');
    target record := coalesce(NEW, OLD);
BEGIN
    IF last_rank IS NULL THEN  -- This is the transaction's first write.
        PERFORM set_config('test.has_floors_lock', count(*)::text, true) FROM pg_locks
        WHERE pid = pg_backend_pid() AND locktype = 'advisory' AND objid = :FLOORS_LOCK;
    END IF;
    IF TG_TABLE_NAME = 'jobs' THEN
        IF target.lane = 0 THEN  -- This is the temporary row that reserves a workflow's id.
            RETURN target;
        END IF;
        IF NEW.state = :WAITING AND current_setting('test.has_floors_lock') = '0' THEN
            INSERT INTO fastcore.violations VALUES ('floors lock');
        END IF;
    END IF;
    IF rank < last_rank AND current_query() LIKE '%.change(%' THEN
        INSERT INTO fastcore.violations VALUES ('lock order at ' || TG_TABLE_NAME);
    END IF;
    PERFORM set_config('test.rank', rank::text, true);
    RETURN target;
END $$;
"""
_VIOLATIONS = expand_constants("""
WITH running AS (
    SELECT l.name, l.rule, l.since, j.token FROM fastcore.jobs j JOIN fastcore.lanes a ON a.id = j.lane
    JOIN fastcore.limits l ON l.name IN (j.limited, 'queue:' || a.queue) WHERE j.state IN :RUNNING
)
SELECT name FROM fastcore.violations
UNION SELECT 'limit exceeded' FROM running GROUP BY name, rule HAVING count(*) > (rule::json ->> 'concurrency')::integer
UNION SELECT 'running job is not counted' FROM running WHERE token < since
UNION SELECT 'job below its floor' FROM fastcore.unpurged WHERE state = :WAITING AND run_at < fastcore.floor_of(lane)
UNION SELECT 'token below its floor' FROM fastcore.jobs, fastcore.token_floors
    WHERE (state IN :CLAIMED AND token < leased) OR (state = :PARKED AND token < parked)
""")
_LIVE_JOBS = expand_constants(
    "SELECT jid FROM fastcore.unpurged UNION SELECT jid FROM fastcore.jobs WHERE state NOT IN :QUEUED"
)


def install_triggers(dsn: str) -> None:
    """Create the schema, with triggers that record each violation of the lock order."""
    PostgresStore(dsn).close()
    with psycopg.connect(dsn) as connection:
        connection.execute(expand_constants(_CHECK_LOCKS).encode())
        for rank, (table, events) in enumerate(_LOCK_ORDER):
            trigger = f"CREATE TRIGGER rank_{rank} BEFORE {events} ON fastcore.{table}"
            connection.execute(f"{trigger} FOR EACH ROW EXECUTE FUNCTION fastcore.check_locks({rank})".encode())


class Lease(Struct, frozen=True):
    broker: int
    token: int
    limits: tuple[str, ...]


class Simulation:
    """Two brokers with one worker each, and a model of the jobs. Each operation uses the time at which it began."""

    def __init__(self, dsn: str, seed: int):
        self._rng = random.Random(seed)
        self._now = NOW
        self._connection = psycopg.connect(dsn, autocommit=True)
        self._stores = [PostgresStore(dsn, clock=lambda: self._now, timer=lambda: 0.0) for _ in range(2)]
        self._workers = [store.hello(f"w{number}", {}, NOW) for number, store in enumerate(self._stores)]
        self._stores[0].limit_queue(LIMITED_QUEUE, Limit(LIMITED_QUEUE, CONCURRENCY[LIMITED_QUEUE]))
        for broker, store in enumerate(self._stores):
            store.reserve_fetch = partial(self._reserve_fetch, broker)
        self._numbers = itertools.count()
        self._lock = threading.Lock()
        """Protects the attributes below. It is not held during calls of a store."""
        self._ticking = [threading.Lock(), threading.Lock()]
        self._begun = 0
        self._active = 0
        """The numbers of the operations that have begun, and of those that have not ended."""
        self._unfinished: dict[str, str] = {}
        """The queue of each job that is being pushed or has been, and that has not succeeded."""
        self._leases: dict[str, Lease] = {}
        """The jobs that the workers hold. The database has leased at least these."""
        self._purged: set[str] = set()
        self._maybe_purged: set[str] = set()

    def close(self) -> None:
        for store in self._stores:
            store.close()
        self._connection.close()

    # --- schedulers ---

    def run_interleaved(self, operations: int) -> None:
        """Run operations in one thread. Before any statement, the other broker may overtake with whole operations."""
        with contextlib.ExitStack() as patches:
            for broker, store in enumerate(self._stores):
                run = self._interruptible(store._db._run, other=1 - broker)
                patches.enter_context(mock.patch.object(store._db, "_run", run))
            while self._begun < operations:
                self._operate(self._rng.randrange(2))
        self._drain()

    def _interruptible(self, run: Callable[..., Any], other: int) -> Callable[..., Any]:
        def interrupt_and_run(*arguments: Any) -> Any:
            if threading.current_thread() is threading.main_thread() and self._active == 1:
                while self._rng.random() < INTERRUPTION_CHANCE:
                    self._operate(other)
            return run(*arguments)

        return interrupt_and_run

    def run_in_threads(self, operations: int) -> None:
        """Run operations in two threads per broker, so that transactions overlap and changes are merged."""

        def operate(broker: int) -> None:
            while self._begun < operations:
                self._operate(broker)

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(operate, (0, 0, 1, 1)))
        self._drain()

    def _operate(self, broker: int) -> None:
        weights = {
            self._push: 12,
            self._push_plain: 4,
            self._push_workflow: 1,
            self._push_through_sql: 1,
            self._fetch: 30,
            self._report: 30,
            self._tick: 3,
            self._purge: 2,
        }
        with self._lock:
            [operation] = self._rng.choices(list(weights), list(weights.values()))
            self._begun += 1
            self._active += 1
            self._now += self._rng.randrange(20)
        operation(broker, self._now)
        with self._lock:
            self._active -= 1
        self._check_tables()

    def _check_tables(self) -> None:
        violations = self._connection.execute(_VIOLATIONS.encode()).fetchall()
        assert not violations, violations

    def _drain(self) -> None:
        """Run the remaining jobs, and check that only purged ones are missing."""
        remaining = "SELECT FROM fastcore.jobs UNION SELECT FROM fastcore.purges UNION SELECT FROM fastcore.inbox"
        for _ in range(DRAIN_ROUNDS_MAX):
            if not self._connection.execute(remaining).fetchall():
                break
            self._now += S // 4
            for broker in range(2):
                self._tick(broker, self._now)
                self._fetch(broker, self._now)
                self._report(broker, self._now, success_chance=1)
            self._check_tables()
        else:
            raise AssertionError("jobs are stuck")
        lost = self._unfinished.keys() - self._maybe_purged
        assert not lost, f"jobs are lost: {lost}"

    # --- operations ---

    def _new_job(self, queue: str) -> dict[str, Any]:
        jid = f"j{next(self._numbers)}"
        with self._lock:
            self._unfinished[jid] = queue
        custom: dict[str, Any] = {}
        if key := self._rng.choice([None, "one", "two"]):
            custom["limit"] = {"key": key, "concurrency": CONCURRENCY[key]}
        options = {"fairness_key": self._rng.choice("ab"), "track": 60, "dedupe_for": 60, "unique_for": 60}
        custom |= {name: value for name, value in options.items() if self._rng.random() < 0.2}
        return {"jid": jid, "jobtype": "t", "args": [jid], "queue": queue, "retry": 1000, "custom": custom}

    def _push(self, broker: int, now: int) -> None:
        jobs = [self._new_job(self._rng.choice(QUEUES)) for _ in range(self._rng.randint(1, 4))]
        for job in jobs:
            job["at"] = format_time(now + self._rng.choice([0, 0, 200]))
        assert not any(self._stores[broker].push_texts([json.dumps(job).encode() for job in jobs], now))

    def _push_plain(self, broker: int, now: int) -> None:
        """Push one job without options, which the broker may hand over to its worker."""
        job = self._new_job(self._rng.choice(QUEUES)) | {"custom": {}}
        self._stores[broker].push_text(json.dumps(job).encode(), now)

    def _push_workflow(self, broker: int, now: int) -> None:
        steps = [{"job": self._new_job(LIMITED_QUEUE)}, {"job": self._new_job(LIMITED_QUEUE), "after": 0}]
        workflow = {"jid": f"w{next(self._numbers)}", "jobtype": WORKFLOW_JOBTYPE, "args": steps}
        assert not any(self._stores[broker].push_texts([json.dumps(workflow).encode()], now))

    def _push_through_sql(self, broker: int, now: int) -> None:
        self._connection.execute("SELECT fastcore.push(%s)", [[json.dumps(self._new_job(LIMITED_QUEUE))]])

    def _fetch(self, broker: int, now: int) -> None:
        store = self._stores[broker]
        store._lanes.refresh()  # Poll, so that the outcome does not depend on when notifications arrive.
        store._lanes.poll(QUEUES)
        texts = store.claim(self._workers[broker], self._rng.sample(QUEUES, 2), self._rng.randint(1, 3), now)
        self._receive(broker, texts)

    def _reserve_fetch(self, broker: int, queue: str) -> BlockedFetch:
        def finish(text: bytes | None) -> None:
            self._receive(broker, [] if text is None else [text])

        return BlockedFetch(self._workers[broker], (queue,), finish)

    def _receive(self, broker: int, texts: list[bytes]) -> None:
        with self._lock:
            for job in map(json.loads, texts):
                jid = job["jid"]
                assert jid in self._unfinished and jid not in self._leases, f"job is leased twice: {jid}"
                assert jid not in self._purged, f"purged job runs: {jid}"
                limits = job["queue"], job["custom"].get("limit", {}).get("key")
                self._leases[jid] = Lease(broker, job["custom"]["fencing_token"], limits)
            usage = Counter(limit for lease in self._leases.values() for limit in lease.limits)
            assert all(usage[limit] <= CONCURRENCY[limit] for limit in CONCURRENCY), f"limit exceeded: {usage}"

    def _report(self, broker: int, now: int, success_chance: float = 0.7) -> None:
        report = Report()
        with self._lock:
            held = [jid for jid, lease in self._leases.items() if lease.broker == broker]
            for jid in held[: self._rng.randint(1, 3)]:
                token = self._leases.pop(jid).token
                if self._rng.random() < success_chance:
                    del self._unfinished[jid]
                    report.done.append(Done(jid, token))
                elif self._rng.random() < 0.5:
                    report.failed.append(Failed(jid, token, retry_in=0.05))
                else:
                    report.released.append(Released(jid, token))
        refused = self._stores[broker].report(self._workers[broker], report, now)
        assert not refused, f"lease is lost: {refused}"

    def _tick(self, broker: int, now: int) -> None:
        with self._ticking[broker]:  # A broker has one greenlet for its maintenance.
            self._stores[broker].tick(now)

    def _purge(self, broker: int, now: int) -> None:
        with self._lock:
            leases = dict(self._leases)
            begun = self._begun
            is_alone = self._active == 1
            if is_alone:
                self._check_spared()
        self._stores[broker].remove_queues([PURGED_QUEUE])
        with self._lock:
            spared = {jid for jid, lease in leases.items() if self._leases.get(jid) == lease}
            affected = {jid for jid, queue in self._unfinished.items() if queue == PURGED_QUEUE} - spared
            self._maybe_purged |= affected
            if is_alone and begun == self._begun:  # Otherwise a job may have been on its way to or from a worker.
                self._purged |= affected

    def _check_spared(self) -> None:
        """Check that the earlier purges have deleted no other jobs, before the next one hides that."""
        spared = {jid for jid, queue in self._unfinished.items() if queue == PURGED_QUEUE} - self._maybe_purged
        lost = spared - {jid for (jid,) in self._connection.execute(_LIVE_JOBS.encode())}
        assert not lost, f"jobs are lost: {lost}"
