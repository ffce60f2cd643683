"""Limits on how many jobs run and start, by key and by queue."""

from typing import Any

from fastcore_services.tasks.core.limits import Limit
from tests.support.contracts.tasks_bench import Bench, Contract, S


def limited(key: str, **limit: Any) -> dict[str, Any]:
    return {"limit": {"key": key, **limit}}


class Limits(Contract):
    def test_so_many_of_a_key_run_at_once(self, bench: Bench) -> None:
        for number in range(4):
            bench.push(f"k{number}", queue="ab"[number % 2], custom=limited("k", concurrency=2))
        bench.push("free", queue="b")
        got = bench.all_taken("a", "b")
        assert len(got) == 3 and got[0] == "k0" and "free" in got and bench.fetch("a", "b") is None
        bench.ack("k0")
        got.append(bench.taken("a", "b"))
        assert bench.fetch("a", "b") is None
        bench.fail(got[-1], retry_in=60)
        got.append(bench.taken("a", "b"))
        assert sorted(got) == ["free", "k0", "k1", "k2", "k3"]
        bench.later(59)
        bench.store.beat(bench.worker, bench.now)
        bench.later(1)
        assert bench.fetch("a", "b") is None  # two run
        bench.release(got[-1])
        assert bench.fetch("a", "b") is not None and bench.fetch("a", "b") is None

    def test_one_that_runs_for_long_counts_all_the_time(self, bench: Bench) -> None:
        bench.store.limit_queue("default", Limit("default", concurrency=3))
        bench.push("long", custom=limited("k", concurrency=2))
        assert bench.taken() == "long"
        for number in range(6):
            bench.push_all(*({"jid": f"{number}-{one}", "custom": limited("k", concurrency=2)} for one in "ab"))
            for one in "ab":
                assert bench.all_taken() == [f"{number}-{one}"]
                bench.ack(f"{number}-{one}")
        bench.push_all(*({"jid": jid} for jid in "xyz"))
        assert bench.all_taken() == ["x", "y"]

    def test_a_busy_key_holds_up_nobody_else(self, bench: Bench) -> None:
        jobs = [{"jid": f"busy{number}", "custom": limited("busy", concurrency=1)} for number in range(300)]
        assert bench.push_all(*jobs, {"jid": "free"}, {"jid": "other", "custom": limited("other", concurrency=1)}) == (
            [None] * 302
        )
        got = [bench.taken()]
        for _ in range(100):  # whoever asks again because there may be something is not sent away for ever
            got += bench.all_taken(n=2)
            if len(got) == 3:
                break
        assert sorted(got) == ["busy0", "free", "other"]
        for number in range(5):
            bench.ack(f"busy{number}")
            assert bench.taken() == f"busy{number + 1}"

    def test_so_many_of_a_key_start_in_a_time(self, bench: Bench) -> None:
        for number in range(7):
            bench.push(str(number), custom=limited("k", rate=2, per=10))
        assert bench.all_taken() == ["0", "1"]
        bench.ack("0")
        bench.ack("1")
        assert bench.fetch() is None
        for at, jids in ((9.999, []), (0.001, ["2", "3"]), (9.999, []), (5, ["4", "5"]), (9.999, []), (0.001, ["6"])):
            bench.later(at)
            assert bench.all_taken() == jids

    def test_a_rate_holds_whenever_one_looks(self, bench: Bench) -> None:
        """Not only from one burst to the next."""
        jobs = [{"jid": str(number), "custom": limited("k", rate=10, per=60)} for number in range(40)]
        assert bench.push_all(*jobs) == [None] * 40
        started: list[int] = []
        for _ in range(60):
            started += [bench.now] * len(bench.all_taken(n=3))
            bench.later(2)
            bench.store.beat(bench.worker, bench.now)
        assert max(sum(at - 60 * S < other <= at for other in started) for at in started) == 10
        assert len(started) == 20

    def test_who_waits_for_a_rate_is_told_when(self, bench: Bench) -> None:
        for jid in "ab":
            bench.push(jid, custom=limited("k", rate=1, per=10))
        assert bench.all_taken() == ["a"] and bench.fetch() is None
        assert bench.store.next_due(["default"], bench.now) == bench.now + 10 * S

    def test_what_the_last_job_says_of_its_key_holds(self, bench: Bench) -> None:
        for jid in "abc":
            bench.push(jid, custom=limited("k", concurrency=1))
        assert bench.all_taken() == ["a"] and bench.fetch() is None
        bench.push("d", custom=limited("k", concurrency=3))
        assert bench.all_taken() == ["b", "c"] and bench.fetch() is None

    def test_limits_outlive_a_restart(self, bench: Bench) -> None:
        for jid in "abc":
            bench.push(jid, custom=limited("k", concurrency=1, rate=2, per=10))
        assert bench.taken() == "a"
        bench.restart()
        assert bench.fetch() is None
        bench.ack("a")
        assert bench.taken() == "b"
        bench.ack("b")
        bench.restart()
        assert bench.fetch() is None
        bench.later(9.999)
        assert bench.fetch() is None
        bench.later(0.001)
        assert bench.taken() == "c"

    def test_what_is_lost_makes_room(self, bench: Bench) -> None:
        for jid in "abc":
            bench.push(jid, custom=limited("k", concurrency=1))
        other = bench.join("other")
        assert bench.taken(worker=other) == "a" and bench.fetch() is None
        bench.leave(other)
        second = bench.taken()
        assert second in "ab" and bench.fetch() is None
        bench.store.cancel([second], bench.now)
        bench.fail(second)
        bench.store.discard("a" if second == "b" else "b", bench.now)
        assert bench.taken() == "c"

    def test_a_queue_that_is_limited(self, bench: Bench) -> None:
        for number in range(5):
            bench.push(str(number))
        bench.push("x", queue="other")
        bench.store.limit_queue("default", Limit("default", concurrency=2))
        assert bench.all_taken("default", "other") == ["0", "1", "x"]
        assert bench.fetch() is None and bench.store.next_due(["default"], bench.now) is None
        assert next(queue for queue in bench.store.queues(bench.now) if queue.name == "default").limit is not None
        bench.restart()
        assert bench.fetch() is None
        bench.ack("0")
        assert bench.store.next_due(["default"], bench.now) is not None
        assert bench.all_taken() == ["2"]
        bench.store.limit_queue("default", None)
        assert bench.all_taken() == ["3", "4"]

    def test_a_queue_whose_jobs_start_at_a_rate(self, bench: Bench) -> None:
        bench.store.limit_queue("default", Limit("default", rate=1, per=2))
        for jid in "abc":
            bench.push(jid)
        assert bench.all_taken() == ["a"] and bench.fetch() is None
        bench.restart()
        assert bench.fetch() is None
        assert bench.store.next_due(["default"], bench.now) == bench.now + 2 * S
        bench.later(2)
        assert bench.all_taken() == ["b"]

    def test_both_limits_hold(self, bench: Bench) -> None:
        bench.store.limit_queue("default", Limit("default", concurrency=2))
        for jid in "abcd":
            bench.push(jid, custom=limited(jid if jid == "d" else "k", concurrency=1))
        assert bench.all_taken() == ["a", "d"]
        bench.ack("d")
        assert bench.fetch() is None
        bench.ack("a")
        assert bench.all_taken() == ["b"]

    def test_why(self, bench: Bench) -> None:
        for jid in "ab":
            bench.push(jid, custom=limited("tenant", concurrency=1))
        assert bench.taken() == "a" and bench.fetch() is None
        assert "limit of 'tenant' is reached: 1 running, until one of them ends, held by a" in bench.why("b")
        bench.store.limit_queue("default", Limit("default", concurrency=1))
        assert "limit of the queue is reached: 1 running" in bench.why("b")
        assert [queue.held_back for queue in bench.store.queues(bench.now)] == [1]

    def test_jobs_of_one_limit_go_together(self, bench: Bench) -> None:
        """The one that goes makes room for the next, which goes as well."""
        for jid in "abcd":
            bench.push(jid, custom=limited("k", concurrency=1))
        assert set(bench.store.cancel("abc", bench.now).values()) == {"cancelled"}
        assert bench.all_taken() == ["d"]
