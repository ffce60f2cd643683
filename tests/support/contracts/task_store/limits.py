"""Store contract: concurrency and rate limits, per key and per queue."""

from typing import Any

from fastcore_client._shared.job_options import Limit
from tests.support.contracts.task_store.harness import Contract, S, StoreHarness


def limited(key: str, **limit: Any) -> dict[str, Any]:
    return {"limit": {"key": key, **limit}}


class Limits(Contract):
    def test_key_concurrency_limit_applies_across_queues(self, harness: StoreHarness) -> None:
        for number in range(4):
            harness.push(f"k{number}", queue="ab"[number % 2], custom=limited("k", concurrency=2))
        harness.push("free", queue="b")
        got = harness.fetch_jids("a", "b")
        assert len(got) == 3 and got[0] == "k0" and "free" in got and harness.fetch("a", "b") is None
        harness.ack("k0")
        got.append(harness.fetch_jid("a", "b"))
        assert harness.fetch("a", "b") is None
        harness.fail(got[-1], retry_in=60)
        got.append(harness.fetch_jid("a", "b"))
        assert sorted(got) == ["free", "k0", "k1", "k2", "k3"]
        harness.advance(59)
        harness.store.beat(harness.worker, harness.now)
        harness.advance(1)
        assert harness.fetch("a", "b") is None  # Two jobs with the key are still running.
        harness.release(got[-1])
        assert harness.fetch("a", "b") is not None and harness.fetch("a", "b") is None

    def test_long_running_job_keeps_counting_toward_concurrency_limits_as_other_jobs_finish(
        self, harness: StoreHarness
    ) -> None:
        harness.store.limit_queue("default", Limit("default", concurrency=3))
        harness.push("long", custom=limited("k", concurrency=2))
        assert harness.fetch_jid() == "long"
        for number in range(6):
            harness.push_all(*({"jid": f"{number}-{one}", "custom": limited("k", concurrency=2)} for one in "ab"))
            for one in "ab":
                assert harness.fetch_jids() == [f"{number}-{one}"]
                harness.ack(f"{number}-{one}")
        harness.push_all(*({"jid": jid} for jid in "xyz"))
        assert harness.fetch_jids() == ["x", "y"]

    def test_jobs_waiting_on_a_per_key_concurrency_limit_do_not_block_other_jobs(self, harness: StoreHarness) -> None:
        jobs = [{"jid": f"busy{number}", "custom": limited("busy", concurrency=1)} for number in range(300)]
        assert harness.push_all(
            *jobs, {"jid": "free"}, {"jid": "other", "custom": limited("other", concurrency=1)}
        ) == ([None] * 302)
        got = [harness.fetch_jid()]
        for _ in range(100):  # The store may need several fetches to skip the blocked jobs.
            got += harness.fetch_jids(n=2)
            if len(got) == 3:
                break
        assert sorted(got) == ["busy0", "free", "other"]
        for number in range(5):
            harness.ack(f"busy{number}")
            assert harness.fetch_jid() == f"busy{number + 1}"

    def test_per_key_rate_limit_caps_job_starts_per_period(self, harness: StoreHarness) -> None:
        for number in range(7):
            harness.push(str(number), custom=limited("k", rate=2, per=10))
        assert harness.fetch_jids() == ["0", "1"]
        harness.ack("0")
        harness.ack("1")
        assert harness.fetch() is None
        for at, jids in ((9.999, []), (0.001, ["2", "3"]), (9.999, []), (5, ["4", "5"]), (9.999, []), (0.001, ["6"])):
            harness.advance(at)
            assert harness.fetch_jids() == jids

    def test_rate_limit_holds_in_every_sliding_window(self, harness: StoreHarness) -> None:
        jobs = [{"jid": str(number), "custom": limited("k", rate=10, per=60)} for number in range(40)]
        assert harness.push_all(*jobs) == [None] * 40
        started: list[int] = []
        for _ in range(60):
            started += [harness.now] * len(harness.fetch_jids(n=3))
            harness.advance(2)
            harness.store.beat(harness.worker, harness.now)
        assert max(sum(at - 60 * S < other <= at for other in started) for at in started) == 10
        assert len(started) == 20

    def test_next_due_time_is_when_rate_limit_allows_next_job(self, harness: StoreHarness) -> None:
        for jid in "ab":
            harness.push(jid, custom=limited("k", rate=1, per=10))
        assert harness.fetch_jids() == ["a"] and harness.fetch() is None
        assert harness.store.next_due(["default"], harness.now) == harness.now + 10 * S

    def test_jobs_sharing_a_limit_key_use_the_limit_of_the_most_recently_pushed_job(
        self, harness: StoreHarness
    ) -> None:
        for jid in "abc":
            harness.push(jid, custom=limited("k", concurrency=1))
        assert harness.fetch_jids() == ["a"] and harness.fetch() is None
        harness.push("d", custom=limited("k", concurrency=3))
        assert harness.fetch_jids() == ["b", "c"] and harness.fetch() is None

    def test_jobs_started_before_a_restart_still_count_toward_rate_and_concurrency_limits(
        self, harness: StoreHarness
    ) -> None:
        for jid in "abc":
            harness.push(jid, custom=limited("k", concurrency=1, rate=2, per=10))
        assert harness.fetch_jid() == "a"
        harness.restart()
        assert harness.fetch() is None
        harness.ack("a")
        assert harness.fetch_jid() == "b"
        harness.ack("b")
        harness.restart()
        assert harness.fetch() is None
        harness.advance(9.999)
        assert harness.fetch() is None
        harness.advance(0.001)
        assert harness.fetch_jid() == "c"

    def test_lost_cancelled_and_discarded_jobs_release_concurrency_permit(self, harness: StoreHarness) -> None:
        for jid in "abc":
            harness.push(jid, custom=limited("k", concurrency=1))
        other = harness.connect("other")
        assert harness.fetch_jid(worker=other) == "a" and harness.fetch() is None
        harness.disconnect(other)
        second = harness.fetch_jid()
        assert second in "ab" and harness.fetch() is None
        harness.store.cancel([second], harness.now)
        harness.fail(second)
        harness.store.discard("a" if second == "b" else "b", harness.now)
        assert harness.fetch_jid() == "c"

    def test_queue_concurrency_limit_applies_until_removed(self, harness: StoreHarness) -> None:
        for number in range(5):
            harness.push(str(number))
        harness.push("x", queue="other")
        harness.store.limit_queue("default", Limit("default", concurrency=2))
        assert harness.fetch_jids("default", "other") == ["0", "1", "x"]
        assert harness.fetch() is None and harness.store.next_due(["default"], harness.now) is None
        assert next(queue for queue in harness.store.queues(harness.now) if queue.name == "default").limit is not None
        harness.restart()
        assert harness.fetch() is None
        harness.ack("0")
        assert harness.store.next_due(["default"], harness.now) is not None
        assert harness.fetch_jids() == ["2"]
        harness.store.limit_queue("default", None)
        assert harness.fetch_jids() == ["3", "4"]

    def test_queue_rate_limit_survives_restart(self, harness: StoreHarness) -> None:
        harness.store.limit_queue("default", Limit("default", rate=1, per=2))
        for jid in "abc":
            harness.push(jid)
        assert harness.fetch_jids() == ["a"] and harness.fetch() is None
        harness.restart()
        assert harness.fetch() is None
        assert harness.store.next_due(["default"], harness.now) == harness.now + 2 * S
        harness.advance(2)
        assert harness.fetch_jids() == ["b"]

    def test_job_must_satisfy_both_per_queue_and_per_key_limits(self, harness: StoreHarness) -> None:
        harness.store.limit_queue("default", Limit("default", concurrency=2))
        for jid in "abcd":
            harness.push(jid, custom=limited(jid if jid == "d" else "k", concurrency=1))
        assert harness.fetch_jids() == ["a", "d"]
        harness.ack("d")
        assert harness.fetch() is None
        harness.ack("a")
        assert harness.fetch_jids() == ["b"]

    def test_job_diagnosis_names_the_limit_that_prevents_the_job_from_running(self, harness: StoreHarness) -> None:
        for jid in "ab":
            harness.push(jid, custom=limited("tenant", concurrency=1))
        assert harness.fetch_jid() == "a" and harness.fetch() is None
        assert "limit of 'tenant' is reached: 1 running, until one of them ends, held by a" in harness.explain("b")
        harness.store.limit_queue("default", Limit("default", concurrency=1))
        assert "limit of the queue is reached: 1 running" in harness.explain("b")
        assert [queue.held_back for queue in harness.store.queues(harness.now)] == [1]

    def test_cancelling_several_jobs_that_share_a_limit_key_unblocks_the_next_job(self, harness: StoreHarness) -> None:
        """Each cancellation unblocks a job that the same call also cancels."""
        for jid in "abcd":
            harness.push(jid, custom=limited("k", concurrency=1))
        assert set(harness.store.cancel("abc", harness.now).values()) == {"cancelled"}
        assert harness.fetch_jids() == ["d"]
