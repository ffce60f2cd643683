"""The contract tests that every job store must pass.

Subclass `StoreContract` and provide an `open_store` fixture of the type `OpenStore`. The fixture must close the store
that is still open at teardown.
"""

from typing import Any

import pytest

from fastcore_services.tasks.core.reports import Done, Failed, Released, Report
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.core.workers import ANONYMOUS
from fastcore_services.tasks.store.interface import RejectedError
from tests.support.contracts.task_store.admin import Admin
from tests.support.contracts.task_store.checkpoints import Checkpoints
from tests.support.contracts.task_store.declared_schedules import DeclaredSchedules
from tests.support.contracts.task_store.duplicates import Duplicates
from tests.support.contracts.task_store.fairness import FairnessKeys, QueueRotation, SharedLimits
from tests.support.contracts.task_store.harness import NOW, Contract, OpenStore, S, StoreHarness
from tests.support.contracts.task_store.history import History, JobCounts
from tests.support.contracts.task_store.limits import Limits
from tests.support.contracts.task_store.nested_workflows import NestedWorkflows
from tests.support.contracts.task_store.purge import Purge
from tests.support.contracts.task_store.redelivery import Redelivery
from tests.support.contracts.task_store.revocation import Revocation
from tests.support.contracts.task_store.trace_log import TraceLog
from tests.support.contracts.task_store.unreadable import Unreadable
from tests.support.contracts.task_store.workflow_graphs import WorkflowGraphs, submit
from tests.support.contracts.task_store.workflow_graphs import job as step
from tests.support.contracts.task_store.workflows import Workflows


