"""Store contract: admin queries and actions."""

import pytest

from fastcore_services.tasks.core.reports import Done, Failed
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.interface import Filter, State
from tests.support.contracts.task_store.harness import NOW, Contract, S, StoreHarness


class Admin(Contract):
    def test_kill_requeue_and_discard_apply_to_all_but_leased_jobs(self, harness: StoreHarness) -> None:
        harness.push("soon", at=format_time(NOW + 60 * S))
        harness.push("ready")
        harness.push("retry")
        assert harness.fetch_jids() == ["ready", "retry"]
        harness.fail("retry")
        harness.ack("ready")
        assert (harness.jids("scheduled"), harness.jids("retries")) == (["soon"], ["retry"])
        assert harness.store.kill("retry", harness.now) and not harness.store.kill("none", harness.now)
        harness.restart()
        assert harness.counts() == {"scheduled": 1, "dead": 1} and harness.jids("dead") == ["retry"]
        assert harness.store.requeue("retry", harness.now)
        assert harness.fetch_jid() == "retry"
        [job] = harness.jobs("leased")
        assert (job.died, job.failures, job.crashes) == (0, 0, 0)
        assert harness.store.requeue("soon", harness.now)
        assert harness.fetch_jid() == "soon"
        for change in (harness.store.requeue, harness.store.kill, harness.store.discard):
            assert not change("soon", harness.now)  # The job is leased.
        harness.push("gone", at=format_time(NOW + 60 * S))
        assert harness.store.discard("gone", harness.now) and not harness.store.discard("gone", harness.now)
        assert harness.counts() == {"leased": 2}
        harness.store.kill("soon", harness.now)
        harness.fail("soon", final=True)
        assert harness.store.discard("soon", harness.now)
        assert harness.counts() == {"leased": 1}

    def test_requeue_moves_job_from_retries_to_ready(self, harness: StoreHarness) -> None:
        harness.push("a")
        harness.fetch_jid()
        harness.fail("a")
        harness.store.requeue("a", harness.now)
        assert harness.counts() == {"ready": 1} and harness.jids("retries") == []

    def test_queue_pause_survives_restart(self, harness: StoreHarness) -> None:
        harness.push("a")
        harness.store.pause(["default", "empty"], True)
        harness.store.sync()
        assert harness.fetch() is None and harness.store.next_due(["default"], harness.now) is None
        harness.restart()
        assert harness.fetch() is None
        assert {queue.name for queue in harness.store.queues(harness.now) if queue.paused} == {"default", "empty"}
        harness.push("x", queue="empty")
        assert harness.fetch("empty") is None
        harness.store.pause(["*"], False)
        due = harness.store.next_due(["default"], harness.now)
        assert due is not None and due <= harness.now
        assert harness.fetch_jids("default", "empty") == ["a", "x"]

    def test_removing_queue_deletes_all_but_leased_jobs(self, harness: StoreHarness) -> None:
        for number in range(5):
            harness.push(f"a{number}", queue="a", at=format_time(NOW + number * S))
            harness.push(f"b{number}", queue="b")
        assert harness.fetch_jid("a") == "a0"
        harness.store.remove_queues(["a", "none"])
        assert harness.counts() == {"ready": 5, "leased": 1}
        harness.ack("a0")
        harness.push("a1", queue="a")
        assert harness.fetch_jid("a") == "a1"
        harness.store.remove_queues(["*"])
        assert harness.counts() == {"leased": 1}

    def test_queue_stats_reflect_job_states_and_counters(self, harness: StoreHarness) -> None:
        for number in range(4):
            harness.push(str(number), custom={"priority": number})
            harness.now += S
        harness.push("later", at=format_time(harness.now + S))
        assert harness.fetch_jids(n=2) == ["3", "2"]
        harness.now += 2 * S
        harness.ack("3")
        harness.fail("2")
        [stats] = harness.store.queues(harness.now)
        assert (stats.name, stats.ready, stats.delayed, stats.leased) == ("default", 3, 1, 0)
        assert (stats.pushed, stats.done, stats.failed) == (5, 1, 1)
        assert (stats.oldest, stats.paused, stats.limit, stats.service_seconds) == (NOW, False, None, 2.0)

    def test_queue_stats_use_the_run_time_reported_by_the_worker_instead_of_the_lease_duration(
        self, harness: StoreHarness
    ) -> None:
        """With prefetching, the lease duration overstates a job's run time."""
        for number in range(10):
            harness.push(str(number))
        taken = harness.fetch_jids()
        harness.now += 10 * S
        harness.report(done=[Done(jid, ran=1.0) for jid in taken[:9]], failed=[Failed(taken[9], ran=1.0)])
        [stats] = harness.store.queues(harness.now)
        assert stats.service_seconds == 1.0

    def test_job_list_filters_by_type_queue_jid_and_text(self, harness: StoreHarness) -> None:
        for jid, jobtype, queue in (("a", "mail", "x"), ("b", "mail", "y"), ("c", "report", "x")):
            harness.push(jid, jobtype=jobtype, queue=queue, args=[f"<{jid}>"])
        assert harness.jids("ready", jobtype="mail") == ["a", "b"]
        assert harness.jids("ready", queue="x") == ["a", "c"]
        assert harness.jids("ready", jids=frozenset("bc")) == ["c", "b"]
        assert harness.jids("ready", text="*<c>*") == ["c"]
        assert harness.jids("ready", text="<c>") == []
        assert harness.jids("dead") == []

    def test_invalid_page_cursor_raises_value_error(self, harness: StoreHarness) -> None:
        for after in ("5", "x", "[]", '["a"]', "[-9,1,1]", "[0]", "[0,1,1,1,1,1]", '[0,"a",1]', "[0,{},1]"):
            with pytest.raises(ValueError):
                harness.store.jobs("dead", Filter(), harness.now, after)

    def test_pagination_returns_each_job_once_in_every_state(self, harness: StoreHarness) -> None:
        expected: dict[State, list[str]] = {"ready": [], "scheduled": [], "retries": [], "leased": [], "dead": []}
        for state in ("leased", "retries", "dead", "ready", "scheduled"):
            for number in range(5):
                harness.now += 1
                jid = f"{state}{number}"
                expected[state].append(jid)
                at = {"at": format_time(harness.now + 1000 * S)} if state == "scheduled" else {}
                harness.push(jid, queue="q" if state == "ready" else state, **at)
                if state in ("leased", "retries", "dead"):
                    harness.fetch_jid(state)
                if state == "retries":
                    harness.fail(jid)
                if state == "dead":
                    harness.fail(jid, final=True)
        backwards: list[tuple[State, list[str], Filter]] = [("dead", expected["dead"][::-1], Filter(newest_first=True))]
        for state, jids, job_filter in [*((state, jids, Filter()) for state, jids in expected.items()), *backwards]:
            for limit in (2, 5, 100):
                found = []
                after = None
                pages = 0
                while pages == 0 or after is not None:
                    page = harness.store.jobs(state, job_filter, harness.now, after, limit)
                    assert len(page.jobs) <= limit
                    found += [job.jid for job in page.jobs]
                    after = page.after
                    pages = pages + 1
                    assert pages < 10
                assert found == jids, (state, limit)
        first = harness.store.jobs("dead", Filter(newest_first=True), harness.now, None, 2)
        rest = harness.store.jobs("dead", Filter(newest_first=True), harness.now, first.after)
        assert [job.jid for job in first.jobs + rest.jobs] == expected["dead"][::-1]

    def test_flush_deletes_all_jobs_and_unique_locks(self, harness: StoreHarness) -> None:
        harness.push("leased", custom={"unique_for": 60})
        harness.fetch_jid()
        harness.push("waits")
        harness.push("dead")
        harness.store.kill("dead", harness.now)
        harness.store.flush()
        assert harness.counts() == {}
        harness.ack("leased")
        harness.push("again", custom={"unique_for": 60})
        assert harness.fetch_jid() == "again"
        harness.restart()
        assert harness.counts() == {"leased": 1}

    def test_explain_job_gives_reason_for_each_job_state(self, harness: StoreHarness) -> None:
        assert harness.explain("a") == ""
        harness.push("a", at=format_time(NOW + S), custom={"expires_at": format_time(NOW + S)})
        assert harness.explain("a") == (
            f"waiting: the job is not due before {format_time(NOW + S)}; no live worker fetches from the queue"
        )
        harness.fetch()
        harness.now += S
        assert harness.explain("a") == "waiting: the job has expired and will be dropped instead of being fetched"
        harness.push("b")
        assert harness.explain("b") == "waiting: the job is one of 2 ready jobs in the queue"
        harness.store.pause(["default"], True)
        assert harness.explain("b") == "waiting: the queue is paused"
        harness.store.pause(["default"], False)
        assert harness.fetch_jid() == "b"
        assert (
            harness.explain("b") == f"leased: the job is leased to worker w until {format_time(harness.now + 1800 * S)}"
        )
        harness.store.cancel(["b"], harness.now)
        assert harness.explain("b").endswith("cancellation was requested")
        harness.push("c")
        harness.fetch_jid()
        harness.fail("c")
        assert harness.explain("c").endswith("after failure 1")
        harness.store.kill("c", harness.now)
        assert harness.explain("c") == f"dead: the job has been dead since {format_time(harness.now)}: broke"
