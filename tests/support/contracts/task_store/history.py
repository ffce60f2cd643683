"""Contract tests of what a store reports about finished jobs, and of its job counts."""

from typing import Any

import pytest

from fastcore_client._shared.masking import MASKED, SECRET_PREFIX
from fastcore_services.tasks.core.finished import TEXT_BYTES_MAX, FinishedJob, Outcome
from fastcore_services.tasks.core.reports import Done
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.interface import STATES, Filter, count_states
from tests.support.contracts.task_store.harness import NOW, Contract, OpenStore, S, StoreHarness


def finished(harness: StoreHarness, jid: str) -> FinishedJob | None:
    return harness.store.finished(harness.store.track(jid, harness.now), harness.now)


def history(harness: StoreHarness, outcome: Outcome | None = None, **filters: Any) -> list[str]:
    return [job.jid for job in harness.store.history(Filter(**filters), outcome, harness.now).jobs]


def run_jobs(harness: StoreHarness, *jids: str, **members: Any) -> None:
    harness.push_all(*({"jid": jid, **members} for jid in jids))
    harness.report(done=[Done(jid) for jid in harness.fetch_jids(n=len(jids))])


class History(Contract):
    @pytest.mark.parametrize(("track", "history_max"), [(0, 100), (600, 0)])
    def test_jobs_are_described_after_every_kind_of_end_and_a_restart(
        self, open_store: OpenStore, track: int, history_max: int
    ) -> None:
        harness = StoreHarness(open_store, history_max=history_max)

        def push(jid: str, custom: dict[str, Any] | None = None, **members: Any) -> None:
            harness.push(
                jid, jobtype="mail", queue=jid, args=[jid], custom={"track": track, **(custom or {})}, **members
            )

        for jid in ("success", "stopped", "released", "cancelled", "discarded", "removed"):
            push(jid)
        push("failed", retry=0)
        push("expired", {"expires_at": format_time(NOW + S)})
        for jid in ("success", "stopped", "released", "failed"):
            harness.fetch(jid)
        harness.now += 2 * S
        harness.fail("success", retry_in=0)
        harness.fetch("success")
        harness.now += S
        harness.report(done=[Done("success", ran=0.25)])
        harness.store.cancel(["stopped", "released", "cancelled"], harness.now)
        harness.fail("stopped")
        harness.release("released")
        harness.fail("failed")
        assert harness.fetch("expired") is None
        harness.store.discard("discarded", harness.now)
        harness.store.remove_queues(["removed"])
        harness.restart()
        expected = {
            "success": ("success", 2, NOW + 2 * S, 250, "w", "broke"),
            "stopped": ("cancelled", 1, NOW, 3 * S, "w", "broke"),
            "released": ("cancelled", 1, NOW, 3 * S, "w", None),
            "failed": ("failed", 1, NOW, 3 * S, "w", "broke"),
            "cancelled": ("cancelled", 0, 0, None, "", None),
            "expired": ("expired", 0, 0, None, "", None),
            "discarded": ("discarded", 0, 0, None, "", None),
            "removed": ("discarded", 0, 0, None, "", None),
        }
        for jid, fields in expected.items():
            job = finished(harness, jid)
            assert job is not None, jid
            error = job.failure and job.failure.message
            assert (job.outcome, job.attempts, job.started, job.run_ms, job.wid, error) == fields, jid
            assert (job.jobtype, job.queue, job.created, job.finished) == ("mail", jid, NOW, NOW + 3 * S)
            assert f'["{jid}"]' in job.members
        assert sorted(history(harness)) == (sorted(expected) if history_max else [])
        harness.advance(601 if track else 86_400)
        assert finished(harness, "success") is None and history(harness) == []

    def test_workflow_steps_are_described_without_the_history(self, open_store: OpenStore) -> None:
        harness = StoreHarness(open_store, history_max=0)
        steps = [{"job": {"jid": jid, "jobtype": "step", "args": [7]}} for jid in "ab"]
        harness.push("w", jobtype="fastcore.workflow", args=[*steps, {"join": [0, 1]}])
        harness.fetch_many(1)
        harness.now += S
        harness.ack("a", result=5)
        harness.store.cancel(["w"], harness.now)
        harness.restart()
        first = finished(harness, "a")
        second = finished(harness, "b")
        assert first is not None and (first.outcome, first.workflow, first.run_ms) == ("success", "w", S)
        assert second is not None and (second.outcome, second.attempts) == ("cancelled", 0) and "[7]" in second.members

    def test_history_keeps_the_newest_jobs_and_can_be_searched(self, open_store: OpenStore) -> None:
        harness = StoreHarness(open_store, history_max=120)
        run_jobs(harness, *(f"old{number}" for number in range(5)))
        harness.advance(1)
        jids = [str(number) for number in range(150)]
        run_jobs(harness, *jids)
        harness.push("dead", jobtype="other", args=["needle"])
        harness.store.kill("dead", harness.now)
        assert history(harness, "discarded") == []
        harness.store.discard("dead", harness.now)
        listed = list[str]()
        after = None
        while not listed or after:
            page = harness.store.history(Filter(), None, harness.now, after, 50)
            listed = listed + [job.jid for job in page.jobs]
            after = page.after
        assert listed == ["dead", *jids[:30:-1]] and finished(harness, "old4") is None
        assert history(harness, "discarded") == history(harness, jobtype="other") == ["dead"]
        assert history(harness, text="*needle*") == ["dead"] and history(harness, queue="other") == []
        for cursor in ("x", "-1:a", f"{1 << 63}:a", "1:\0"):
            with pytest.raises(ValueError):
                harness.store.history(Filter(), None, harness.now, cursor)
        run_jobs(harness, "buffered")
        harness.store.flush()
        assert history(harness) == []

    def test_history_has_no_secrets_or_large_arguments_and_follows_a_reused_id(self, harness: StoreHarness) -> None:
        run_jobs(harness, "a", args=[SECRET_PREFIX + "c2VjcmV0"], custom={"track": 600})
        job = finished(harness, "a")
        assert job is not None and MASKED in job.members and not job.members_truncated
        harness.now += 1
        run_jobs(harness, "a", args=["x" * 100_000])
        job = finished(harness, "a")
        assert job is not None and len(job.members) == TEXT_BYTES_MAX and job.members_truncated
        assert history(harness) == ["a"]
        harness.push("a")
        assert finished(harness, "a") is None


