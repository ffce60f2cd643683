"""What is the embedded store's own, besides what every store does: its disk."""

from collections.abc import Callable
from pathlib import Path

import pytest

from fastcore.disk import SimDisk
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.embedded.queue_index import QUEUES_MAX
from fastcore_services.tasks.store.interface import JobStore, StoreRules, StoreUnavailableError
from tests.support.contracts.tasks_bench import NOW, Bench, S


@pytest.fixture
def disk() -> SimDisk:
    return SimDisk(1)


def bench_on(disk: SimDisk, dead_days: float = 180) -> Bench:
    def open_store(rules: StoreRules, clock: Callable[[], int]) -> JobStore:
        return EmbeddedStore(disk, rules, clock(), rng=lambda: 0.0, segment_bytes=1 << 20)

    return Bench(open_store, dead_days=dead_days)


def is_empty(bench: Bench) -> bool:
    """Nothing is left of any job."""
    db = bench.store._db  # type: ignore[attr-defined]
    return all(list(space.scan()) == [] for space in (db.jobs, db.leases, db.dead, db.unique))


def test_nothing_is_left_of_a_job_that_was_done(disk: SimDisk) -> None:
    bench = bench_on(disk)
    bench.push("a", custom={"unique_for": 60})
    assert not is_empty(bench)
    bench.ack(bench.taken())
    assert is_empty(bench)


def test_nobody_looks_for_the_dead_before_their_time(disk: SimDisk) -> None:
    """Else a broker without work would wake up each minute."""
    bench = bench_on(disk, dead_days=1)
    for jid in ("a", "b"):
        bench.push(jid, retry=-1)
        bench.taken()
        bench.fail(jid)
        bench.later(3600)
    assert bench.store.next_at() == NOW + 86_400 * S
    bench.later(86_400 - 7200)
    assert bench.counts() == {"dead": 1} and bench.store.next_at() == NOW + (86_400 + 3600) * S
    bench.later(3600)
    assert bench.counts() == {} and is_empty(bench)


def test_tokens_grow_over_power_cuts(disk: SimDisk) -> None:
    bench, tokens = bench_on(disk), []
    for number in range(3):
        bench.push(str(number))
        got = bench.fetch()
        assert got is not None
        tokens.append(got["custom"]["fencing_token"])
        bench.ack(str(number))
        disk.crash()
        bench.start()
    assert tokens == sorted(set(tokens))


def test_what_could_not_be_written_has_not_happened(disk: SimDisk) -> None:
    bench = bench_on(disk)
    for jid in "abc":
        bench.push(jid)
    for jid in "ab":
        assert bench.taken() == jid
    disk.faults(write_fail=1.0)
    for change in (
        lambda: bench.push("d"),
        bench.fetch,
        lambda: bench.ack("a"),
        lambda: bench.fail("b"),
        lambda: bench.store.disconnect(bench.worker, bench.now),
    ):
        with pytest.raises(StoreUnavailableError):
            change()
    disk.faults()
    disk.crash()
    bench.start()
    assert bench.counts() == {"ready": 1, "leased": 2}
    assert bench.taken() == "c"


def test_a_push_and_the_lease_that_follows_take_one_sync(tmp_path: Path) -> None:
    store = EmbeddedStore(tmp_path, now=NOW, segment_bytes=1 << 20)
    worker = store.hello("w", {}, NOW)
    store.claim(worker, ["default"], 1, NOW)  # the first one reserves numbers for leases
    log = store._db.store
    for number in range(10):
        store.sync()
        before = log.stats().log.syncs
        with store.group_commit():
            store.push_text(b'{"jid":"%d","jobtype":"t","args":[]}' % number, NOW)
            assert len(store.claim(worker, ["default"], 1, NOW)) == 1
        store.sync()
        assert log.stats().log.syncs == before + 1
    store.close()


def test_queue_limit_refuses_new_queues_and_the_store_still_opens() -> None:
    disk = SimDisk()
    store = EmbeddedStore(disk, None, 0)
    jobs = [b'{"jid":"%d","jobtype":"t","args":[],"queue":"q%d"}' % (n, n) for n in range(QUEUES_MAX + 2)]
    assert store.push_array(b"[%b]" % b",".join(jobs[:-1]), 0) == {}
    [refused] = store.push_texts(jobs[-1:], 0)
    assert "different queues" in str(refused)
    assert store.push_texts([b'{"jid":"a","jobtype":"t","args":[],"queue":"q1"}'], 0) == [None]
    store.close()
    store = EmbeddedStore(disk, None, 0)
    assert store.job("a") is not None
    store.close()
