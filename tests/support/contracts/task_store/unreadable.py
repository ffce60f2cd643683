"""Store contract: invalid jobs are refused, and a stored job that cannot be read stops nothing."""

import json
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from fastcore_client.job import DEAD_LETTER_SUFFIX, DEAD_LETTER_TASK, WORKFLOW_JOBTYPE
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.job import Checkpoint, InvalidJobError, Job
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.postgres import PostgresStore
from tests.support.contracts.task_store.harness import Contract, OpenStore, StoreHarness
from tests.support.contracts.task_store.redelivery import lose_worker, outlast_lease
from tests.support.contracts.task_store.workflow_graphs import job as step
from tests.support.contracts.task_store.workflow_graphs import submit
from tests.tasks.support.option_values import samples

encode = msgspec.msgpack.encode
Damage = Callable[[Job], bytes]


def add_wrong_option(job: Job) -> bytes:
    """Return a record such as version 0.1.0 could store."""
    return encode(replace(job, custom=b",".join(filter(None, [job.custom, b'"arg_names":"x,y"']))))


DAMAGES: dict[str, Damage] = {
    "option": add_wrong_option,
    "custom": lambda job: encode(replace(job, custom=b'"limit":{')),
    "members": lambda job: encode(replace(job, members=b'"backtrace":\xff')),
    "type of a field": lambda job: encode(replace(job, jobtype=5)),  # type: ignore[arg-type]
    "record": lambda job: encode(job)[:20],
}
each_damage = pytest.mark.parametrize("damage", DAMAGES.values(), ids=DAMAGES)
WRONG_JOB = b'{"jobtype":"t","args":[],"custom":{"arg_names":"x,y"}}'


def overwrite(harness: StoreHarness, jid: str, damage: Damage) -> None:
    """Replace the record of a stored job, and restart the store."""
    store: Any = harness.store
    record = damage(store.job(jid))
    if isinstance(store, EmbeddedStore):
        store._db.put(store._db.jobs, jid.encode(), record)
    else:
        assert isinstance(store, PostgresStore)
        store._db.run("UPDATE fastcore.jobs SET job = %s WHERE jid = %s", (record, jid))
    harness.restart()


def fall_silent(harness: StoreHarness) -> None:
    for _ in range(8):
        harness.advance(20)
    harness.worker = harness.connect("next")


def assert_dead_as_unreadable(harness: StoreHarness, jid: str) -> None:
    [job] = harness.jobs("dead")
    assert job.jid == jid
    assert job.failure is not None
    assert job.failure.errtype == "BadJob"
    assert json.loads(job.to_wire(0))["jid"] == jid


