"""Contract tests for the reconciliation of schedules that are declared in code."""

from typing import Any

import msgspec
import pytest

from fastcore_services.tasks.core.cron import Schedule, run_id
from fastcore_services.tasks.core.declarations import GRACE_MS, Manifest
from fastcore_services.tasks.core.job import InvalidJobError
from fastcore_services.tasks.store.interface import RejectedError
from tests.support.contracts.task_store.harness import NOW, Contract, S, StoreHarness

GRACE = GRACE_MS // S + 2
"""Seconds of announcements after which an unanswered challenge has taken effect."""


def declared(name: str, every: int = 3600, queue: str = "default", **fields: Any) -> dict[str, Any]:
    return {"name": name, "every": every, "job": {"jobtype": name, "args": [], "queue": queue}, **fields}


def worker(*schedules: dict[str, Any], app: str = "shop", queues: str = "default", entry: str = "shop:app") -> Manifest:
    fields = {"app": app, "entry": entry, "queues": queues.split(), "schedules": schedules}
    return msgspec.json.decode(msgspec.json.encode(fields), type=Manifest)


def undeclared(name: str, every: int = 3600, **job: Any) -> Schedule:
    return Schedule(name, msgspec.Raw(msgspec.json.encode({"jobtype": name, "args": [], **job})), every=every)


def intervals(harness: StoreHarness) -> dict[str, int | None]:
    return {schedule.name: schedule.every for schedule in harness.store.schedules()}


def paused(harness: StoreHarness) -> list[str]:
    return [schedule.name for schedule in harness.store.schedules() if schedule.paused]


def run(harness: StoreHarness, seconds: int, *workers: Manifest) -> list[dict[str, int | None]]:
    """Let `workers` announce every two seconds, and return each state that the schedules went through."""
    states: list[dict[str, int | None]] = []
    for _ in range(seconds // 2):
        for manifest in workers:
            harness.store.declare_schedules(manifest, harness.now)
            if [state := intervals(harness)] != states[-1:]:
                states.append(state)
        harness.advance(2)
    return states


class DeclaredSchedules(Contract):
    def test_rolling_deploy_and_rollback_change_each_schedule_once(self, harness: StoreHarness) -> None:
        old = worker(declared("kept", 2), declared("changed", 100), declared("removed"))
        new = worker(declared("kept", 2), declared("changed", 200), declared("added"))
        before = {"kept": 2, "changed": 100, "removed": 3600}
        after = {"kept": 2, "changed": 200, "added": 3600}
        assert run(harness, 2, old) == [before]
        assert run(harness, 2 * GRACE, new, old) == [before | after]
        assert run(harness, GRACE, new) == [before | after, after]
        assert run(harness, GRACE, old) == [after | before, before]
        ticks = [run_id("kept", second * 1000) for second in range(NOW // S + 2, harness.now // S + 1, 2)]
        assert harness.jids("ready") == ticks

    def test_abandoned_canary_is_rolled_back(self, harness: StoreHarness) -> None:
        old = worker(declared("a", 100))
        canary = worker(declared("a", 200), declared("b"))
        run(harness, 2, old, canary)
        assert run(harness, GRACE, old) == [{"a": 200, "b": 3600}, {"a": 100}]

    def test_old_worker_that_reconnects_first_after_an_outage_removes_nothing(self, harness: StoreHarness) -> None:
        old = worker()
        new = worker(declared("added"))
        run(harness, 2, new, old)
        harness.now += 60 * S
        harness.restart()
        assert run(harness, 4, old, new) == [{"added": 3600}]

    def test_declared_schedule_ticks_while_no_worker_runs(self, harness: StoreHarness) -> None:
        run(harness, 2, worker(declared("a")), worker())
        harness.advance(3600)
        assert harness.jids("ready") == [run_id("a", (NOW // S + 3600) * 1000)]

    def test_worker_removes_only_schedules_whose_workers_it_replaces(self, harness: StoreHarness) -> None:
        harness.store.set_schedule(undeclared("manual"), harness.now)
        run(
            harness,
            2,
            worker(declared("foreign"), app="crm"),
            worker(declared("other queue", queue="mail"), queues="mail"),
            worker(declared("other subset", queue="video"), queues="video default", entry="shop.video:app"),
            worker(declared("last of its queue", queue="reports"), queues="reports default"),
        )
        assert set(run(harness, GRACE, worker())[-1]) == {"manual", "foreign", "other queue", "other subset"}

    @pytest.mark.parametrize("call", [{"args": [1]}, {"custom": {"kwargs": {"n": 1}}}])
    def test_declaration_whose_name_is_taken_is_stored_under_a_qualified_name(
        self, harness: StoreHarness, call: dict[str, Any]
    ) -> None:
        harness.store.set_schedule(undeclared("a", 100, **call), harness.now)
        shop = worker(declared("a", 200), declared("b", 300))
        crm = worker(declared("b", 400, queue="crm"), app="crm", queues="crm")
        assert run(harness, GRACE, shop, crm)[1:] == [{"a": 100, "shop:a": 200, "b": 300, "crm:b": 400}]

    def test_pause_survives_workers_changes_restarts_and_removal(self, harness: StoreHarness) -> None:
        run(harness, 2, worker(declared("a", 4)))
        assert harness.store.pause_schedule("a", True, harness.now)
        run(harness, 4, worker(declared("a", 4)), worker(declared("a", 2)))
        harness.restart()
        assert run(harness, GRACE, worker()) == [{"a": 2}, {}]
        run(harness, 4, worker(declared("a", 2)))
        assert paused(harness) == ["a"] and harness.counts() == {}

    def test_declared_schedule_cannot_be_edited_and_can_be_deleted_only_when_paused(
        self, harness: StoreHarness
    ) -> None:
        store = harness.store
        run(harness, 2, worker(declared("a")))
        with pytest.raises(RejectedError, match="declared in the code of the application 'shop'"):
            store.set_schedule(undeclared("a", 5), harness.now)
        with pytest.raises(RejectedError, match="pause the schedule and then delete it"):
            store.remove_schedule("a", harness.now)
        assert store.pause_schedule("a", True, harness.now) and store.remove_schedule("a", harness.now)
        assert intervals(harness) == {} and not store.pause_schedule("a", False, harness.now)
        run(harness, 2, worker(declared("a")))
        assert paused(harness) == ["a"]

    def test_manifest_with_an_invalid_schedule_changes_nothing(self, harness: StoreHarness) -> None:
        with pytest.raises(InvalidJobError, match="schedule 'b': tz requires cron"):
            run(harness, 2, worker(declared("a"), declared("b", tz="Asia/Tokyo")))
        assert intervals(harness) == {}
