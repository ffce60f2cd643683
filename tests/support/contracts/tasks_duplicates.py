"""What every store does with an id that is in use, and with idempotency keys."""

import json
from typing import Any

import pytest

from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.store.interface import RejectedError
from tests.support.contracts.tasks_bench import Bench, Contract, Open, S


def outcomes(bench: Bench, *jobs: dict[str, Any]) -> list[str]:
    return ["created" if refused is None else refused.code for refused in bench.push_all(*jobs)]


def job(jid: str = "a", **custom: Any) -> dict[str, Any]:
    return {"jid": jid, "custom": custom}


class Duplicates(Contract):
    def test_push_reports_created_or_duplicate(self, bench: Bench) -> None:
        assert outcomes(bench, job("a"), job("b"), job("a")) == ["created", "created", "DUPLICATE"]
        assert bench.taken() == "a"
        assert outcomes(bench, job("a"), job("b"), job("c")) == ["DUPLICATE", "DUPLICATE", "created"]
        bench.ack("a")
        assert outcomes(bench, job("a")) == ["created"]
        assert bench.store.counters.pushed["default"] == 4

    def test_duplicate_is_reported_when_the_store_is_full(self, open_store: Open) -> None:
        bench = Bench(open_store, jobs_max=1)
        assert [outcomes(bench, job(jid)) for jid in "aab"] == [["created"], ["DUPLICATE"], ["FULL"]]

    @pytest.mark.parametrize("remedy", ["requeue", "discard"])
    def test_id_of_a_dead_job_is_refused_until_it_is_retried_or_deleted(self, bench: Bench, remedy: str) -> None:
        bench.push("a")
        bench.fail(bench.taken(), final=True)
        assert outcomes(bench, job()) == ["IDINUSE"]
        assert getattr(bench.store, remedy)("a", bench.now)
        assert outcomes(bench, job()) == ["DUPLICATE" if remedy == "requeue" else "created"]
        assert bench.all_taken() == ["a"]

    @pytest.mark.parametrize("end", ["waits", "runs", "succeeds", "dies", "is cancelled"])
    def test_resent_push_is_created_once(self, bench: Bench, end: str) -> None:
        assert outcomes(bench, job(enqueue_token="mine")) == ["created"]
        if end == "is cancelled":
            bench.store.cancel(["a"], bench.now)
        elif end != "waits":
            bench.taken()
        if end == "succeeds":
            bench.ack("a")
        elif end == "dies":
            bench.fail("a", final=True)
        before = bench.counts()
        assert outcomes(bench, job(enqueue_token="mine")) == ["created"]
        assert bench.counts() == before
        other = {"succeeds": "created", "is cancelled": "created", "dies": "IDINUSE"}.get(end, "DUPLICATE")
        assert outcomes(bench, job(enqueue_token="other")) == [other]

    def test_deduplication_outlasts_the_job_and_a_restart(self, bench: Bench) -> None:
        bench.push("a", custom={"dedupe_for": 100})
        bench.later(500)
        bench.worker = bench.join("late")
        bench.ack(bench.taken())
        bench.restart()
        bench.later(99)
        assert outcomes(bench, job(dedupe_for=100, unique_for=5), job("b")) == ["DUPLICATE", "created"]
        assert outcomes(bench, job(enqueue_token="t")) == ["DUPLICATE"]
        bench.later(1)
        assert outcomes(bench, job(dedupe_for=100)) == ["created"]

    @pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
    def test_receipt_limit_refuses_new_ids_and_forgets_none(self, open_store: Open, restarts: bool) -> None:
        bench = Bench(open_store, receipts_max=2)

        def store_key(key: str) -> bytes | None:
            return bench.store.swap_idempotency_record(key, None, b"%d" % bench.now, bench.now + 5000 * S, bench.now)

        record = store_key("k")
        bench.push("a", custom={"dedupe_for": 1000, "enqueue_token": "mine"})
        bench.ack(bench.taken())
        if restarts:
            bench.restart()
        bench.later(900)
        pushes = job("b", dedupe_for=5), job("c", enqueue_token="t"), job(dedupe_for=5), job("plain", track=1)
        assert outcomes(bench, *pushes) == ["FULL", "FULL", "DUPLICATE", "created"]
        assert outcomes(bench, job(enqueue_token="mine")) == ["created"]
        assert store_key("k") == record
        with pytest.raises(RejectedError, match=r"limits\.receipts"):
            store_key("other")
        assert bench.counts() == {"ready": 1}
        bench.later(900)
        assert outcomes(bench, job("b", dedupe_for=5)) == ["created"]

    def test_cancelled_job_does_not_block_its_id(self, bench: Bench) -> None:
        bench.push("a", custom={"dedupe_for": 100})
        bench.store.cancel(["a"], bench.now)
        assert outcomes(bench, job(dedupe_for=100)) == ["created"]

    def test_batch_refuses_a_member_whose_id_belongs_to_another_job(self, bench: Bench) -> None:
        bench.push("x")
        bench.store.open_group(Group("g", bench.now), bench.now)
        assert outcomes(bench, job("a", bid="g"), job("x", bid="g")) == ["created", "IDINUSE"]
        assert outcomes(bench, job("a", bid="g")) == ["DUPLICATE"]

    @pytest.mark.parametrize("kind", ["step", "callback"])
    def test_follow_up_whose_id_is_in_use_is_dead_lettered(self, bench: Bench, kind: str) -> None:
        bench.push("x", queue="elsewhere")
        follower = {"jid": "x", "jobtype": "next", "args": [], "custom": {"takes_result": True}}
        callback = json.dumps(follower).encode() if kind == "callback" else b'{"jid":"end","jobtype":"t","args":[]}'
        bench.store.open_group(Group("g", bench.now, success=callback, collects_results=True), bench.now)
        bench.push("a", custom={"bid": "g", "then": [follower] if kind == "step" else []})
        bench.store.commit_group("g", bench.now)
        bench.ack(bench.taken(), result=5)
        [dead] = bench.jobs("dead")
        assert dead.failure is not None and dead.failure.errtype == "IdInUse" and bench.fetch() is None
        bench.store.requeue(dead.jid, bench.now)
        fetched = bench.fetch()
        assert fetched is not None and (fetched["jid"], fetched["args"]) == (dead.jid, [5] if kind == "step" else [[5]])
        bench.ack(dead.jid)
        assert bench.all_taken() == (["end"] if kind == "step" else [])

    def test_idempotency_record_is_swapped_atomically_and_expires(self, bench: Bench) -> None:
        def swap(expected: bytes | None, record: bytes | None) -> bytes | None:
            return bench.store.swap_idempotency_record("k", expected, record, bench.now + 100 * S, bench.now)

        assert [swap(None, b"1"), swap(None, b"2"), swap(b"2", None), swap(b"1", None)] == [b"1", b"1", b"1", None]
        assert [swap(b"1", b"2"), swap(None, b"3"), swap(b"3", b"4")] == [None, b"3", b"4"]
        bench.restart()
        bench.later(99)
        assert swap(None, b"5") == b"4"
        bench.later(1)
        assert swap(None, b"5") == b"5"