class Unreadable(Contract):
    def test_wrong_options_and_reserved_job_types_are_refused(self, harness: StoreHarness) -> None:
        wrong = [{"custom": {sample.option: sample.value}} for sample in samples() if not sample.is_valid]
        for fields in (*wrong, {"jobtype": DEAD_LETTER_TASK}):
            text = json.dumps({"jid": "a", "jobtype": "t", "args": []} | fields).encode()
            [error] = harness.store.push_texts([text], harness.now)
            assert isinstance(error, InvalidJobError), fields
        assert harness.counts() == {}

    @each_damage
    @pytest.mark.parametrize("custom", [{}, {"limit": {"key": "k", "concurrency": 1}}], ids=["plain", "limited"])
    def test_unreadable_waiting_job_is_dead_lettered_and_the_next_one_runs(
        self, harness: StoreHarness, damage: Damage, custom: dict[str, Any]
    ) -> None:
        harness.push("bad", queue="q", custom=custom)
        harness.advance(1)
        harness.push("good", queue="q", custom=custom)
        overwrite(harness, "bad", damage)
        assert "good" in harness.jids("ready") + harness.jids("held_back")
        assert harness.explain("bad")
        assert harness.store.track("bad", harness.now).state != "unknown"
        assert harness.fetch_jids("q", "default") == ["good"]  # The damage may have cost the job its queue.
        assert_dead_as_unreadable(harness, "bad")
        harness.restart()
        assert harness.counts() == {"leased": 1, "dead": 1}

    @each_damage
    @pytest.mark.parametrize(
        ("end", "reserve_for"),
        [(lambda harness: harness.fail("bad", backtrace=["line"]), 600), (fall_silent, 600), (outlast_lease, 60)],
        ids=["failure", "lost worker", "expired lease"],
    )
    def test_unreadable_leased_job_is_dead_lettered_when_its_attempt_fails(
        self, harness: StoreHarness, damage: Damage, end: Callable[[StoreHarness], None], reserve_for: int
    ) -> None:
        harness.push("bad", reserve_for=reserve_for, custom={"limit": {"key": "k", "concurrency": 1}})
        harness.fetch_jid()
        harness.advance(21)  # The PostgreSQL store notes when the lease expires.
        overwrite(harness, "bad", damage)
        harness.worker = harness.store.hello("w", {"fastcore": 1}, harness.now)
        assert harness.jids("leased") == ["bad"]
        end(harness)
        assert_dead_as_unreadable(harness, "bad")
        harness.push("next", custom={"limit": {"key": "k", "concurrency": 1}})
        assert harness.fetch_jids() == ["next"]

    @each_damage
    def test_unreadable_dead_job_stays_dead_until_its_retention_ends(
        self, open_store: OpenStore, damage: Damage
    ) -> None:
        harness = StoreHarness(open_store, dead_days=1)
        harness.push("bad")
        harness.store.kill("bad", harness.now)
        overwrite(harness, "bad", damage)
        assert harness.counts() == {"dead": 1}
        assert harness.jids("dead") == ["bad"]
        harness.advance(2 * 86_400)
        assert harness.counts() == {}

    def test_job_with_a_wrong_option_ends_in_its_workflow_and_can_be_retried_without_it(
        self, harness: StoreHarness
    ) -> None:
        submit(harness, step("bad"), step("next", after=0), id="flow")
        overwrite(harness, "bad", add_wrong_option)
        assert harness.fetch() is None
        assert harness.store.track("flow", harness.now).state == "dead"
        assert "arg_names" in harness.explain("bad")
        harness.store.resume_workflow("flow", harness.now)
        harness.ack(harness.fetch_jid())
        assert harness.fetch_jids() == ["next"]

    @pytest.mark.parametrize(
        "job", [WRONG_JOB, b'{"jobtype":"%b","args":[]}' % WORKFLOW_JOBTYPE.encode(), b"[]"], ids=["job", "flow", "[]"]
    )
    def test_run_of_a_schedule_with_an_unreadable_job_is_dead_lettered(
        self, harness: StoreHarness, monkeypatch: pytest.MonkeyPatch, job: bytes
    ) -> None:
        monkeypatch.setattr(Schedule, "check", lambda *_: None)
        harness.store.set_schedule(Schedule("bad", msgspec.Raw(job), every=60), harness.now)
        harness.store.set_schedule(Schedule("good", msgspec.Raw(b'{"jobtype":"t","args":[]}'), every=60), harness.now)
        harness.advance(60)
        assert harness.counts() == {"ready": 1, "dead": 1}

    @pytest.mark.parametrize("end", [lose_worker, outlast_lease], ids=["lost worker", "expired lease"])
    def test_leases_of_large_jobs_end_although_they_exceed_one_write(
        self, open_store: OpenStore, end: Callable[[StoreHarness], None]
    ) -> None:
        harness = StoreHarness(open_store, "w" + DEAD_LETTER_SUFFIX, crashes_max=1)
        for jid in "abc":
            harness.push(jid, reserve_for=60, retry=-1)
            harness.store.checkpoint(harness.fetch_jid(), 0, Checkpoint("step", 0, b'"%b"' % (b"x" * 3_000_000)))
        end(harness)
        assert harness.counts() == {"dead": 3, "ready": 3}
