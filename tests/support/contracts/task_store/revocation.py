"""Store contract: revoking jobs, and the notices of jobs that have the option `notify`."""

from collections.abc import Callable

import pytest

from fastcore_client.job import DEAD_LETTER_TASK
from tests.support.contracts.task_store.harness import Contract, StoreHarness


def revoke(harness: StoreHarness, *jids: str) -> dict[str, str]:
    outcomes = harness.store.revoke(list(jids), 100, harness.now)
    harness.store.sync()
    return outcomes


def interrupt(harness: StoreHarness) -> None:
    harness.fetch_jid()
    harness.store.cancel(["a"], harness.now)
    harness.release("a")


def fail(harness: StoreHarness, notified: bool = False) -> None:
    harness.fail(harness.fetch_jid(), notified=notified)


class Revocation(Contract):
    def test_revocation_cancels_a_waiting_job_and_spares_running_and_dead_ones(self, harness: StoreHarness) -> None:
        harness.push("dead", retry=-1)
        fail(harness)
        harness.push("running")
        harness.fetch_jid()
        harness.push("waiting")
        outcomes = revoke(harness, "dead", "running", "waiting", "waiting")
        assert outcomes == {"dead": "unknown", "running": "running", "waiting": "cancelled"}
        assert harness.store.beat(harness.worker, harness.now) == []
        assert harness.counts() == {"dead": 1, "leased": 1}

    def test_revoked_id_stays_blocked_across_a_restart_until_its_time_has_passed(self, harness: StoreHarness) -> None:
        assert revoke(harness, "a") == {"a": "blocked"}
        assert revoke(harness, "a") == {"a": "blocked"}
        harness.restart()
        harness.push("a", custom={"enqueue_token": "first"})
        assert harness.counts() == {}
        assert harness.store.track("a", harness.now).state == "cancelled"
        harness.advance(101)
        harness.push("a", custom={"enqueue_token": "second"})
        assert harness.counts() == {"ready": 1}

    @pytest.mark.parametrize(
        ("end", "endings"),
        [
            (lambda harness: harness.store.cancel(["a"], harness.now), ["cancelled"]),
            (lambda harness: revoke(harness, "a"), ["cancelled"]),
            (lambda harness: [harness.store.kill("a", harness.now) for _ in range(2)], ["cancelled"]),
            (interrupt, ["interrupted"]),
            (fail, ["dead"]),
            (lambda harness: fail(harness, notified=True), []),
            (lambda harness: harness.ack(harness.fetch_jid()), []),
            (lambda harness: harness.store.discard("a", harness.now), ["cancelled"]),
            (lambda harness: harness.store.remove_queues(["default"]), []),
        ],
        ids=[
            "cancelled",
            "revoked",
            "killed",
            "interrupted",
            "dead",
            "dead but notified",
            "success",
            "deleted",
            "purged",
        ],
    )
    def test_job_with_notify_gets_a_notice_unless_its_worker_knows_its_end(
        self, harness: StoreHarness, end: Callable[[StoreHarness], object], endings: list[str]
    ) -> None:
        harness.push("a", retry=-1, args=[7], custom={"notify": True})
        end(harness)
        harness.store.sync()
        notices = harness.fetch_many(10)
        assert [notice["custom"]["ending"] for notice in notices] == endings
        for notice in notices:
            assert notice["jobtype"] == DEAD_LETTER_TASK
            assert notice["args"][0]["args"] == [7]

    def test_job_without_notify_gets_no_notice_of_its_cancellation(self, harness: StoreHarness) -> None:
        harness.push("a", custom={"track": 60})
        revoke(harness, "a")
        assert harness.counts() == {}
