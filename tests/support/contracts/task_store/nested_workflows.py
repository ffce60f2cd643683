"""Random nestings of chains, groups and chords, compared with a direct evaluation."""

import json
import random
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest
from msgspec import Raw

from fastcore_client import App, chain, chord, group
from fastcore_client._shared.requests import to_json
from fastcore_client.workflow import Part
from fastcore_services.tasks.core.reports import Done, Failed
from fastcore_services.tasks.store import workflow_changes
from tests.support.contracts.task_store.harness import Contract, StoreHarness

Evaluate = Callable[[list[Any]], Any]
"""Computes a part's result from its input, which is empty or holds the previous result."""


class RandomWorkflow:
    """A workflow whose jobs return their number and a checksum of the result that they have received."""

    def __init__(self, seed: int, depth: int = 4):
        self.rng = random.Random(seed)
        self.jobs = 0
        self._task = App().external_task("step", retry=0)
        self.calls: dict[int, list[Any]] = {}
        """The input that each job must receive."""
        parts = [self._part(depth) for _ in range(3)]
        workflow, evaluate = self._chain([*parts, self._job()])
        self.expected = evaluate([])
        self.job = workflow.build()[0]

    @staticmethod
    def run(args: list[Any]) -> list[int]:
        return [args[-1], sum(index * byte for index, byte in enumerate(json.dumps(args).encode()))]

    def _part(self, depth: int, in_group: bool = False) -> tuple[Part[Any], Evaluate]:
        kinds = ["job", "chain", "chord", "on_error"] + ["group"] * (not in_group)
        kind = self.rng.choice(kinds) if depth else "job"
        if kind == "job":
            return self._job()
        if kind == "chain":
            return self._chain([self._part(depth - 1) for _ in range(self.rng.randint(1, 3))])
        if kind == "on_error":
            body, evaluate = self._part(depth - 1)
            return body.on_error(self._task.job("callback")), evaluate
        members = [self._part(depth - 1, in_group=True) for _ in range(self.rng.randint(0, 4))]

        def evaluate_members(given: list[Any]) -> list[Any]:
            return [evaluate(given) for _, evaluate in members]

        if kind == "group":
            return group(part for part, _ in members), evaluate_members
        callback, evaluate_callback = self._part(depth - 1)
        complete = self.rng.choice([None, self._task.job("callback")])
        workflow = chord([part for part, _ in members], callback, complete)
        return workflow, lambda given: evaluate_callback([evaluate_members(given)])

    def _job(self) -> tuple[Part[Any], Evaluate]:
        number = self.jobs
        takes_result = self.rng.random() < 0.9
        self.jobs += 1

        def evaluate(given: list[Any]) -> Any:
            self.calls[number] = given if takes_result else []
            return self.run([*self.calls[number], number])

        return self._task.options(takes_result=takes_result).job(number), evaluate

    @staticmethod
    def _chain(parts: list[tuple[Part[Any], Evaluate]]) -> tuple[Part[Any], Evaluate]:
        def evaluate_in_order(given: list[Any]) -> Any:
            for _, evaluate in parts:
                given = [evaluate(given)]
            return given[0]

        return chain(part for part, _ in parts), evaluate_in_order


class NestedWorkflows(Contract):
    @pytest.mark.parametrize("seed", [0, 1, 2, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(3, 12))])
    def test_nested_workflow_equals_its_direct_evaluation_despite_failures_and_restarts(
        self, harness: StoreHarness, seed: int, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(workflow_changes, "BUDGET_BYTES", 10_000)
        workflow = RandomWorkflow(seed)
        rng = workflow.rng
        id = workflow.job.jid
        successes = Counter[str]()
        harness.store.push_text(to_json(workflow.job), harness.now)
        while (info := harness.store.workflow(id, harness.now, limit=0)) and (info.active or info.state != "success"):
            jobs = harness.fetch_many(rng.randint(1, 6))
            done = []
            failed = []
            for job in rng.sample(jobs, len(jobs)):
                *given, number = job["args"]
                if number == "callback":
                    done.append(Done(job["jid"]))
                elif rng.random() < 0.15:
                    failed.append(Failed(job["jid"]))
                else:
                    assert given == workflow.calls[number]
                    done.append(Done(job["jid"], result=Raw(json.dumps(workflow.run(job["args"])))))
            successes.update(report.jid for report in done)
            harness.report(done=done, failed=failed)
            for report in failed:
                rng.choice([harness.store.requeue, harness.store.discard, lambda *_: None])(report.jid, harness.now)
            if not jobs:
                assert info.state == "failed" and harness.store.resume_workflow(id, harness.now)
            if rng.random() < 0.05:
                harness.restart()
        assert json.loads(bytes(harness.store.track(id, harness.now).result)) == workflow.expected
        assert (set(successes.values()), harness.counts()) == ({1}, {})