class Lifecycle(Contract):
    """The job lifecycle: ordering, leases and retries."""

    def test_lease_without_a_worker_id_lasts_until_any_client_reports_or_it_expires(
        self, harness: StoreHarness
    ) -> None:
        for jid in "abc":
            harness.push(jid, reserve_for=300)
        assert len(harness.fetch_many(3, worker=ANONYMOUS)) == 3
        assert [worker.wid for worker in harness.store.list_workers(harness.now, with_jobs=True)] == ["w"]
        harness.restart()
        for _ in range(4):
            harness.advance(70)
        assert harness.counts() == {"leased": 3} and "a client without a worker ID" in harness.explain("a")
        assert harness.store.report(None, Report(done=[Done("a")]), harness.now) == {}
        harness.ack("b", harness.connect("other"))
        harness.advance(21)
        [job] = harness.jobs("retries")
        assert job.jid == "c" and job.failure is not None and job.failure.errtype == "ReservationExpired"
        assert not ANONYMOUS.jobs and not ANONYMOUS.queues

    def test_pushed_job_is_leased_once_and_removed_by_ack(self, harness: StoreHarness) -> None:
        assert harness.fetch() is None
        harness.push("a", args=[1, {"x": "y\0\u20ac"}], mine=5)
        got = harness.fetch()
        assert got is not None and (got["args"], got["mine"]) == ([1, {"x": "y\0\u20ac"}], 5)
        assert harness.counts() == {"leased": 1}
        assert harness.fetch() is None
        harness.ack("a")
        assert harness.counts() == {}
        harness.ack("a")  # A repeated ACK is accepted.
        assert harness.store.job("a") is None

    def test_duplicate_push_does_not_change_job(self, harness: StoreHarness) -> None:
        harness.push_all({"jid": "a", "args": [1]}, {"jid": "a", "args": [2]})
        harness.push("a", args=[3])
        got = harness.fetch()
        assert got is not None and got["args"] == [1]
        harness.push("a")
        assert harness.fetch() is None
        harness.fail("a")
        harness.push("a")
        assert harness.counts() == {"retries": 1}

    def test_jobs_are_ordered_by_queue_then_priority_then_age(self, harness: StoreHarness) -> None:
        for number, (queue, priority) in enumerate([("b", 128), ("a", 128), ("a", 255), ("a", 128), ("a", 0)]):
            harness.now += 1
            harness.push(str(number), queue=queue, custom={"priority": priority})
        assert [harness.fetch_jid("a", "b") for _ in range(5)] == ["2", "1", "3", "4", "0"]
        assert harness.fetch("a", "b") is None

    def test_jobs_with_same_timestamp_keep_push_order(self, harness: StoreHarness) -> None:
        jids = [f"{number * 7919 % 1000:03}" for number in range(100)]
        assert harness.push_all(*({"jid": jid} for jid in jids)) == [None] * 100
        assert harness.fetch_jids(n=60) + harness.fetch_jids() == jids

    def test_bulk_fetch_drains_queues_in_order(self, harness: StoreHarness) -> None:
        for number in range(20):
            harness.push(f"b{number}", queue="b")
            harness.push(f"a{number}", queue="a")
        assert harness.fetch_jids("a", "b", n=30) == [f"a{n}" for n in range(20)] + [f"b{n}" for n in range(10)]
        assert harness.counts() == {"ready": 10, "leased": 30}

    def test_bulk_fetch_is_limited_to_about_one_megabyte(self, harness: StoreHarness) -> None:
        for number in range(8):
            harness.push(str(number), args=["x" * 400_000])
        first = harness.fetch_jids()
        assert 2 <= len(first) <= 4 and first + harness.fetch_jids() + harness.fetch_jids() == [
            str(n) for n in range(8)
        ]

    def test_low_priority_jobs_do_not_starve(self, harness: StoreHarness) -> None:
        harness.push("low", custom={"priority": 0})
        for number in range(100):
            harness.now += 1
            harness.push(f"high{number}", custom={"priority": 255})
        assert "low" in [harness.fetch_jid() for _ in range(32)]

    def test_delayed_job_becomes_ready_at_exact_millisecond(self, harness: StoreHarness) -> None:
        harness.push("b", at=format_time(NOW + 1501))
        harness.push("a", at=format_time(NOW + 1500))
        assert harness.counts() == {"scheduled": 2}
        assert harness.store.next_due(["default"], harness.now) == NOW + 1500
        harness.now = NOW + 1499
        assert harness.fetch() is None
        harness.now = NOW + 1500
        assert harness.fetch_jid() == "a" and harness.fetch() is None
        assert harness.store.next_due(["default"], harness.now) == NOW + 1501
        harness.now = NOW + 1501
        assert harness.counts() == {"ready": 1, "leased": 1}
        assert harness.fetch_jid() == "b"

    def test_store_reports_when_the_next_job_in_the_given_queues_can_be_fetched(self, harness: StoreHarness) -> None:
        assert harness.fetch() is None and harness.store.next_due(["default"], harness.now) is None
        harness.push("a")
        due = harness.store.next_due(["other", "default"], harness.now)
        assert due is not None and due <= harness.now
        assert harness.store.next_due(["other"], harness.now) is None
        harness.fetch_jid()
        assert harness.fetch() is None and harness.store.next_due(["default"], harness.now) is None
        harness.release("a", delay=5)
        assert harness.store.next_due(["default"], harness.now) == harness.now + 5 * S

    def test_failed_job_is_retried_after_backoff_with_failure_details(self, harness: StoreHarness) -> None:
        harness.push("a", retry=2)
        for failures, wait in enumerate([15, 16], 1):
            assert harness.fetch_jid() == "a"
            harness.fail("a", backtrace=["one", "two"])
            assert harness.counts() == {"retries": 1} and harness.jids("retries") == ["a"]
            harness.advance(wait - 0.001)
            assert harness.fetch() is None
            harness.advance(0.001)
            assert harness.counts() == {"ready": 1}
            harness.restart()
            assert harness.counts() == {"ready": 1}
            [job] = harness.jobs("ready")
            assert job.failure_info()["retry_count"] == failures - 1
        got = harness.fetch()
        assert got is not None and (got["failure"]["message"], got["failure"]["backtrace"]) == ("broke", ["one", "two"])
        harness.fail("a")
        assert harness.counts() == {"dead": 1} and harness.jids("dead") == ["a"]

    @pytest.mark.parametrize(
        ("members", "report", "left"),
        [
            ({"retry": 0}, {}, {}),
            ({"retry": -1}, {}, {"dead": 1}),
            ({}, {"final": True}, {"dead": 1}),
            ({}, {"retry_in": 0}, {"ready": 1}),
            ({"custom": {"backoff": {"kind": "fixed", "delay": 10, "max_age": 9}}}, {}, {"dead": 1}),
        ],
    )
    def test_state_after_failure_depends_on_retry_options(
        self, harness: StoreHarness, members: dict[str, Any], report: dict[str, Any], left: dict[str, int]
    ) -> None:
        harness.push("a", **members)
        harness.fetch_jid()
        harness.fail("a", **report)
        assert harness.counts() == left

    def test_job_released_by_its_worker_is_requeued_without_counting_as_a_failure(self, harness: StoreHarness) -> None:
        harness.push("a", retry=0)
        harness.fetch_jid()
        harness.release("a")
        harness.fetch_jid()
        harness.release("a", delay=1.5)
        assert harness.counts() == {"scheduled": 1}
        harness.advance(1.5)
        got = harness.fetch()
        assert got is not None and "failure" not in got

    # --- leases ---

    def test_fencing_tokens_increase_across_leases_and_restarts(self, harness: StoreHarness) -> None:
        tokens = []
        for number in range(4):
            harness.push(str(number))
            got = harness.fetch()
            assert got is not None
            tokens.append(got["custom"]["fencing_token"])
            harness.ack(str(number), token=tokens[-1])
            if number % 2:
                harness.restart()
        assert tokens == sorted(set(tokens))

    def test_job_is_requeued_after_the_owning_workers_last_connection_closes(self, harness: StoreHarness) -> None:
        other = harness.connect("other")
        harness.connect("other")  # A second connection of the same worker.
        harness.push("a")
        assert harness.fetch_jid(worker=other) == "a"
        harness.disconnect(other)
        assert harness.fetch() is None
        harness.disconnect(other)
        assert harness.fetch_jid() == "a"
        assert "other" not in [worker.wid for worker in harness.store.list_workers(harness.now)]

    def test_worker_that_stops_sending_heartbeats_loses_its_job_and_cannot_report_the_outcome(
        self, harness: StoreHarness
    ) -> None:
        other = harness.connect("other")
        harness.push("a")
        token = (harness.fetch(worker=other) or {})["custom"]["fencing_token"]
        for _ in range(5):
            harness.advance(59)
            harness.store.beat(other, harness.now)
        harness.advance(59.999)
        assert harness.counts() == {"leased": 1}
        harness.advance(0.001)
        with pytest.raises(RejectedError, match="the job was requeued") as refused:
            harness.ack("a", other)
        assert refused.value.code == "STALE"
        third = harness.connect("third")
        assert harness.fetch_jid(worker=third) == "a"
        for late in (harness.ack, harness.fail):
            with pytest.raises(RejectedError, match="another worker holds the lease"):
                late("a", other)
        harness.ack("a", third)
        assert harness.counts() == {}
        harness.ack("a", other, token=token)  # Any ACK for a completed job is accepted.

    def test_job_outcome_for_an_earlier_lease_is_rejected_even_from_the_same_worker(
        self, harness: StoreHarness
    ) -> None:
        harness.push("a")
        first = (harness.fetch() or {})["custom"]["fencing_token"]
        harness.release("a")
        second = (harness.fetch() or {})["custom"]["fencing_token"]
        with pytest.raises(RejectedError, match="another worker holds the lease"):
            harness.ack("a", token=first)
        harness.ack("a", token=second)
        assert harness.counts() == {}

    def test_repeated_failure_is_stale_and_counts_once(self, harness: StoreHarness) -> None:
        harness.push("a")
        report = Report([], [Failed(harness.fetch_jid())], [])
        assert harness.store.report(harness.worker, report, harness.now) == {}
        assert harness.store.report(harness.worker, report, harness.now)["a"].code == "STALE"
        [queue] = harness.store.queues(harness.now)
        assert (harness.counts(), queue.failed) == ({"retries": 1}, 1)

    def test_repeated_cancellation_finds_no_job(self, harness: StoreHarness) -> None:
        harness.push("a", custom={"track": 1})
        assert [harness.store.cancel(["a"], harness.now)["a"] for _ in range(2)] == ["cancelled", "unknown"]
        assert harness.store.track("a", harness.now).state == "cancelled"

    def test_bulk_acknowledgement_applies_valid_outcomes_and_rejects_those_with_a_stale_lease(
        self, harness: StoreHarness
    ) -> None:
        assert harness.push_all(*({"jid": jid} for jid in "abcdef")) == [None] * 6
        assert harness.fetch_jids(n=5) == list("abcde")
        report = Report([Done(jid) for jid in ("a", "b", "f", "none")], [Failed("c")], [Released("d")])
        refused = harness.store.report(harness.worker, report, harness.now)
        assert {jid: error.code for jid, error in refused.items()} == {"f": "STALE"}
        assert harness.counts() == {"ready": 2, "retries": 1, "leased": 1}

    @pytest.mark.parametrize("step", [1, -1], ids=["stale first", "stale last"])
    def test_stale_outcome_does_not_hide_that_of_the_current_lease(self, harness: StoreHarness, step: int) -> None:
        harness.push("a")
        stale = (harness.fetch() or {})["custom"]["fencing_token"]
        harness.release("a")
        current = (harness.fetch() or {})["custom"]["fencing_token"]
        report = Report([Done("a", stale), Done("a", current)][::step], [], [])
        harness.store.report(harness.worker, report, harness.now)
        assert harness.counts() == {}

    def test_job_fetched_after_a_heartbeat_timeout_is_still_requeued_when_its_worker_disconnects(
        self, harness: StoreHarness
    ) -> None:
        old = harness.connect("other")
        harness.advance(60)
        new = harness.connect("other")
        harness.push("a")
        assert harness.fetch_jid(worker=old) == "a"  # The first connection has stayed open.
        harness.disconnect(new)
        if harness.store.is_remote:  # A shared store remembers the open connection of a worker that timed out.
            harness.disconnect(old)
        assert harness.fetch_jid(worker=harness.connect("w2")) == "a"

    def test_worker_can_request_shorter_heartbeat_timeout(self, harness: StoreHarness) -> None:
        quick = harness.store.hello("quick", {}, harness.now, 5 * S)
        harness.push("a")
        harness.fetch_jid(worker=quick)
        at = harness.store.next_at()
        assert at is not None and at <= NOW + 5 * S
        harness.advance(4.999)
        assert harness.fetch() is None
        harness.advance(0.001)
        assert harness.fetch_jid() == "a"

    def test_expired_lease_fails_job_unless_extended(self, harness: StoreHarness) -> None:
        harness.push("a", reserve_for=60, retry=1)
        harness.push("b", reserve_for=60)
        assert harness.fetch_jids() == ["a", "b"]
        harness.advance(30)
        harness.store.beat(harness.worker, harness.now)
        harness.store.progress("b", None, None, harness.now, reserve_until=harness.now + 40 * S)
        harness.advance(30)
        assert harness.counts() == {"retries": 1, "leased": 1}
        [job] = harness.jobs("retries")
        assert job.failure is not None and job.failure.errtype == "ReservationExpired"
        harness.advance(10)
        assert harness.counts() == {"retries": 2}

    def test_deadline_of_earlier_lease_does_not_expire_later_lease(self, harness: StoreHarness) -> None:
        harness.push("a", reserve_for=60)
        harness.fetch_jid()
        harness.fail("a", retry_in=0)
        harness.advance(30)
        harness.store.beat(harness.worker, harness.now)
        assert harness.fetch_jid() == "a"
        harness.advance(30)
        assert harness.counts() == {"leased": 1}

    def test_job_is_dead_after_max_worker_crashes(self, open_store: OpenStore) -> None:
        harness = StoreHarness(open_store, crashes_max=3)
        harness.push("poison")
        for number in range(3):
            victim = harness.connect(f"v{number}")
            assert harness.fetch_jid(worker=victim) == "poison"
            harness.advance(1)
            harness.disconnect(victim)
        assert harness.counts() == {"dead": 1}
        [job] = harness.jobs("dead")
        assert job.crashes == 3 and job.failure is not None
        assert (job.failure.errtype, "v2" in job.failure.message) == ("WorkerLost", True)

    def test_graceful_worker_disconnect_does_not_count_toward_a_jobs_crash_limit(self, open_store: OpenStore) -> None:
        harness = StoreHarness(open_store, crashes_max=1)
        harness.push("a")
        leaving = harness.connect("leaving")
        harness.connect("leaving")  # One graceful disconnect covers both connections.
        harness.fetch_jid(worker=leaving)
        harness.disconnect(leaving, graceful=True)
        assert harness.fetch_jid() == "a"

    def test_leases_survive_restart(self, harness: StoreHarness) -> None:
        harness.push("a")
        harness.push("b")
        worker = harness.connect("other")
        taken = {harness.fetch_jid(worker=worker), harness.fetch_jid(worker=worker)}
        harness.restart()
        assert harness.fetch() is None and harness.counts() == {"leased": 2}
        again = harness.connect("other")  # The worker reconnects and completes one job.
        harness.ack("a", again)
        harness.disconnect(again)
        if harness.store.is_remote:  # Its session with the stopped broker lasts for the full timeout.
            harness.advance(40)
        assert harness.fetch_jid() == "b" and taken == {"a", "b"}
        harness.restart()
        harness.advance(60)  # The worker sends no further heartbeats.
        assert harness.counts() == {"ready": 1}

    def test_worker_in_quiet_state_receives_no_jobs(self, harness: StoreHarness) -> None:
        harness.push("a")
        harness.store.signal_worker("w", "quiet")
        assert harness.fetch() is None
        assert harness.fetch_jid(worker=harness.connect("other")) == "a"

    def test_terminate_signal_to_a_worker_cannot_be_revoked(self, harness: StoreHarness) -> None:
        for state in ("quiet", "terminate", "quiet"):
            harness.store.signal_worker("w", state)
        harness.store.beat(harness.worker, harness.now)
        assert harness.worker.state == "terminate"

    # --- expiry, cancellation and capacity ---

    def test_expired_jobs_are_never_handed_out(self, harness: StoreHarness) -> None:
        harness.push("a", custom={"expires_at": format_time(NOW + S)})
        harness.push("b")
        harness.now += S
        assert harness.fetch_jid() == "b"
        assert harness.counts() == {"leased": 1}

    def test_cancel_removes_waiting_job_and_prevents_retry_of_running_job(self, harness: StoreHarness) -> None:
        for jid in ("runs", "fails", "lost", "waits"):
            harness.push(jid)
        other = harness.connect("other")
        assert [harness.fetch_jid(), harness.fetch_jid(), harness.fetch_jid(worker=other)] == ["runs", "fails", "lost"]
        outcomes = harness.store.cancel(["runs", "fails", "lost", "waits", "none"], harness.now)
        assert outcomes == {"runs": "told", "fails": "told", "lost": "told", "waits": "cancelled", "none": "unknown"}
        assert harness.store.beat(harness.worker, harness.now) == ["fails", "runs"]
        harness.ack("runs")  # The job finished despite the cancellation.
        harness.fail("fails", retry_in=0)
        harness.disconnect(other)
        assert harness.counts() == {}
        assert harness.store.beat(harness.worker, harness.now) == []

    def test_cancelled_job_that_returns_normally_ends_as_cancelled_and_stops_its_chain(
        self, harness: StoreHarness
    ) -> None:
        submit(harness, step("first"), step("second", 0))
        assert harness.fetch_jid() == "first"
        harness.store.cancel(["first"], harness.now)
        harness.ack("first", result=1)
        assert [harness.store.track(jid, harness.now).state for jid in ("first", "second")] == ["cancelled"] * 2
        assert harness.counts() == {}

    def test_shared_crash_is_not_counted_and_marks_the_job_for_isolation(self, harness: StoreHarness) -> None:
        harness.push("a")
        harness.fetch()
        for crashes in (0, 1):  # The second crash counts, because the worker has ignored the mark.
            harness.fail("a", crash=True, shared=True)
            assert [job.crashes for job in harness.jobs("ready")] == [crashes]
            harness.restart()
            assert (job := harness.fetch()) is not None and job["failure"]["isolate"]
        harness.fail("a", retry_in=0)
        assert (job := harness.fetch()) is not None and "isolate" not in job["failure"]

    @pytest.mark.parametrize("errtype", ["E", "WorkerLost"])
    def test_death_of_a_job_enqueues_a_notice_if_its_worker_asks(self, open_store: OpenStore, errtype: str) -> None:
        harness = StoreHarness(open_store, crashes_max=1, jobs_max=1)
        harness.push("a", retry=-1, args=[7])
        worker = harness.connect("other+dead-letters")
        harness.fetch(worker=worker)
        if errtype == "E":
            harness.fail("a", worker)
        else:
            harness.disconnect(worker)
        harness.restart()
        worker = harness.connect("next+dead-letters")
        (notice,) = harness.fetch_many(2, worker=worker)
        (dead,) = notice["args"]
        assert notice["jobtype"] == "fastcore.dead_letter"
        assert (dead["jid"], dead["args"], dead["failure"]["errtype"]) == ("a", [7], errtype)
        harness.fail(notice["jid"], worker, final=True)
        assert harness.counts() == {"dead": 2}, "a notice must not cause another"

    def test_heartbeat_reports_cancelled_job_after_restart(self, harness: StoreHarness) -> None:
        for jid in "ab":
            harness.push(jid)
        assert harness.fetch_jids() == ["a", "b"]
        harness.store.cancel(["a"], harness.now)
        harness.restart()
        assert harness.store.beat(harness.worker, harness.now) == ["a"]

    def test_full_store_rejects_new_jobs(self, open_store: OpenStore) -> None:
        harness = StoreHarness(open_store, jobs_max=2)
        harness.push("a")
        harness.push("b")
        with pytest.raises(RejectedError) as refused:
            harness.push("c")
        assert refused.value.code == "FULL"
        harness.push("a")  # A duplicate needs no capacity.
        harness.ack(harness.fetch_jid())
        harness.push("c")

    def test_dead_jobs_are_deleted_after_retention_period(self, open_store: OpenStore) -> None:
        harness = StoreHarness(open_store, dead_days=1)
        harness.push("a", retry=-1)
        harness.fetch_jid()
        harness.fail("a")
        harness.advance(86_399)
        assert harness.counts() == {"dead": 1}
        harness.advance(61)  # Cleanup runs once per minute.
        assert harness.counts() == {}


class StoreContract(
    Lifecycle,
    Redelivery,
    Revocation,
    Checkpoints,
    Unreadable,
    Workflows,
    WorkflowGraphs,
    NestedWorkflows,
    Limits,
    Admin,
    Purge,
    History,
    JobCounts,
    Duplicates,
    DeclaredSchedules,
    FairnessKeys,
    SharedLimits,
    QueueRotation,
    TraceLog,
):
    """All store contract tests."""
