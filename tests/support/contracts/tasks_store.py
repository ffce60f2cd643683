"""What every store of the task queue does, whatever it keeps jobs in.

A test class inherits `StoreContract` and has a fixture `open_store` (`tasks_bench.Open`). Each store that is opened is
closed by the fixture at the end, if the test has not done so.
"""

from typing import Any

import pytest

from fastcore_services.tasks.core.reports import Done, Failed, Released, Report
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.interface import RejectedError
from tests.support.contracts.tasks_bench import NOW, Bench, Contract, Open, S
from tests.support.contracts.tasks_duplicates import Duplicates
from tests.support.contracts.tasks_limits import Limits
from tests.support.contracts.tasks_links import Links
from tests.support.contracts.tasks_operators import Operators
from tests.support.contracts.tasks_steps import Steps


class Jobs(Contract):
    """From push to the end: order, leases, retries."""

    def test_from_push_to_ack(self, bench: Bench) -> None:
        assert bench.fetch() is None
        bench.push("a", args=[1, {"x": "y\0\u20ac"}], mine=5)
        got = bench.fetch()
        assert got is not None and (got["args"], got["mine"]) == ([1, {"x": "y\0\u20ac"}], 5)
        assert bench.counts() == {"leased": 1}
        assert bench.fetch() is None
        bench.ack("a")
        assert bench.counts() == {}
        bench.ack("a")  # its worker did not hear the answer
        assert bench.store.job("a") is None

    def test_a_push_that_is_sent_again_changes_nothing(self, bench: Bench) -> None:
        bench.push_all({"jid": "a", "args": [1]}, {"jid": "a", "args": [2]})
        bench.push("a", args=[3])
        got = bench.fetch()
        assert got is not None and got["args"] == [1]
        bench.push("a")
        assert bench.fetch() is None
        bench.fail("a")
        bench.push("a")
        assert bench.counts() == {"retries": 1}

    def test_order_by_queue_then_priority_then_age(self, bench: Bench) -> None:
        for number, (queue, priority) in enumerate([("b", 128), ("a", 128), ("a", 255), ("a", 128), ("a", 0)]):
            bench.now += 1
            bench.push(str(number), queue=queue, custom={"priority": priority})
        assert [bench.taken("a", "b") for _ in range(5)] == ["2", "1", "3", "4", "0"]
        assert bench.fetch("a", "b") is None

    def test_those_of_one_moment_keep_their_order(self, bench: Bench) -> None:
        jids = [f"{number * 7919 % 1000:03}" for number in range(100)]
        assert bench.push_all(*({"jid": jid} for jid in jids)) == [None] * 100
        assert bench.all_taken(n=60) + bench.all_taken() == jids

    def test_many_at_once_in_order(self, bench: Bench) -> None:
        for number in range(20):
            bench.push(f"b{number}", queue="b")
            bench.push(f"a{number}", queue="a")
        assert bench.all_taken("a", "b", n=30) == [f"a{n}" for n in range(20)] + [f"b{n}" for n in range(10)]
        assert bench.counts() == {"ready": 10, "leased": 30}

    def test_no_more_than_a_megabyte_or_so_at_once(self, bench: Bench) -> None:
        for number in range(8):
            bench.push(str(number), args=["x" * 400_000])
        first = bench.all_taken()
        assert 2 <= len(first) <= 4 and first + bench.all_taken() + bench.all_taken() == [str(n) for n in range(8)]

    def test_low_priorities_do_not_starve(self, bench: Bench) -> None:
        bench.push("low", custom={"priority": 0})
        for number in range(100):
            bench.now += 1
            bench.push(f"high{number}", custom={"priority": 255})
        assert "low" in [bench.taken() for _ in range(32)]

    def test_delays_are_exact(self, bench: Bench) -> None:
        bench.push("b", at=format_time(NOW + 1501))
        bench.push("a", at=format_time(NOW + 1500))
        assert bench.counts() == {"scheduled": 2}
        assert bench.store.next_due(["default"], bench.now) == NOW + 1500
        bench.now = NOW + 1499
        assert bench.fetch() is None
        bench.now = NOW + 1500
        assert bench.taken() == "a" and bench.fetch() is None
        assert bench.store.next_due(["default"], bench.now) == NOW + 1501
        bench.now = NOW + 1501
        assert bench.counts() == {"ready": 1, "leased": 1}
        assert bench.taken() == "b"

    def test_who_waits_is_told_when_there_may_be_something(self, bench: Bench) -> None:
        assert bench.fetch() is None and bench.store.next_due(["default"], bench.now) is None
        bench.push("a")
        due = bench.store.next_due(["other", "default"], bench.now)
        assert due is not None and due <= bench.now
        assert bench.store.next_due(["other"], bench.now) is None
        bench.taken()
        assert bench.fetch() is None and bench.store.next_due(["default"], bench.now) is None
        bench.release("a", delay=5)
        assert bench.store.next_due(["default"], bench.now) == bench.now + 5 * S

    def test_failures_wait_and_come_back_with_their_story(self, bench: Bench) -> None:
        bench.push("a", retry=2)
        for failures, wait in enumerate([15, 16], 1):
            assert bench.taken() == "a"
            bench.fail("a", backtrace=["one", "two"])
            assert bench.counts() == {"retries": 1} and bench.jids("retries") == ["a"]
            bench.later(wait - 0.001)
            assert bench.fetch() is None
            bench.later(0.001)
            assert bench.counts() == {"ready": 1}
            bench.restart()
            assert bench.counts() == {"ready": 1}
            [job] = bench.jobs("ready")
            assert job.failure_info()["retry_count"] == failures - 1
        got = bench.fetch()
        assert got is not None and (got["failure"]["message"], got["failure"]["backtrace"]) == ("broke", ["one", "two"])
        bench.fail("a")
        assert bench.counts() == {"dead": 1} and bench.jids("dead") == ["a"]

    @pytest.mark.parametrize(
        ("members", "told", "left"),
        [
            ({"retry": 0}, {}, {}),
            ({"retry": -1}, {}, {"dead": 1}),
            ({}, {"final": True}, {"dead": 1}),
            ({}, {"retry_in": 0}, {"ready": 1}),
            ({"custom": {"backoff": {"kind": "fixed", "delay": 10, "max_age": 9}}}, {}, {"dead": 1}),
        ],
    )
    def test_what_becomes_of_a_failure(
        self, bench: Bench, members: dict[str, Any], told: dict[str, Any], left: dict[str, int]
    ) -> None:
        bench.push("a", **members)
        bench.taken()
        bench.fail("a", **told)
        assert bench.counts() == left

    def test_what_is_released_waits_as_before(self, bench: Bench) -> None:
        bench.push("a", retry=0)
        bench.taken()
        bench.release("a")
        bench.taken()
        bench.release("a", delay=1.5)
        assert bench.counts() == {"scheduled": 1}
        bench.later(1.5)
        got = bench.fetch()
        assert got is not None and "failure" not in got

    # --- leases ---

    def test_each_lease_has_a_greater_number(self, bench: Bench) -> None:
        tokens = []
        for number in range(4):
            bench.push(str(number))
            got = bench.fetch()
            assert got is not None
            tokens.append(got["custom"]["fencing_token"])
            bench.ack(str(number), token=tokens[-1])
            if number % 2:
                bench.restart()
        assert tokens == sorted(set(tokens))

    def test_job_is_requeued_after_the_workers_last_connection_closes(self, bench: Bench) -> None:
        other = bench.join("other")
        bench.join("other")  # a second connection
        bench.push("a")
        assert bench.taken(worker=other) == "a"
        bench.leave(other)
        assert bench.fetch() is None
        bench.leave(other)
        assert bench.taken() == "a"
        assert "other" not in [worker.wid for worker in bench.store.list_workers(bench.now)]

    def test_a_worker_that_is_silent_is_dead_and_what_it_says_later_is_stale(self, bench: Bench) -> None:
        other = bench.join("other")
        bench.push("a")
        token = (bench.fetch(worker=other) or {})["custom"]["fencing_token"]
        for _ in range(5):
            bench.later(59)
            bench.store.beat(other, bench.now)
        bench.later(59.999)
        assert bench.counts() == {"leased": 1}
        bench.later(0.001)
        with pytest.raises(RejectedError, match="the job was requeued") as refused:
            bench.ack("a", other)
        assert refused.value.code == "STALE"
        third = bench.join("third")
        assert bench.taken(worker=third) == "a"
        for late in (bench.ack, bench.fail):
            with pytest.raises(RejectedError, match="another worker holds the lease"):
                late("a", other)
        bench.ack("a", third)
        assert bench.counts() == {}
        bench.ack("a", other, token=token)  # gone is gone

    def test_a_report_of_an_earlier_lease_of_the_same_worker_is_stale(self, bench: Bench) -> None:
        bench.push("a")
        first = (bench.fetch() or {})["custom"]["fencing_token"]
        bench.release("a")
        second = (bench.fetch() or {})["custom"]["fencing_token"]
        with pytest.raises(RejectedError, match="another worker holds the lease"):
            bench.ack("a", token=first)
        bench.ack("a", token=second)
        assert bench.counts() == {}

    def test_one_report_of_many_jobs(self, bench: Bench) -> None:
        assert bench.push_all(*({"jid": jid} for jid in "abcdef")) == [None] * 6
        assert bench.all_taken(n=5) == list("abcde")
        told = Report([Done(jid) for jid in ("a", "b", "f", "none")], [Failed("c")], [Released("d")])
        refused = bench.store.report(bench.worker, told, bench.now)
        assert {jid: why.code for jid, why in refused.items()} == {"f": "STALE"}
        assert bench.counts() == {"ready": 2, "retries": 1, "leased": 1}

    def test_a_worker_on_two_connections_that_was_thought_dead(self, bench: Bench) -> None:
        old = bench.join("other")
        bench.later(60)
        new = bench.join("other")
        bench.push("a")
        assert bench.taken(worker=old) == "a"  # its first connection was open all the time
        bench.leave(new)
        if bench.store.is_remote:  # A shared store remembers the open connection of a worker that timed out.
            bench.leave(old)
        assert bench.taken(worker=bench.join("w2")) == "a"

    def test_a_worker_may_name_a_shorter_time(self, bench: Bench) -> None:
        quick = bench.store.hello("quick", {}, bench.now, 5 * S)
        bench.push("a")
        bench.taken(worker=quick)
        at = bench.store.next_at()
        assert at is not None and at <= NOW + 5 * S
        bench.later(4.999)
        assert bench.fetch() is None
        bench.later(0.001)
        assert bench.taken() == "a"

    def test_time_to_work_is_over(self, bench: Bench) -> None:
        bench.push("a", reserve_for=60, retry=1)
        bench.push("b", reserve_for=60)
        assert bench.all_taken() == ["a", "b"]
        bench.later(30)
        bench.store.beat(bench.worker, bench.now)
        bench.store.progress("b", None, None, bench.now, reserve_until=bench.now + 40 * S)
        bench.later(30)
        assert bench.counts() == {"retries": 1, "leased": 1}
        [job] = bench.jobs("retries")
        assert job.failure is not None and job.failure.errtype == "ReservationExpired"
        bench.later(10)
        assert bench.counts() == {"retries": 2}

    def test_an_earlier_lease_does_not_end_a_later_one(self, bench: Bench) -> None:
        bench.push("a", reserve_for=60)
        bench.taken()
        bench.fail("a", retry_in=0)
        bench.later(30)
        bench.store.beat(bench.worker, bench.now)
        assert bench.taken() == "a"
        bench.later(30)
        assert bench.counts() == {"leased": 1}

    def test_a_job_that_kills_its_workers_is_dead_with_evidence(self, open_store: Open) -> None:
        bench = Bench(open_store, crashes_max=3)
        bench.push("poison")
        for number in range(3):
            victim = bench.join(f"v{number}")
            assert bench.taken(worker=victim) == "poison"
            bench.leave(victim)
        assert bench.counts() == {"dead": 1}
        [job] = bench.jobs("dead")
        assert job.crashes == 3 and job.failure is not None
        assert (job.failure.errtype, "v2" in job.failure.message) == ("WorkerLost", True)

    def test_who_gives_notice_is_not_blamed(self, open_store: Open) -> None:
        bench = Bench(open_store, crashes_max=1)
        bench.push("a")
        leaving = bench.join("leaving")
        bench.join("leaving")  # on two connections; it gives notice once
        bench.taken(worker=leaving)
        bench.leave(leaving, graceful=True)
        assert bench.taken() == "a"

    def test_leases_outlive_a_restart(self, bench: Bench) -> None:
        bench.push("a")
        bench.push("b")
        worker = bench.join("other")
        taken = {bench.taken(worker=worker), bench.taken(worker=worker)}
        bench.restart()
        assert bench.fetch() is None and bench.counts() == {"leased": 2}
        again = bench.join("other")  # reconnects, and is done with one
        bench.ack("a", again)
        bench.leave(again)
        if bench.store.is_remote:  # Its session with the stopped broker lasts for the full timeout.
            bench.later(40)
        assert bench.taken() == "b" and taken == {"a", "b"}
        bench.restart()
        bench.later(60)  # nobody came back
        assert bench.counts() == {"ready": 1}

    def test_quiet_workers_get_nothing(self, bench: Bench) -> None:
        bench.push("a")
        bench.store.signal_worker("w", "quiet")
        assert bench.fetch() is None
        assert bench.taken(worker=bench.join("other")) == "a"

    def test_terminate_signal_is_final(self, bench: Bench) -> None:
        for state in ("quiet", "terminate", "quiet"):
            bench.store.signal_worker("w", state)
        bench.store.beat(bench.worker, bench.now)
        assert bench.worker.state == "terminate"

    # --- ends that are nobody's work ---

    def test_expired_jobs_are_never_handed_out(self, bench: Bench) -> None:
        bench.push("a", custom={"expires_at": format_time(NOW + S)})
        bench.push("b")
        bench.now += S
        assert bench.taken() == "b"
        assert bench.counts() == {"leased": 1}

    def test_cancel(self, bench: Bench) -> None:
        for jid in ("runs", "fails", "lost", "waits"):
            bench.push(jid)
        other = bench.join("other")
        assert [bench.taken(), bench.taken(), bench.taken(worker=other)] == ["runs", "fails", "lost"]
        told = bench.store.cancel(["runs", "fails", "lost", "waits", "none"], bench.now)
        assert told == {"runs": "told", "fails": "told", "lost": "told", "waits": "cancelled", "none": "unknown"}
        assert bench.store.beat(bench.worker, bench.now) == ["fails", "runs"]
        bench.ack("runs")  # it was too late
        bench.fail("fails", retry_in=0)
        bench.leave(other)
        assert bench.counts() == {}
        assert bench.store.beat(bench.worker, bench.now) == []

    def test_full(self, open_store: Open) -> None:
        bench = Bench(open_store, jobs_max=2)
        bench.push("a")
        bench.push("b")
        with pytest.raises(RejectedError) as refused:
            bench.push("c")
        assert refused.value.code == "FULL"
        bench.push("a")  # it is there
        bench.ack(bench.taken())
        bench.push("c")

    def test_the_dead_are_forgotten_in_time(self, open_store: Open) -> None:
        bench = Bench(open_store, dead_days=1)
        bench.push("a", retry=-1)
        bench.taken()
        bench.fail("a")
        bench.later(86_399)
        assert bench.counts() == {"dead": 1}
        bench.later(61)  # it is looked for them once a minute
        assert bench.counts() == {}


class StoreContract(Jobs, Links, Steps, Limits, Operators, Duplicates):
    """All of it."""
