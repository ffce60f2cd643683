"""What hangs on the end of jobs: others like them, results, those that follow, groups; and schedules."""

import json
from typing import Any

import msgspec
import pytest

from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.reports import Done
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.interface import RejectedError
from tests.support.contracts.tasks_bench import NOW, Bench, Contract, S


def job(jobtype: str, **members: Any) -> bytes:
    return json.dumps({"jobtype": jobtype, "args": [], **members}).encode()


class Links(Contract):
    # --- others like it ---

    @pytest.mark.parametrize("until", ["success", "start", "end"])
    def test_unique(self, bench: Bench, until: str) -> None:
        like = {"args": [1], "custom": {"unique_for": 60, "unique_until": until}}
        bench.push("a", **like)
        bench.push("a", **like)  # the same one
        with pytest.raises(RejectedError, match="the unique key is held by job a") as refused:
            bench.push("b", **like)
        assert refused.value.code == "NOTUNIQUE"
        bench.push("other", args=[2], custom=like["custom"])
        bench.push("elsewhere", queue="elsewhere", **like)
        bench.restart()

        def may_come(jid: str) -> bool:
            try:
                bench.push(jid, **like)
            except RejectedError:
                return False
            return True

        assert not may_come("b")
        assert bench.taken() == "a"
        assert may_come("b") is (until == "start")
        bench.ack("a")
        assert may_come("c") is (until == "success")
        if until == "end":
            bench.push("a", **like)  # its producer heard no answer: it is not done twice
            assert "a" not in bench.all_taken()
            bench.now += 60 * S - 1
            assert not may_come("d")
            bench.now += 1
            assert may_come("d")

    def test_one_that_follows_may_be_like_the_one_before(self, bench: Bench) -> None:
        like = {"args": [1], "custom": {"unique_for": 60}}
        then = {"jid": "b", "jobtype": "t", **like}
        bench.push("a", args=[1], custom={**like["custom"], "then": [then]})
        assert bench.taken() == "a"
        bench.ack("a")
        assert bench.taken() == "b"
        with pytest.raises(RejectedError, match="the unique key is held by job b"):
            bench.push("c", **like)

    def test_one_of_many_that_come_together(self, bench: Bench) -> None:
        custom = {"unique_for": 60, "unique_key": "k"}
        answers = bench.push_all(*({"jid": jid, "args": [jid], "custom": custom} for jid in "abc"))
        assert [refused.code if refused else "" for refused in answers] == ["", "NOTUNIQUE", "NOTUNIQUE"]
        assert bench.counts() == {"ready": 1}

    def test_unique_for_no_longer_than_asked(self, bench: Bench) -> None:
        like = {"custom": {"unique_for": 60}}
        bench.push("a", **like)
        bench.now += 60 * S
        bench.push("b", **like)
        assert bench.taken() == "a"
        bench.ack("a")  # gives free what is "b"'s? No:
        with pytest.raises(RejectedError):
            bench.push("c", **like)
        bench.store.discard("b", bench.now)
        bench.push("c", **like)

    # --- results ---

    def test_a_job_is_tracked_to_its_end_and_beyond(self, bench: Bench) -> None:
        def track(jid: str = "a") -> Any:
            told = bench.store.track(jid, bench.now)
            return json.loads(msgspec.json.encode(told))

        assert track() == {"jid": "a", "state": "unknown"}
        bench.push("a", at=format_time(NOW + S), custom={"track": 60})
        assert track() == {"jid": "a", "state": "scheduled"}
        bench.now += S
        assert track()["state"] == "enqueued"
        bench.taken()
        assert track()["state"] == "working"
        bench.store.progress("a", 40, "half\0way", bench.now)
        bench.store.progress("a", None, None, bench.now, bench.now + 90_000)  # more time, and nothing said
        told = track()
        assert (told["state"], told["percent"], told["desc"]) == ("working", 40, "half\0way")
        assert told["updated_at"] == format_time(bench.now)
        bench.fail("a", retry_in=0)
        told = track()
        assert told["state"] == "failed" and told["failure"]["message"] == "broke"
        bench.taken()
        bench.now += S
        bench.ack("a", result={"x": ["\0", 1.5]})
        assert "a" in bench.store.ended
        bench.restart()
        told = track()
        assert (told["state"], told["result"], told["updated_at"]) == (
            "success",
            {"x": ["\0", 1.5]},
            format_time(bench.now),
        )
        bench.now += 60 * S
        assert track() == {"jid": "a", "state": "unknown"}

    def test_other_ends_of_tracked_jobs(self, bench: Bench) -> None:
        bench.push("gone", retry=0, custom={"track": 1})
        bench.taken()
        bench.fail("gone")
        told = bench.store.track("gone", bench.now)
        assert told.state == "dead" and told.failure is not None and told.failure["errtype"] == "E"
        bench.push("dead", retry=-1, custom={"track": 1})
        bench.taken()
        bench.fail("dead")
        assert bench.store.track("dead", bench.now).state == "dead"
        bench.push("cancelled", custom={"track": 1})
        bench.store.cancel(["cancelled"], bench.now)
        assert bench.store.track("cancelled", bench.now).state == "cancelled"

    def test_progress_of_what_does_not_run_is_nothing(self, bench: Bench) -> None:
        bench.push("a")
        for jid in ("a", "none"):
            bench.store.progress(jid, 10, None, bench.now)
            assert bench.store.track(jid, bench.now).percent is None
        bench.taken()
        bench.store.progress("a", 10, None, bench.now)
        assert bench.store.track("a", bench.now).percent == 10
        bench.ack("a", result=1)
        assert bench.store.track("a", bench.now).state == "unknown"  # it was not to be tracked

    # --- chains ---

    def test_jobs_that_follow_one_another(self, bench: Bench) -> None:
        then = [
            {"jid": "2", "jobtype": "two", "args": ["x"], "queue": "q", "custom": {"takes_result": True, "mine": 1}},
            {"jobtype": "three", "args": [], "custom": {"takes_result": True}},
            {"jid": "4", "jobtype": "four", "args": [4]},
        ]
        bench.push("1", custom={"then": then})
        assert bench.taken() == "1" and bench.counts() == {"leased": 1}
        bench.ack("1", result={"r": "\0"})
        got = bench.fetch("q")
        assert got is not None and (got["jid"], got["args"], got["custom"]["mine"]) == ("2", [{"r": "\0"}, "x"], 1)
        bench.ack("2")
        got = bench.fetch()
        assert got is not None and (got["jobtype"], got["args"]) == ("three", [None])
        bench.ack(got["jid"], result=5)
        got = bench.fetch()
        assert got is not None and (got["jid"], got["args"]) == ("4", [4])
        bench.ack("4")
        bench.ack("1")  # once more: nothing comes of it
        assert bench.counts() == {}

    def test_nothing_follows_what_is_not_done(self, bench: Bench) -> None:
        then = [{"jid": "2", "jobtype": "two", "args": []}]
        for jid in ("fails", "goes"):
            bench.push(jid, retry=0, custom={"then": then})
        assert bench.all_taken() == ["fails", "goes"]
        bench.fail("fails")
        bench.store.cancel(["goes"], bench.now)
        bench.release("goes")
        assert bench.counts() == {}

    def test_one_that_may_not_follow_is_dead(self, bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
        like = {"unique_for": 60, "unique_key": "k"}
        bench.push("x", custom=like)
        then = [{"jid": "b", "jobtype": "t", "args": [], "custom": {**like, "track": 60}}]
        bench.push("a", custom={"then": then})
        assert bench.all_taken() == ["x", "a"]
        bench.ack("a")
        assert bench.counts() == {"leased": 1, "dead": 1} and "b" in bench.store.ended
        told = bench.store.track("b", bench.now)
        assert told.state == "dead" and told.failure is not None
        assert (told.failure["errtype"], told.failure["message"]) == (
            "NotUnique",
            "could not be enqueued: the unique key is held by job x",
        )
        assert "job b (t) is dead: could not be enqueued" in caplog.text
        bench.restart()
        bench.ack("x")
        bench.store.requeue("b", bench.now)
        assert bench.taken() == "b"

    def test_of_two_alike_that_follow_at_the_same_time_one_is_dead(self, bench: Bench) -> None:
        like = {"unique_for": 60, "unique_key": "k"}
        for jid in "ab":
            bench.push(jid, custom={"then": [{"jid": f"{jid}2", "jobtype": "t", "args": [], "custom": like}]})
        assert bench.all_taken() == ["a", "b"]
        bench.report(done=[Done("a"), Done("b")])
        assert bench.jids("dead") == ["b2"] and bench.all_taken() == ["a2"]

    def test_step_whose_id_is_in_use_does_not_replace_that_job(self, bench: Bench) -> None:
        like = {"unique_for": 60, "unique_key": "k"}
        bench.push("x", custom=like)
        bench.push("a", custom={"then": [{"jid": "b", "jobtype": "t", "args": [], "custom": like}]})
        bench.push("b")
        assert bench.all_taken(n=2) == ["x", "a"]
        bench.ack("a")
        assert bench.counts() == {"leased": 1, "ready": 1, "dead": 1} and bench.taken() == "b"

    # --- groups ---

    def test_a_callback_that_may_not_come_is_dead(self, bench: Bench) -> None:
        like = {"unique_for": 60, "unique_key": "k"}
        bench.push("x", jobtype="success", custom=like)
        success = job("success", custom=like)  # without a jid: it has another each time it is made
        bench.store.open_group(Group("g", bench.now, success=success), bench.now)
        bench.store.commit_group("g", bench.now)
        assert bench.counts() == {"ready": 1, "dead": 1}
        [dead] = bench.jobs("dead")
        assert dead.jobtype == "success" and dead.failure is not None and dead.failure.errtype == "NotUnique"

    def test_a_member_that_may_not_follow_has_ended(self, bench: Bench) -> None:
        like = {"unique_for": 60, "unique_key": "k"}
        group = Group("g", bench.now, "", job("complete", jid="complete"), job("success", jid="success"))
        bench.store.open_group(group, bench.now)
        then = [{"jid": "a2", "jobtype": "t", "args": [], "custom": like}]
        bench.push("x", custom=like)
        bench.push("a", custom={"bid": "g", "then": then})
        bench.store.commit_group("g", bench.now)
        assert bench.all_taken() == ["x", "a"]
        bench.ack("a")
        assert bench.all_taken() == ["complete"]
        bench.store.requeue("a2", bench.now)
        assert bench.taken() == "a2"
        bench.ack("a2")
        assert bench.all_taken() == ["success"]

    def test_a_callback_comes_whatever_became_of_the_batch_it_names(self, bench: Bench) -> None:
        for bid, outer in (("closed", "closed"), ("g", "closed"), ("h", "none")):
            success = job("success", jid=f"after {bid}", custom={"bid": outer})
            bench.store.open_group(Group(bid, bench.now, success=success), bench.now)
            bench.store.commit_group(bid, bench.now)
            assert bench.taken() == f"after {bid}"
            bench.ack(f"after {bid}")
        told = bench.store.group("closed")
        assert told is not None and (told.total, told.ended, told.done) == (2, 2, 2)

    def test_a_group_calls_back_when_all_are_done(self, bench: Bench) -> None:
        group = Group("g", bench.now, "two", job("complete", jid="complete"), job("success", jid="success"))
        bench.store.open_group(group, bench.now)
        for jid in "ab":
            bench.push(jid, custom={"bid": "g"})
        assert bench.all_taken() == ["a", "b"]
        bench.ack("a")
        bench.ack("b")
        assert bench.counts() == {}  # more may come
        told = bench.store.group("g")
        assert told is not None and told.status()["total"] == 2 and told.status()["pending"] == 0
        bench.store.commit_group("g", bench.now)
        assert sorted(bench.all_taken()) == ["complete", "success"]
        with pytest.raises(RejectedError, match="its callbacks have been pushed"):
            bench.store.open_group(group, bench.now)
        with pytest.raises(RejectedError, match="there is no open batch g") as refused:
            bench.push("late", custom={"bid": "g"})
        assert refused.value.code == "ERR"
        bench.store.commit_group("g", bench.now)
        assert bench.fetch() is None

    def test_a_dead_member_is_complete_and_no_success_before_it_is_done(self, bench: Bench) -> None:
        group = Group("g", bench.now, "", job("complete", jid="complete"), job("success", jid="success"))
        bench.store.open_group(group, bench.now)
        bench.push("a", custom={"bid": "g"})
        bench.push("b", retry=-1, custom={"bid": "g"})
        bench.store.commit_group("g", bench.now)
        assert bench.all_taken() == ["a", "b"]
        bench.fail("b")
        assert bench.fetch() is None
        bench.ack("a")
        assert bench.taken() == "complete" and bench.fetch() is None
        told = bench.store.group("g")
        assert told is not None and told.status()["failed"] == 1
        bench.restart()
        bench.store.requeue("b", bench.now)
        assert bench.taken() == "b"
        bench.ack("b")
        assert bench.taken() == "success" and bench.fetch() is None

    def test_a_group_that_gathers_results(self, bench: Bench) -> None:
        last = job("sum", jid="sum", args=["and"], custom={"takes_result": True})
        bench.store.open_group(Group("g", bench.now, success=last, collects_results=True), bench.now)
        for jid in "abcd":
            bench.push(jid, custom={"bid": "g"})
        bench.store.commit_group("g", bench.now)
        assert bench.all_taken() == list("abcd")
        for jid, result in (("c", 3), ("a", {"x": "\0"}), ("d", None)):
            bench.ack(jid, result=result)
        bench.restart()
        bench.ack("b")
        got = bench.fetch()
        assert got is not None and got["args"] == [[{"x": "\0"}, None, 3, None], "and"]

    def test_jobs_that_follow_one_another_are_one_member(self, bench: Bench) -> None:
        last = job("sum", jid="sum", custom={"takes_result": True})
        group = Group("g", bench.now, "", job("complete", jid="complete"), last, collects_results=True)
        bench.store.open_group(group, bench.now)
        then = [json.loads(job("t", jid=jid, retry=-1)) for jid in ("a2", "a3")]
        bench.push("a1", custom={"bid": "g", "then": then})
        bench.push("b", custom={"bid": "g"})
        bench.store.commit_group("g", bench.now)
        assert bench.all_taken() == ["a1", "b"]
        bench.ack("b", result="b")
        bench.ack("a1", result=1)
        told = bench.store.group("g")
        assert told is not None and (told.total, told.ended, told.done) == (2, 1, 1)
        bench.restart()
        assert bench.all_taken() == ["a2"]
        bench.ack("a2", result=2)
        assert bench.all_taken() == ["a3"]
        bench.fail("a3")
        assert bench.all_taken() == ["complete"]
        bench.store.requeue("a3", bench.now)
        assert bench.all_taken() == ["a3"]
        bench.ack("a3", result=3)
        got = bench.fetch()
        assert got is not None and (got["jid"], got["args"]) == ("sum", [[3, "b"]])

    def test_members_that_go_otherwise(self, bench: Bench) -> None:
        bench.store.open_group(Group("g", bench.now, complete=job("complete", jid="complete")), bench.now)
        bench.push("cancelled", custom={"bid": "g"})
        bench.push("expired", custom={"bid": "g", "expires_at": format_time(NOW + S)})
        bench.push("dropped", retry=0, custom={"bid": "g"})
        bench.push("discarded", queue="q", custom={"bid": "g"})
        bench.store.commit_group("g", bench.now)
        bench.store.cancel(["cancelled"], bench.now)
        bench.store.remove_queues(["q"])
        bench.now += S
        assert bench.taken() == "dropped"
        assert bench.fetch() is None
        bench.fail("dropped")
        assert bench.taken() == "complete"

    def test_an_empty_group_is_over_at_once(self, bench: Bench) -> None:
        bench.store.open_group(Group("g", bench.now, success=job("success", jid="success")), bench.now)
        bench.store.commit_group("g", bench.now)
        assert bench.taken() == "success"
        with pytest.raises(RejectedError, match="no such batch: none"):
            bench.store.commit_group("none", bench.now)
        assert bench.store.group("none") is None

    def test_a_group_is_opened_again_by_its_members(self, bench: Bench) -> None:
        group = Group("g", bench.now, success=job("success", jid="success"))
        bench.store.open_group(group, bench.now)
        bench.push("a", custom={"bid": "g"})
        bench.store.commit_group("g", bench.now)
        bench.taken()
        bench.store.open_group(Group("g", bench.now), bench.now)
        bench.push("b", custom={"bid": "g"})
        bench.ack("a")
        bench.ack(bench.taken())
        assert bench.fetch() is None
        bench.store.commit_group("g", bench.now)
        assert bench.taken() == "success"

    # --- schedules ---

    def test_schedules(self, bench: Bench) -> None:
        tick = Schedule("tick", msgspec.Raw(job("t", queue="ticks")), every=10)
        bench.store.set_schedule(tick, bench.now)
        bench.later(9.999)
        assert bench.counts() == {}
        for _ in range(2):
            bench.later(0.001)
            at = bench.store.next_at()
            assert at is not None and at <= bench.now + 10 * S
            got = bench.fetch("ticks")
            assert got is not None and got["jid"] == f"cron-tick-{bench.now // S}"
            bench.ack(got["jid"])
            bench.later(9.999)
            assert bench.counts() == {}
        [known] = bench.store.schedules()
        assert (known.name, known.every, known.last) == ("tick", 10, NOW + 20 * S)

    def test_schedules_outlive_a_restart_and_make_up_for_what_was_missed(self, bench: Bench) -> None:
        for name, missed in (("none", 0), ("two", 2)):
            schedule = Schedule(name, msgspec.Raw(job("t")), every=10, missed=missed)
            bench.store.set_schedule(schedule, bench.now)
        bench.store.close()
        bench.now += 55 * S
        bench.start()
        bench.later(0)
        told = sorted(bench.all_taken())
        assert told == [f"cron-none-{NOW // S + 50}", *(f"cron-two-{NOW // S + at}" for at in (30, 40, 50))]
        bench.later(0)
        assert bench.fetch() is None

    def test_schedules_that_change(self, bench: Bench) -> None:
        raw = msgspec.Raw(job("t"))
        bench.store.set_schedule(Schedule("s", raw, every=10), bench.now)
        bench.now += 15 * S
        bench.store.set_schedule(Schedule("s", raw, every=10, missed=5), bench.now)  # its times are the same
        bench.later(0)
        assert bench.taken() == f"cron-s-{NOW // S + 10}"
        bench.ack(f"cron-s-{NOW // S + 10}")
        bench.now += 15 * S
        bench.store.set_schedule(Schedule("s", raw, cron="* * * * *", missed=5), bench.now)
        bench.later(0)
        assert bench.fetch() is None
        bench.store.set_schedule(Schedule("s", raw, cron="* * * * *", paused=True), bench.now)
        bench.later(120)
        assert bench.fetch() is None
        bench.store.set_schedule(Schedule("s", raw, cron="* * * * *", missed=5), bench.now)
        bench.later(29)
        assert bench.fetch() is None  # what came while it was paused is not made up for
        bench.later(1)
        assert bench.fetch() is not None
        assert bench.store.remove_schedule("s") and not bench.store.remove_schedule("s")
        assert bench.store.schedules() == []
