"""Store contract: removing a queue that has too many jobs for one transaction."""

import json
from typing import Any

import pytest

from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.interface import STATES
from fastcore_services.tasks.store.jobs import PURGE_CHUNK
from tests.support.contracts.task_store.harness import NOW, Contract, S, StoreHarness
from tests.support.contracts.task_store.workflow_graphs import job, submit

KINDS: dict[str, dict[str, Any]] = {
    "plain": {},
    "tracked": {"custom": {"track": 600}},
    "scheduled": {"at": format_time(NOW + S)},
    "keyed": {"custom": {"fairness_key": "k"}},
    "limited": {"custom": {"limit": {"key": "k", "concurrency": 2}}},
}


def push_backlog(harness: StoreHarness, **members: Any) -> None:
    assert not any(harness.push_all(*({"jid": f"j{number}", **members} for number in range(PURGE_CHUNK + 1))))


def clean_up(harness: StoreHarness) -> None:
    for _ in range(5):
        harness.advance(1)


class Purge(Contract):
    @pytest.mark.parametrize("members", KINDS.values(), ids=KINDS)
    def test_purge_takes_effect_at_once_and_spares_later_jobs(self, harness: StoreHarness, members: Any) -> None:
        harness.push("retried", **members | {"at": ""})
        harness.fail(harness.fetch_jid(), retry_in=1)
        push_backlog(harness, **members)
        harness.push("other", queue="other", **members)
        harness.store.remove_queues(["default"])
        for _ in range(2):
            assert sum(harness.counts().values()) == 1 and harness.fetch() is None
            assert [jid for state in STATES for jid in harness.jids(state)] == ["other"]
            harness.restart()
        text = json.dumps({"jid": "later", "jobtype": "t", "args": [], **members})
        assert harness.store.push_texts([text.encode()], harness.now) == [None]
        harness.restart()
        clean_up(harness)
        harness.restart()
        assert harness.fetch_jids() == ["later"] and harness.fetch_jids("other") == ["other"]
        assert harness.counts() == {"leased": 2}

    def test_running_and_dead_jobs_survive_a_purge_when_they_are_requeued(self, harness: StoreHarness) -> None:
        for jid in ("failed", "released", "dead"):
            harness.push(jid)
        harness.fetch_many(3)
        harness.fail("dead", final=True)
        push_backlog(harness)
        harness.store.remove_queues(["default"])
        harness.fail("failed", retry_in=0)
        harness.release("released")
        harness.store.requeue("dead", harness.now)
        harness.restart()
        clean_up(harness)
        assert sorted(harness.fetch_jids()) == ["dead", "failed", "released"]

    def test_ids_and_unique_keys_of_purged_jobs_are_free_at_once(self, harness: StoreHarness) -> None:
        unique = {"unique_for": 600, "track": 600}
        harness.push("holder", custom=unique)
        push_backlog(harness, custom={"track": 600})
        harness.store.remove_queues(["default"])
        assert harness.push_all({"jid": "j0"}) == [None]
        assert harness.push_all({"jid": "j1"}, {"jid": "successor", "custom": unique}) == [None, None]
        assert harness.store.track("j2", harness.now).state == "cancelled"
        assert harness.store.job("j3") is None and not harness.store.requeue("j4", harness.now)
        clean_up(harness)
        assert harness.fetch_jids() == ["j0", "j1", "successor"]

    def test_second_purge_removes_the_jobs_that_the_first_has_spared(self, harness: StoreHarness) -> None:
        for _ in range(2):
            push_backlog(harness)
            harness.store.remove_queues(["default"])
        harness.restart()
        assert harness.counts() == {}

    def test_purged_jobs_are_discarded_in_the_background(self, harness: StoreHarness) -> None:
        submit(harness, job("first"), job("complete", queue="other", on_end=0), job("second", 0))
        push_backlog(harness)
        harness.store.remove_queues(["default"])
        assert harness.fetch("other") is None
        harness.restart()
        clean_up(harness)
        assert harness.fetch_jids("default", "other") == ["complete"]
