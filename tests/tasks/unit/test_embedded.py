"""Disk behaviour of the embedded store that the store contract does not cover."""

from collections.abc import Callable
from pathlib import Path

import pytest

from fastcore import lsm
from fastcore.disk import SimDisk
from fastcore_client.job import DEAD_LETTER_SUFFIX
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.embedded.queue_index import QUEUES_MAX
from fastcore_services.tasks.store.interface import JobStore, StoreRules, StoreUnavailableError
from tests.support.contracts.task_store.harness import NOW, S, StoreHarness
from tests.support.contracts.task_store.redelivery import outlast_lease


@pytest.fixture
def disk() -> SimDisk:
    return SimDisk(1)


def open_harness(disk: SimDisk, dead_days: float = 180) -> StoreHarness:
    def open_store(rules: StoreRules, clock: Callable[[], int]) -> JobStore:
        return EmbeddedStore(disk, rules, clock(), rng=lambda: 0.0, segment_bytes=1 << 20)

    return StoreHarness(open_store, dead_days=dead_days)


def is_empty(harness: StoreHarness) -> bool:
    """Return whether the database has no job records."""
    db = harness.store._db  # type: ignore[attr-defined]
    return all(list(space.scan()) == [] for space in (db.jobs, db.leases, db.dead, db.unique, db.limits))


@pytest.mark.parametrize("keyspaces", [["jobs"], ["format-2", "jobs"]], ids=["unversioned", "newer"])
def test_directory_with_another_format_is_refused_untouched(tmp_path: Path, keyspaces: list[str]) -> None:
    with lsm.Store(tmp_path, segment_bytes=1 << 20, ballast=False) as store:
        for name in keyspaces:
            store.keyspace(name).put(b"a", b"record")
    with pytest.raises(StoreUnavailableError, match="whose format this one cannot read"):
        EmbeddedStore(tmp_path, segment_bytes=1 << 20, ballast=False)
    with lsm.Store(tmp_path, segment_bytes=1 << 20, ballast=False) as store:
        contents = {name: list(store.keyspace(name).scan()) for name in store.keyspaces()}
    assert contents == {"default": [], **{name: [(b"a", b"record")] for name in keyspaces}}


def test_job_that_is_too_large_for_a_dead_letter_notice_still_dies(
    disk: SimDisk, caplog: pytest.LogCaptureFixture
) -> None:
    """A rejected write would be tried again at each tick, and no other lease would ever expire."""
    harness = StoreHarness(
        lambda rules, clock: EmbeddedStore(disk, rules, clock(), ballast=False), "w" + DEAD_LETTER_SUFFIX, crashes_max=1
    )
    harness.push("large", args=["x" * 9_000_000], reserve_for=60, retry=-1)
    assert harness.fetch_jid() == "large"
    outlast_lease(harness)
    assert harness.counts() == {"dead": 1}
    assert "no dead-letter notice" in caplog.text


def test_completed_job_leaves_no_records(disk: SimDisk) -> None:
    harness = open_harness(disk)
    harness.push("a", custom={"unique_for": 60})
    assert not is_empty(harness)
    harness.ack(harness.fetch_jid())
    assert is_empty(harness)


@pytest.mark.parametrize("jids", ["abc", "cba"])
def test_newest_job_decides_a_limit_whose_record_was_not_saved(disk: SimDisk, jids: str) -> None:
    harness = open_harness(disk)
    for jid, concurrency in zip(jids, (5, 5, 1), strict=True):
        harness.push(jid, custom={"limit": {"key": "task", "concurrency": concurrency}})
        harness.advance(1)
    harness.store._db.limits.delete(b"task")  # type: ignore[attr-defined]
    harness.restart()
    assert harness.store.discard(jids[2], harness.now)
    harness.restart()
    for jid in jids[:2]:
        assert harness.fetch_jids() == [jid]
        harness.ack(jid)
    assert is_empty(harness)


def test_dead_job_cleanup_is_scheduled_for_earliest_expiry(disk: SimDisk) -> None:
    """An idle broker must not wake up every minute."""
    harness = open_harness(disk, dead_days=1)
    for jid in ("a", "b"):
        harness.push(jid, retry=-1)
        harness.fetch_jid()
        harness.fail(jid)
        harness.advance(3600)
    assert harness.store.next_at() == NOW + 86_400 * S
    harness.advance(86_400 - 7200)
    assert harness.counts() == {"dead": 1} and harness.store.next_at() == NOW + (86_400 + 3600) * S
    harness.advance(3600)
    assert harness.counts() == {} and is_empty(harness)


def test_fencing_tokens_increase_across_power_cuts(disk: SimDisk) -> None:
    harness = open_harness(disk)
    tokens = []
    for number in range(3):
        harness.push(str(number))
        got = harness.fetch()
        assert got is not None
        tokens.append(got["custom"]["fencing_token"])
        harness.ack(str(number))
        disk.crash()
        harness.start()
    assert tokens == sorted(set(tokens))


def test_operations_whose_disk_write_fails_leave_the_stored_jobs_unchanged(disk: SimDisk) -> None:
    harness = open_harness(disk)
    for jid in "abc":
        harness.push(jid)
    for jid in "ab":
        assert harness.fetch_jid() == jid
    disk.faults(write_fail=1.0)
    for change in (
        lambda: harness.push("d"),
        harness.fetch,
        lambda: harness.ack("a"),
        lambda: harness.fail("b"),
        lambda: harness.store.disconnect(harness.worker, harness.now),
    ):
        with pytest.raises(StoreUnavailableError):
            change()
    disk.faults()
    disk.crash()
    harness.start()
    # The first failed write may have reached the disk: an error means that the outcome is unknown.
    assert set(harness.jids("ready")) - {"d"} == {"c"} and harness.counts()["leased"] == 2
    assert harness.fetch_jid() == "c"


def test_push_and_claim_in_group_commit_share_one_sync(tmp_path: Path) -> None:
    store = EmbeddedStore(tmp_path, now=NOW, segment_bytes=1 << 20)
    worker = store.hello("w", {}, NOW)
    store.claim(worker, ["default"], 1, NOW)  # The first claim reserves a range of fencing tokens.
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


def test_store_with_the_maximum_number_of_queues_rejects_new_queues_and_can_be_reopened() -> None:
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
