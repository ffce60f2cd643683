"""Store contract: uniqueness, result tracking, chains and schedules."""

import json
from typing import Any

import msgspec
import pytest

from fastcore_services.tasks.core.cron import Schedule, run_id
from fastcore_services.tasks.core.reports import Done
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.interface import RejectedError
from tests.support.contracts.task_store.harness import NOW, Contract, S, StoreHarness
from tests.support.contracts.task_store.workflow_graphs import job as step
from tests.support.contracts.task_store.workflow_graphs import submit


def job(jobtype: str, **members: Any) -> bytes:
    return json.dumps({"jobtype": jobtype, "args": [], **members}).encode()


class Workflows(Contract):
    # --- uniqueness ---

    @pytest.mark.parametrize("until", ["success", "start", "end"])
    def test_unique_lock_is_released_according_to_unique_until_option(self, harness: StoreHarness, until: str) -> None:
        unique = {"args": [1], "custom": {"unique_for": 60, "unique_until": until}}
        harness.push("a", **unique)
        harness.push("a", **unique)  # Resending the same job is not a conflict.
        with pytest.raises(RejectedError, match="the unique key is held by job a") as refused:
            harness.push("b", **unique)
        assert refused.value.code == "NOTUNIQUE"
        harness.push("other", args=[2], custom=unique["custom"])
        harness.push("elsewhere", queue="elsewhere", **unique)
        harness.restart()

        def is_accepted(jid: str) -> bool:
            try:
                harness.push(jid, **unique)
            except RejectedError:
                return False
            return True

        assert not is_accepted("b")
        assert harness.fetch_jid() == "a"
        assert is_accepted("b") is (until == "start")
        harness.ack("a")
        assert is_accepted("c") is (until == "success")
        if until == "end":
            harness.push("a", **unique)  # A resent push must not run the job twice.
            assert "a" not in harness.fetch_jids()
            harness.now += 60 * S - 1
            assert not is_accepted("d")
            harness.now += 1
            assert is_accepted("d")

    def test_next_job_in_a_chain_can_reuse_the_unique_key_of_the_finished_job(self, harness: StoreHarness) -> None:
        unique: dict[str, Any] = {"unique_for": 60, "unique_key": "k"}
        submit(harness, step("a", **unique), step("b", 0, **unique))
        assert harness.fetch_jid() == "a"
        harness.ack("a")
        assert harness.fetch_jid() == "b"
        with pytest.raises(RejectedError, match="the unique key is held by job b"):
            harness.push("c", custom=unique)

    def test_bulk_push_of_jobs_sharing_a_unique_key_accepts_only_the_first(self, harness: StoreHarness) -> None:
        custom = {"unique_for": 60, "unique_key": "k"}
        errors = harness.push_all(*({"jid": jid, "args": [jid], "custom": custom} for jid in "abc"))
        assert [refused.code if refused else "" for refused in errors] == ["", "NOTUNIQUE", "NOTUNIQUE"]
        assert harness.counts() == {"ready": 1}

    def test_unique_lock_expires_after_unique_for_seconds(self, harness: StoreHarness) -> None:
        unique = {"custom": {"unique_for": 60}}
        harness.push("a", **unique)
        harness.now += 60 * S
        harness.push("b", **unique)
        assert harness.fetch_jid() == "a"
        harness.ack("a")  # This must not release the lock that "b" now holds.
        with pytest.raises(RejectedError):
            harness.push("c", **unique)
        harness.store.discard("b", harness.now)
        harness.push("c", **unique)

    # --- results ---

    def test_job_tracking_reports_each_state_and_keeps_result_until_expiry(self, harness: StoreHarness) -> None:
        def track(jid: str = "a") -> Any:
            info = harness.store.track(jid, harness.now)
            return json.loads(msgspec.json.encode(info))

        assert track() == {"jid": "a", "state": "unknown"}
        harness.push("a", at=format_time(NOW + S), custom={"track": 60})
        assert track() == {"jid": "a", "state": "scheduled"}
        harness.now += S
        assert track()["state"] == "enqueued"
        harness.fetch_jid()
        assert track()["state"] == "working"
        harness.store.progress("a", 40, "half\0way", harness.now)
        # Extend the lease without changing the progress.
        harness.store.progress("a", None, None, harness.now, harness.now + 90_000)
        info = track()
        assert (info["state"], info["percent"], info["desc"]) == ("working", 40, "half\0way")
        assert info["updated_at"] == format_time(harness.now)
        harness.fail("a", retry_in=0)
        info = track()
        assert info["state"] == "failed" and info["failure"]["message"] == "broke"
        harness.fetch_jid()
        harness.now += S
        harness.ack("a", result={"x": ["\0", 1.5]})
        assert "a" in harness.store.ended
        harness.restart()
        info = track()
        assert (info["state"], info["result"], info["updated_at"]) == (
            "success",
            {"x": ["\0", 1.5]},
            format_time(harness.now),
        )
        harness.now += 60 * S
        assert track() == {"jid": "a", "state": "unknown"}

    def test_job_tracking_reports_dead_and_cancelled_jobs(self, harness: StoreHarness) -> None:
        harness.push("gone", retry=0, custom={"track": 1})
        harness.fetch_jid()
        harness.fail("gone")
        info = harness.store.track("gone", harness.now)
        assert info.state == "dead" and info.failure is not None and info.failure["errtype"] == "E"
        harness.push("dead", retry=-1, custom={"track": 1})
        harness.fetch_jid()
        harness.fail("dead")
        assert harness.store.track("dead", harness.now).state == "dead"
        harness.push("cancelled", custom={"track": 1})
        harness.store.cancel(["cancelled"], harness.now)
        assert harness.store.track("cancelled", harness.now).state == "cancelled"

    def test_progress_is_ignored_unless_job_is_running(self, harness: StoreHarness) -> None:
        harness.push("a")
        for jid in ("a", "none"):
            harness.store.progress(jid, 10, None, harness.now)
            assert harness.store.track(jid, harness.now).percent is None
        harness.fetch_jid()
        harness.store.progress("a", 10, None, harness.now)
        assert harness.store.track("a", harness.now).percent == 10
        harness.ack("a", result=1)
        assert harness.store.track("a", harness.now).state == "unknown"  # The job has no `track` option.

    # --- unique steps ---

    def test_next_job_in_a_chain_is_dead_lettered_if_another_job_holds_its_unique_key(
        self, harness: StoreHarness, caplog: pytest.LogCaptureFixture
    ) -> None:
        unique = {"unique_for": 60, "unique_key": "k"}
        harness.push("x", custom=unique)
        submit(harness, step("a"), step("b", 0, unique_for=60, unique_key="k", track=60))
        assert harness.fetch_jids() == ["x", "a"]
        harness.ack("a")
        assert harness.counts() == {"leased": 1, "dead": 1} and "b" in harness.store.ended
        info = harness.store.track("b", harness.now)
        assert info.state == "dead" and info.failure is not None
        assert (info.failure["errtype"], info.failure["message"]) == (
            "NotUnique",
            "could not be enqueued: the unique key is held by job x",
        )
        assert "job b (t) is dead: could not be enqueued" in caplog.text
        harness.restart()
        harness.ack("x")
        harness.store.requeue("b", harness.now)
        assert harness.fetch_jid() == "b"

    def test_when_two_chains_enqueue_jobs_with_the_same_unique_key_one_runs_and_the_other_is_dead_lettered(
        self, harness: StoreHarness
    ) -> None:
        for jid in "ab":
            submit(harness, step(jid), step(f"{jid}2", 0, unique_for=60, unique_key="k"), id=f"w{jid}")
        assert harness.fetch_jids() == ["a", "b"]
        harness.report(done=[Done("a"), Done("b")])
        assert harness.jids("dead") == ["b2"] and harness.fetch_jids() == ["a2"]

    def test_chain_step_whose_id_is_in_use_does_not_replace_the_existing_job(self, harness: StoreHarness) -> None:
        unique = {"unique_for": 60, "unique_key": "k"}
        harness.push("x", custom=unique)
        submit(harness, step("a"), step("b", 0, unique_for=60, unique_key="k"))
        harness.push("b")
        assert harness.fetch_jids(n=2) == ["x", "a"]
        harness.ack("a")
        assert harness.counts() == {"leased": 1, "ready": 1, "dead": 1} and harness.fetch_jid() == "b"

    # --- schedules ---

    def test_interval_schedule_enqueues_one_job_per_tick(self, harness: StoreHarness) -> None:
        tick = Schedule("tick", msgspec.Raw(job("t", queue="ticks")), every=10)
        harness.store.set_schedule(tick, harness.now)
        harness.advance(9.999)
        assert harness.counts() == {}
        for _ in range(2):
            harness.advance(0.001)
            at = harness.store.next_at()
            assert at is not None and at <= harness.now + 10 * S
            got = harness.fetch("ticks")
            assert got is not None and got["jid"] == run_id("tick", harness.now // S * S)
            harness.ack(got["jid"])
            harness.advance(9.999)
            assert harness.counts() == {}
        [stored] = harness.store.schedules()
        assert (stored.name, stored.every, stored.last) == ("tick", 10, NOW + 20 * S)

    def test_schedules_survive_restart_and_catch_up_missed_ticks(self, harness: StoreHarness) -> None:
        for name, missed in (("none", 0), ("two", 2)):
            schedule = Schedule(name, msgspec.Raw(job("t")), every=10, missed=missed)
            harness.store.set_schedule(schedule, harness.now)
        harness.store.close()
        harness.now += 55 * S
        harness.start()
        harness.advance(0)
        jids = sorted(harness.fetch_jids())
        assert jids == sorted([run_id("none", NOW + 50 * S), *(run_id("two", NOW + at * S) for at in (30, 40, 50))])
        harness.advance(0)
        assert harness.fetch() is None

    def test_latest_run_counts_as_missed_if_it_is_long_overdue(self, harness: StoreHarness) -> None:
        for name, missed in (("none", 0), ("one", 1)):
            harness.store.set_schedule(Schedule(name, msgspec.Raw(job("t")), every=3600, missed=missed), harness.now)
        latest = harness.now // S + 3 * 3600
        harness.advance(3 * 3600 + 600)
        assert harness.jids("ready") == [run_id("one", latest * S)]
        assert [schedule.last for schedule in harness.store.schedules()] == [latest * S] * 2

    def test_changing_when_a_schedule_runs_discards_missed_runs_but_other_edits_keep_them(
        self, harness: StoreHarness
    ) -> None:
        raw = msgspec.Raw(job("t"))
        harness.store.set_schedule(Schedule("s", raw, every=10), harness.now)
        harness.now += 15 * S
        harness.store.set_schedule(Schedule("s", raw, every=10, missed=5), harness.now)  # The interval is unchanged.
        harness.advance(0)
        assert harness.fetch_jid() == run_id("s", NOW + 10 * S)
        harness.ack(run_id("s", NOW + 10 * S))
        harness.now += 15 * S
        harness.store.set_schedule(Schedule("s", raw, cron="* * * * *", missed=5), harness.now)
        harness.advance(0)
        assert harness.fetch() is None
        harness.store.set_schedule(Schedule("s", raw, cron="* * * * *", paused=True), harness.now)
        harness.advance(120)
        assert harness.fetch() is None
        harness.store.set_schedule(Schedule("s", raw, cron="* * * * *", missed=5), harness.now)
        harness.advance(29)
        assert harness.fetch() is None  # Ticks during the pause are skipped.
        harness.advance(1)
        assert harness.fetch() is not None
        assert harness.store.remove_schedule("s", harness.now) and not harness.store.remove_schedule("s", harness.now)
        assert harness.store.schedules() == []
