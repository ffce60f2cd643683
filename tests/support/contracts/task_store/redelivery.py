"""Store contract: what happens to a job that may have started before."""

from collections.abc import Callable
from itertools import cycle

import pytest

from fastcore_services.tasks.core.reports import Released
from tests.support.contracts.task_store.harness import Contract, S, StoreHarness


def lose_worker(harness: StoreHarness) -> None:
    harness.disconnect(harness.worker)
    harness.worker = harness.connect("next")


def leave(harness: StoreHarness) -> None:
    harness.disconnect(harness.worker, graceful=True)
    harness.worker = harness.connect("next")


def outlast_lease(harness: StoreHarness) -> None:
    for _ in range(4):
        harness.store.beat(harness.worker, harness.now)
        harness.advance(20)


class Redelivery(Contract):
    @pytest.mark.parametrize(
        ("end", "redelivered", "failures", "crashes"),
        [
            (lambda harness: harness.release("a"), False, 0, 0),
            (lambda harness: harness.store.release_unheld(harness.worker, (), 0, harness.now), False, 0, 0),
            (lambda harness: harness.fail("a", retry_in=0), False, 1, 0),
            (lambda harness: harness.report(released=[Released("a", interrupted=True)]), True, 0, 0),
            (lambda harness: harness.fail("a", crash=True), True, 0, 1),
            (leave, True, 0, 0),
            (lose_worker, True, 0, 1),
            (outlast_lease, True, 1, 0),
        ],
        ids=["released", "not received", "failed", "interrupted", "crashed", "left", "lost", "expired"],
    )
    def test_job_is_marked_as_redelivered_if_an_attempt_was_cut_short(
        self, harness: StoreHarness, end: Callable[[StoreHarness], None], redelivered: bool, failures: int, crashes: int
    ) -> None:
        harness.push("a", reserve_for=60)
        assert (job := harness.fetch()) is not None and "redelivered" not in job["custom"]
        harness.rng = lambda: 0.0 if failures else 0.99  # Only the backoff of a failure may delay the job.
        end(harness)
        assert [(ready.failures, ready.crashes) for ready in harness.jobs("ready")] == [(failures, crashes)]
        harness.restart()
        assert (job := harness.fetch()) is not None and job["custom"].get("redelivered", False) == redelivered

    def test_delay_after_a_lost_worker_is_random_and_grows(self, harness: StoreHarness) -> None:
        harness.push("a")
        harness.rng = lambda: 0.5
        delays = []
        for number in range(4):
            harness.fetch_jid(worker=(victim := harness.connect(f"v{number}")))
            harness.advance(1)
            harness.disconnect(victim)
            job = harness.store.job("a")
            assert job is not None
            delays.append((job.run_at - harness.now) / S)
            harness.advance(delays[-1])
        assert delays == [0, 15, 45, 135]

    def test_processes_that_are_killed_together_count_one_loss(self, harness: StoreHarness) -> None:
        harness.push("a")
        *others, last = (harness.connect(f"v{number}") for number in range(3))
        for victim in others:
            harness.fetch(worker=victim)
            harness.store.disconnect(victim, harness.now)  # Without the time that a remote store allows to reconnect.
        harness.fetch(worker=last)
        harness.disconnect(last)
        assert [job.crashes for job in harness.jobs("ready")] == [1]

    @pytest.mark.parametrize("healthy_seconds", [20, 3600])
    def test_only_the_job_that_kills_its_container_dies(self, harness: StoreHarness, healthy_seconds: int) -> None:
        """Each job has its own worker process. All of them are killed when the hog has run for 3 s."""
        harness.rng = cycle([0.1, 0.2, 0.9]).__next__  # The healthy jobs start first, so the hog kills them again.
        for jid in ("a", "b", "hog"):
            harness.push(jid, reserve_for=7200)
        running = {}
        number = 0
        while harness.counts().keys() - {"dead"}:
            while harness.counts().get("ready"):
                number += 1
                worker = harness.store.hello(f"w{number}", {}, harness.now, timeout=15 * S)
                jid = harness.fetch_jid(worker=worker)
                running[jid] = worker, harness.now + (3 if jid == "hog" else healthy_seconds) * S
            if harness.counts().get("dead") and not harness.counts().get("scheduled"):
                break
            for worker, _ in running.values():
                harness.store.beat(worker, harness.now)
            harness.advance(3)
            for jid in [jid for jid, (_, until) in running.items() if until <= harness.now and jid != "hog"]:
                harness.ack(jid, running.pop(jid)[0])
            if "hog" in running:
                for jid in sorted(running):
                    harness.disconnect(running.pop(jid)[0])
        assert harness.jids("dead") == ["hog"]
