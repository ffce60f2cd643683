"""Store contract: duplicate job ids and idempotency keys."""

import json
from typing import Any

import pytest

from fastcore_services.tasks.store.interface import RejectedError
from tests.support.contracts.task_store.harness import Contract, OpenStore, S, StoreHarness


def outcomes(harness: StoreHarness, *jobs: dict[str, Any]) -> list[str]:
    return ["created" if refused is None else refused.code for refused in harness.push_all(*jobs)]


def job(jid: str = "a", **custom: Any) -> dict[str, Any]:
    return {"jid": jid, "custom": custom}


class Duplicates(Contract):
    def test_push_reports_whether_the_job_was_created_or_is_a_duplicate(self, harness: StoreHarness) -> None:
        assert outcomes(harness, job("a"), job("b"), job("a")) == ["created", "created", "DUPLICATE"]
        assert harness.fetch_jid() == "a"
        assert outcomes(harness, job("a"), job("b"), job("c")) == ["DUPLICATE", "DUPLICATE", "created"]
        harness.ack("a")
        assert outcomes(harness, job("a")) == ["created"]
        assert harness.store.counters.pushed["default"] == 4

    @pytest.mark.parametrize(("jobs_max", "last"), [(100, None), (3, "FULL")])
    def test_pipelined_pushes_get_the_same_replies_as_separate_ones(
        self, open_store: OpenStore, jobs_max: int, last: str | None
    ) -> None:
        harness = StoreHarness(open_store, jobs_max=jobs_max)
        keys = [("a", "1"), ("b", "1"), ("", "2"), ("b", "3"), ("a", "1"), ("é", "4"), ("c", "5")]
        jobs = [job(jid, unique_for=60, unique_key=key) for jid, key in keys]
        texts = [json.dumps({"jobtype": "t", "args": [], **one}).encode() for one in jobs]
        replies = [
            error and getattr(error, "code", "invalid") for error in harness.store.push_texts(texts, harness.now)
        ]
        assert replies == [None, "NOTUNIQUE", "invalid", None, "DUPLICATE", None, last]
        assert harness.fetch_jids() == ["a", "b", "é", "c"][:jobs_max]

    @pytest.mark.parametrize("is_array", [False, True])
    def test_jobs_with_and_without_options_keep_their_order_in_one_call(
        self, harness: StoreHarness, is_array: bool
    ) -> None:
        jobs = [job("d"), job("c", unique_for=60), job("b"), job("e", track=1), job("a"), {"jid": "c", "queue": "q"}]
        texts = [json.dumps({"jobtype": "t", "args": [], **one}).encode() for one in jobs]
        if is_array:
            assert list(harness.store.push_array(b"[%b]" % b",".join(texts), harness.now)) == ["c"]
        else:
            assert [error is None for error in harness.store.push_texts(texts, harness.now)] == [True] * 5 + [False]
        assert harness.fetch_jids() == list("dcbea")

    def test_push_to_a_full_store_reports_an_existing_job_id_as_duplicate(self, open_store: OpenStore) -> None:
        harness = StoreHarness(open_store, jobs_max=1)
        assert [outcomes(harness, job(jid)) for jid in "aab"] == [["created"], ["DUPLICATE"], ["FULL"]]

    @pytest.mark.parametrize("remedy", ["requeue", "discard"])
    def test_id_of_a_dead_job_is_refused_until_it_is_retried_or_deleted(
        self, harness: StoreHarness, remedy: str
    ) -> None:
        harness.push("a")
        harness.fail(harness.fetch_jid(), final=True)
        assert outcomes(harness, job()) == ["IDINUSE"]
        assert getattr(harness.store, remedy)("a", harness.now)
        assert outcomes(harness, job()) == ["DUPLICATE" if remedy == "requeue" else "created"]
        assert harness.fetch_jids() == ["a"]

    @pytest.mark.parametrize("end", ["waits", "runs", "succeeds", "dies", "is cancelled"])
    def test_resent_push_creates_only_one_job(self, harness: StoreHarness, end: str) -> None:
        assert outcomes(harness, job(enqueue_token="mine")) == ["created"]
        if end == "is cancelled":
            harness.store.cancel(["a"], harness.now)
        elif end != "waits":
            harness.fetch_jid()
        if end == "succeeds":
            harness.ack("a")
        elif end == "dies":
            harness.fail("a", final=True)
        before = harness.counts()
        assert outcomes(harness, job(enqueue_token="mine")) == ["created"]
        assert harness.counts() == before
        other = {"succeeds": "created", "is cancelled": "created", "dies": "IDINUSE"}.get(end, "DUPLICATE")
        assert outcomes(harness, job(enqueue_token="other")) == [other]

    def test_job_id_is_deduplicated_after_the_job_finishes_and_after_a_restart(self, harness: StoreHarness) -> None:
        harness.push("a", custom={"dedupe_for": 100})
        harness.advance(500)
        harness.worker = harness.connect("late")
        harness.ack(harness.fetch_jid())
        harness.restart()
        harness.advance(99)
        assert outcomes(harness, job(dedupe_for=100, unique_for=5), job("b")) == ["DUPLICATE", "created"]
        assert outcomes(harness, job(enqueue_token="t")) == ["DUPLICATE"]
        harness.advance(1)
        assert outcomes(harness, job(dedupe_for=100)) == ["created"]

    @pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
    def test_full_deduplication_table_rejects_new_ids_and_evicts_none(
        self, open_store: OpenStore, restarts: bool
    ) -> None:
        harness = StoreHarness(open_store, receipts_max=2)

        def store_key(key: str) -> bytes | None:
            return harness.store.swap_idempotency_record(
                key, None, b"%d" % harness.now, harness.now + 5000 * S, harness.now
            )

        record = store_key("k")
        harness.push("a", custom={"dedupe_for": 1000, "enqueue_token": "mine"})
        harness.ack(harness.fetch_jid())
        if restarts:
            harness.restart()
        harness.advance(900)
        pushes = job("b", dedupe_for=5), job("c", enqueue_token="t"), job(dedupe_for=5), job("plain", track=1)
        assert outcomes(harness, *pushes) == ["FULL", "FULL", "DUPLICATE", "created"]
        assert outcomes(harness, job(enqueue_token="mine")) == ["created"]
        assert store_key("k") == record
        with pytest.raises(RejectedError, match=r"deduplication records"):
            store_key("other")
        assert harness.counts() == {"ready": 1}
        harness.advance(900)
        assert outcomes(harness, job("b", dedupe_for=5)) == ["created"]

    def test_id_of_a_cancelled_job_can_be_reused(self, harness: StoreHarness) -> None:
        harness.push("a", custom={"dedupe_for": 100})
        harness.store.cancel(["a"], harness.now)
        assert outcomes(harness, job(dedupe_for=100)) == ["created"]

    def test_idempotency_record_supports_compare_and_swap_survives_a_restart_and_expires(
        self, harness: StoreHarness
    ) -> None:
        def swap(expected: bytes | None, record: bytes | None) -> bytes | None:
            return harness.store.swap_idempotency_record("k", expected, record, harness.now + 100 * S, harness.now)

        assert [swap(None, b"1"), swap(None, b"2"), swap(b"2", None), swap(b"1", None)] == [b"1", b"1", b"1", None]
        assert [swap(b"1", b"2"), swap(None, b"3"), swap(b"3", b"4")] == [None, b"3", b"4"]
        harness.restart()
        harness.advance(99)
        assert swap(None, b"5") == b"4"
        harness.advance(1)
        assert swap(None, b"5") == b"5"