class JobCounts(Contract):
    def test_totals_queues_and_listings_agree_for_every_reason_to_wait(self, harness: StoreHarness) -> None:
        rate = {"limit": {"key": "r", "rate": 1, "per": 60}}
        one = {"limit": {"key": "c", "concurrency": 1}}
        harness.push("retry", queue="mixed", custom={"limit": {"key": "other", "concurrency": 1}})
        harness.fetch("mixed")
        harness.fail("retry", retry_in=100)
        harness.push("later", queue="mixed", at=format_time(NOW + 100 * S))
        harness.push("later-limited", queue="mixed", at=format_time(NOW + 100 * S), custom=one)
        for queue, custom in (("rate", rate), ("concurrency", one), ("paused", {})):
            harness.push_all(*({"jid": f"{queue}{number}", "queue": queue, "custom": custom} for number in range(5)))
        harness.push("tracked", queue="paused", custom={"track": 60})
        harness.store.pause(["paused"], True)
        assert len(harness.fetch_many(20, "rate", "concurrency", "paused")) == 2
        for _ in range(2):
            queues = harness.store.queues(harness.now)
            counts = harness.store.counts(harness.now)
            assert counts == {"ready": 6, "held_back": 8, "scheduled": 2, "retries": 1, "leased": 2, "dead": 0}
            assert counts == count_states(queues, 0) == {state: len(harness.jids(state)) for state in STATES}
            for queue in queues:
                listed = {state: len(harness.jids(state, queue=queue.name)) for state in STATES}
                assert count_states([queue], 0) == listed, queue.name
            for jid in ("rate1", "rate4", "concurrency4", "paused1", "later-limited"):
                explanation = harness.store.explain(jid, harness.now) or {}
                assert explanation.get("held_back", False) == (jid in harness.jids("held_back")), jid
            harness.restart()
            assert harness.fetch_many(20, "rate", "concurrency") == []
        harness.now += 60 * S
        assert (harness.counts()["ready"], harness.counts()["held_back"]) == (7, 7)

    def test_wildcard_selects_a_queue_whose_jobs_have_never_been_ready(self, harness: StoreHarness) -> None:
        harness.push("a", queue="q", at=format_time(NOW + S), custom={"limit": {"key": "c", "concurrency": 1}})
        harness.store.remove_queues(["*"])
        assert harness.counts() == {}
