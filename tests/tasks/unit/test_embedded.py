"""Disk behaviour of the embedded store that the store contract does not cover."""

from collections.abc import Callable
from pathlib import Path

import pytest

from fastcore import lsm
from fastcore.disk import SimDisk
from fastcore_client.job import DEAD_LETTER_SUFFIX, DEAD_LETTER_TASK, JOB_BYTES_MAX, LARGE_BYTES
from fastcore_services.tasks.core import checkpoints
from fastcore_services.tasks.core.job import Checkpoint
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.embedded.queue_index import QUEUES_MAX
from fastcore_services.tasks.store.interface import Filter, JobStore, StoreRules, StoreUnavailableError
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
    spaces = db.jobs, db.store.keyspace("payloads"), db.leases, db.dead, db.unique, db.limits
    return all(list(space.scan()) == [] for space in spaces)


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


def test_largest_job_with_the_largest_checkpoints_gets_a_dead_letter_notice(disk: SimDisk) -> None:
    harness = StoreHarness(
        lambda rules, clock: EmbeddedStore(disk, rules, clock(), ballast=False), "w" + DEAD_LETTER_SUFFIX, crashes_max=1
    )
    text = "x" * (JOB_BYTES_MAX - 200)
    harness.push("large", args=[text], reserve_for=60, retry=-1)
    assert harness.fetch_jid() == "large"
    harness.store.checkpoint("large", 0, Checkpoint("step", NOW, b"1" * (checkpoints.BYTES_MAX - len("step"))))
    outlast_lease(harness)
    assert harness.counts() == {"ready": 1, "dead": 1}
    [notice] = harness.store.jobs("ready", Filter(), harness.now).jobs
    assert notice.jobtype == DEAD_LETTER_TASK and text.encode() in notice.members


def test_large_job_is_written_once_and_leaves_no_records(disk: SimDisk) -> None:
    harness = StoreHarness(lambda rules, clock: EmbeddedStore(disk, rules, clock(), ballast=False))
    text = "x" * LARGE_BYTES
    harness.push("large", args=[text], retry=-1, custom={"body": text, "priority": 3})
    harness.restart()
    harness.store.checkpoint(harness.fetch_jid(), 0, Checkpoint("step", NOW, b"1"))
    harness.fail("large")
    assert harness.store.requeue("large", harness.now)
    job = harness.fetch()
    assert job is not None and (job["args"], job["custom"]["body"], job["custom"]["priority"]) == ([text], text, 3)
    harness.ack("large")
    assert harness.store._db.store.stats().written_bytes < 100_000  # type: ignore[attr-defined]
    assert is_empty(harness)


def test_history_shows_the_beginning_of_a_large_job(disk: SimDisk) -> None:
    harness = StoreHarness(lambda rules, clock: EmbeddedStore(disk, rules, clock(), ballast=False))
    harness.push("large", args=["x" * LARGE_BYTES], custom={"track": 60, "body": "y" * LARGE_BYTES})
    harness.ack(harness.fetch_jid())
    finished = harness.store.finished(harness.store.track("large", harness.now), harness.now, in_history=False)
    assert finished is not None and finished.members.endswith("xxx") and finished.custom.endswith("yyy")


def test_large_job_that_has_lost_part_of_its_payload_is_dead_lettered(disk: SimDisk) -> None:
    harness = StoreHarness(lambda rules, clock: EmbeddedStore(disk, rules, clock(), ballast=False))
    harness.push("large", args=["x" * LARGE_BYTES])
    payloads = harness.store._db.store.keyspace("payloads")  # type: ignore[attr-defined]
    [key] = payloads.scan(limit=1, include_value=False)
    payloads.delete(key)
    assert harness.fetch() is None and harness.counts() == {"dead": 1}
    assert harness.store.discard("large", harness.now) and is_empty(harness)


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
