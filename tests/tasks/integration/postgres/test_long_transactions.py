"""A snapshot that is held for long, as by pg_dump, keeps dead rows from being vacuumed. The broker must skip them."""

import contextlib
import json
from collections import Counter
from collections.abc import Callable
from itertools import count

import psycopg
import pytest

from fastcore_services.tasks.core.reports import Done
from fastcore_services.tasks.store.postgres import PostgresStore
from tests.support.contracts.task_store.harness import StoreHarness
from tests.support.postgres_server import PostgresServer

ROUND_JOBS = 600
STATISTICS = "SELECT query, shared_blks_hit + shared_blks_read FROM pg_stat_statements"


class Workload:
    """Runs plain, transactional and limited jobs in equal parts, with the periodic work of a broker."""

    def __init__(self, server: PostgresServer):
        self._server = server
        self._numbers = count()
        self.application = psycopg.connect(server.dsn, autocommit=True)
        self.harness = StoreHarness(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock))

    def run(self, jobs: int, seconds: float) -> None:
        harness = self.harness
        plain, committed, limited = ([f"j{next(self._numbers)}" for _ in range(jobs // 3)] for _ in range(3))
        limit = {"limit": {"key": "k", "concurrency": 50}}
        harness.push_all(*({"jid": jid} for jid in plain), *({"jid": jid, "custom": limit} for jid in limited))
        texts = [json.dumps({"jid": jid, "jobtype": "t", "args": []}) for jid in committed]
        self.application.execute("SELECT fastcore.push(%s)", [texts])
        for _ in range(round(seconds / 0.05)):
            harness.advance(0.05)
        harness.store.beat(harness.worker, harness.now)
        harness.store.queues(harness.now)  # The console's charts sample the queues.
        while fetched := harness.fetch_jids(n=200):
            harness.report(done=[Done(jid) for jid in fetched])
        harness.store.next_due(["default"], harness.now)

    def trickle(self) -> None:
        self.run(3, 1.5)

    def buffers(self, step: Callable[[], None]) -> Counter[str]:
        """Return the buffer accesses of each statement in a minute of steps that take 1.5 s."""
        self._server.run("SELECT pg_stat_statements_reset()")
        for _ in range(40):
            step()
        return Counter({query[:70]: buffers for query, buffers in self._server.run(STATISTICS)})


@pytest.mark.full
@pytest.mark.timeout(600)
def test_buffer_accesses_per_job_do_not_grow_while_a_snapshot_is_held() -> None:
    with contextlib.ExitStack() as stack:
        server = PostgresServer(shared_preload_libraries="pg_stat_statements")
        stack.callback(server.close)
        server.run("CREATE EXTENSION pg_stat_statements")
        workload = Workload(server)
        stack.callback(workload.harness.store.close)
        stack.callback(workload.application.close)
        dump = stack.enter_context(psycopg.connect(server.dsn))
        dump.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM fastcore.jobs")
        costs = []
        for rounds in (5, 45):
            for _ in range(rounds):
                workload.run(ROUND_JOBS, 0.3)
            workload.application.execute("ANALYZE")  # Autovacuum may do this at any time, and it changes the plans.
            workload.buffers(workload.trickle)  # The history is still being written.
            costs.append((workload.buffers(lambda: workload.run(0, 1.5)), workload.buffers(workload.trickle)))
            assert workload.harness.counts() == {}
        # The cost varies with the number of jobs since the floors were last raised, which is at most 1000.
        for before, after in zip(*costs, strict=True):
            assert after.total() < 1.5 * before.total(), (after - before).most_common(5)
