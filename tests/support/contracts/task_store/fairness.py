"""Store contract: round-robin across queues, and fairness keys within a queue.

Each job's ID starts with the letter of its queue or key, so a string such as "abab" describes a dispatch order.
"""

import json
from collections import Counter
from typing import Any

import pytest

from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.core.reports import Done, Released
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.round_robin import RoundRobin
from tests.support.contracts.task_store.harness import Contract, S, StoreHarness

NO_KEY = "-"
LARGE = ["x" * 400_000]


def push_jobs(harness: StoreHarness, letter: str, n: int, first: int = 0, **members: Any) -> None:
    assert not any(harness.push_all(*({"jid": f"{letter}{first + number}", **members} for number in range(n))))


def push_keyed(
    harness: StoreHarness, key: str, n: int, first: int = 0, custom: dict[str, Any] | None = None, **members: Any
) -> None:
    custom = (custom or {}) | ({} if key == NO_KEY else {"fairness_key": key})
    push_jobs(harness, key, n, first, custom=custom, **members)


def run_jobs(harness: StoreHarness, count: int, batch: int = 1, rotation: RoundRobin | None = None) -> str:
    """Fetch and acknowledge up to `count` jobs, `batch` at a time, and return the first letters of their IDs."""
    order = ""
    while (n := min(batch, count - len(order))) > 0:
        if rotation is None:
            jids = harness.fetch_jids(n=n)
        else:
            jids = [json.loads(job)["jid"] for job in rotation.claim(harness.worker, n, harness.now)]
        if not jids:
            break
        harness.report(done=[Done(jid) for jid in jids])
        order += "".join(jid[0] for jid in jids)
    return order


class QueueRotation(Contract):
    @pytest.mark.parametrize("batch", [1, 7])
    def test_queues_are_served_in_turn_and_in_proportion_to_their_weights(
        self, harness: StoreHarness, batch: int
    ) -> None:
        for queue, n in {"a": 40, "b": 40, "c": 2}.items():
            push_jobs(harness, queue, n, queue=queue)
        equal = RoundRobin(harness.store, {"a": 1, "b": 1, "c": 1, "empty": 1})
        assert run_jobs(harness, 14, batch, equal) == "abcabc" + "ab" * 4
        weighted = RoundRobin(harness.store, {"a": 3, "b": 1, "c": 100})
        assert Counter(run_jobs(harness, 28, batch, weighted)) == {"a": 21, "b": 7}
        assert harness.worker.queues == {"a", "b", "c", "empty"}

    def test_priority_in_one_queue_does_not_take_the_turn_of_another(self, harness: StoreHarness) -> None:
        push_jobs(harness, "a", 200, queue="a")
        push_jobs(harness, "b", 3, queue="b", custom={"priority": 255})
        assert run_jobs(harness, 8, 1, RoundRobin(harness.store, {"a": 1, "b": 1})) == "ababab" + "aa"

    def test_idle_or_paused_queue_is_served_at_once_but_saves_up_no_turns(self, harness: StoreHarness) -> None:
        rotation = RoundRobin(harness.store, {"a": 1, "b": 1})
        push_jobs(harness, "a", 40, queue="a")
        assert run_jobs(harness, 8, 1, rotation) == "a" * 8
        push_jobs(harness, "b", 20, queue="b")
        assert run_jobs(harness, 4, 1, rotation) == "baba"
        harness.store.pause(["b"], True)
        assert run_jobs(harness, 8, 4, rotation) == "a" * 8
        harness.store.pause(["b"], False)
        assert run_jobs(harness, 4, 4, rotation) == "baba"

    def test_turns_that_a_limited_queue_cannot_use_go_to_the_others(self, harness: StoreHarness) -> None:
        harness.store.limit_queue("a", Limit("a", concurrency=1))
        for queue in "abc":
            push_jobs(harness, queue, 20, queue=queue)
        rotation = RoundRobin(harness.store, {"a": 5, "b": 1, "c": 1})
        assert Counter(run_jobs(harness, 11, 11, rotation)) == {"a": 1, "b": 5, "c": 5}

    def test_queue_of_large_jobs_does_not_fill_every_reply(self, harness: StoreHarness) -> None:
        push_jobs(harness, "a", 9, queue="a", args=LARGE)
        push_jobs(harness, "b", 1, queue="b")
        rotation = RoundRobin(harness.store, {"a": 1, "b": 1})
        replies = [rotation.claim(harness.worker, 100, harness.now) for _ in range(2)]
        assert len(replies[0]) == 3 and json.loads(replies[1][0])["jid"] == "b0"


class FairnessKeys(Contract):
    @pytest.mark.parametrize("batch", [1, 6])
    def test_keys_are_served_in_turn_and_jobs_without_a_key_form_one_share(
        self, harness: StoreHarness, batch: int
    ) -> None:
        push_keyed(harness, NO_KEY, 30)
        push_keyed(harness, "a", 30)
        assert Counter(run_jobs(harness, 12, batch)) == {"a": 6, NO_KEY: 6}
        for first in (0, 100):  # The key returns after it has been idle.
            push_keyed(harness, "b", 4, first)
            order = run_jobs(harness, 12, batch)
            assert sorted(order[:3]) == [NO_KEY, "a", "b"] and order == order[:3] * 4
            assert sorted(run_jobs(harness, 6, batch)) == sorted((NO_KEY + "a") * 3)
        assert len(run_jobs(harness, 100, 100)) == 20 and harness.counts() == {}

    def test_jobs_of_one_key_keep_their_order_and_fairness_survives_a_restart(self, harness: StoreHarness) -> None:
        for number in range(10):
            harness.advance(0.001)
            push_keyed(harness, "a", 1, number)
        push_keyed(harness, "b", 1)
        harness.restart()
        jids = harness.fetch_jids()
        assert "b0" in jids[:2] and [jid for jid in jids if jid != "b0"] == [f"a{number}" for number in range(10)]

    def test_delayed_and_retried_jobs_take_turns_once_they_are_due(self, harness: StoreHarness) -> None:
        push_keyed(harness, "r", 1)
        harness.fail(harness.fetch_jid(), retry_in=20)
        push_keyed(harness, "a", 30)
        push_keyed(harness, "d", 10, at=format_time(harness.now + 10 * S))
        assert run_jobs(harness, 3) == "aaa"
        push_keyed(harness, "d", 1, 100)
        assert run_jobs(harness, 4) == "adaa"
        harness.advance(10)
        assert run_jobs(harness, 4) == "adad"
        harness.advance(10)
        assert run_jobs(harness, 5) == "adrad"

    def test_priority_comes_before_fairness_but_low_priorities_are_not_starved(self, harness: StoreHarness) -> None:
        for key in (NO_KEY, "l"):
            push_keyed(harness, key, 5, custom={"priority": 1})
        harness.advance(1)
        for key in "ab":
            push_keyed(harness, key, 30, custom={"priority": 200})
        order = ""
        for _ in range(10):
            order += run_jobs(harness, 5, 5)
            harness.advance(0.001)
        assert order.startswith("ababab") and NO_KEY in order and "l" in order
        assert order.count("a") >= 23 and order.count("b") >= 23

    @pytest.mark.parametrize("batch", [1, 5])
    def test_keys_take_turns_under_a_shared_concurrency_limit(self, harness: StoreHarness, batch: int) -> None:
        custom = {"limit": {"key": "task", "concurrency": 1}}
        push_keyed(harness, "a", 30, custom=custom)
        assert run_jobs(harness, 2, 5) == "aa"
        for key in ("b", NO_KEY):
            push_keyed(harness, key, 5, custom=custom)
        assert all(n >= 3 for n in map(run_jobs(harness, 12, batch).count, ("a", "b", NO_KEY)))
        assert len(run_jobs(harness, 100, batch)) == 26

    def test_first_backlog_does_not_reserve_a_shared_rate_limit(self, harness: StoreHarness) -> None:
        custom = {"limit": {"key": "task", "rate": 30, "per": 10}}
        push_keyed(harness, "a", 60, custom=custom)
        push_keyed(harness, "b", 30, custom=custom)
        assert "b" in run_jobs(harness, 5)
        assert len(run_jobs(harness, 100, 100)) == 25
        harness.advance(10)
        assert Counter(run_jobs(harness, 100, 100)) == {"a": 15, "b": 15}

    def test_limited_key_does_not_starve_jobs_without_a_key(self, harness: StoreHarness) -> None:
        push_keyed(harness, "a", 20, custom={"limit": {"key": "a", "concurrency": 1}})
        push_keyed(harness, NO_KEY, 20)
        assert Counter(run_jobs(harness, 10)) == {"a": 5, NO_KEY: 5}

    def test_key_does_not_lose_its_turn_when_a_reply_is_full(self, harness: StoreHarness) -> None:
        for key in "abcde":
            push_keyed(harness, key, 3, args=LARGE)
        assert set(run_jobs(harness, 5, 5)) == set("abcde")

    def test_expired_and_cancelled_jobs_give_up_their_turns(self, harness: StoreHarness) -> None:
        push_keyed(harness, "e", 3, custom={"expires_at": format_time(harness.now + S)})
        push_keyed(harness, "c", 1)
        push_keyed(harness, "c", 1, 1, at=format_time(harness.now + 60 * S))
        for key in "ab":
            push_keyed(harness, key, 3)
        harness.store.cancel(["c0"], harness.now)
        harness.advance(2)
        assert run_jobs(harness, 100, 100) == "ababab" and harness.counts() == {"scheduled": 1}

    def test_jobs_with_keys_are_counted_listed_paused_and_removed_with_their_queue(self, harness: StoreHarness) -> None:
        pushed = harness.now
        push_keyed(harness, "a", 2)
        harness.advance(1)
        push_keyed(harness, NO_KEY, 1)
        push_keyed(harness, "b", 1, at=format_time(harness.now + 60 * S))
        [stats] = harness.store.queues(harness.now)
        assert (stats.name, stats.ready, stats.delayed, stats.oldest) == ("default", 3, 1, pushed)
        assert harness.counts() == {"ready": 3, "scheduled": 1}
        assert sorted(harness.jids("ready", queue="default")) == ["-0", "a0", "a1"]
        assert harness.jids("scheduled") == ["b0"]
        harness.store.pause(["*"], True)
        assert harness.fetch() is None and "paused" in harness.explain("a0")
        assert harness.store.next_due(["default"], harness.now) is None
        harness.store.remove_queues(["default"])
        assert harness.counts() == {} and harness.fetch() is None
        push_keyed(harness, "a", 1)
        assert harness.fetch_jids() == ["a0"]


class SharedLimits(Contract):
    @pytest.mark.parametrize("obstacle", ["pause", "no worker", "queue limit"])
    @pytest.mark.parametrize(
        ("key", "limit"), [(NO_KEY, {"concurrency": 1}), ("a", {"concurrency": 50}), (NO_KEY, {"rate": 6})]
    )
    def test_stalled_queue_does_not_block_other_queues_that_share_a_limit(
        self, harness: StoreHarness, obstacle: str, key: str, limit: dict[str, int]
    ) -> None:
        custom = {"limit": {"key": "task", **limit}}
        push_keyed(harness, key, 20, custom=custom, queue="stalled")
        harness.store.pause(["stalled"], obstacle == "pause")
        if obstacle == "queue limit":
            harness.store.limit_queue("stalled", Limit("stalled", rate=1, per=3600))
        push_keyed(harness, "b", 5, custom=custom)
        queues = ["default"] if obstacle == "no worker" else ["stalled", "default"]
        assert run_jobs(harness, 100, 3, RoundRobin(harness.store, dict.fromkeys(queues, 1))).count("b") == 5
        harness.store.pause(["stalled"], False)
        harness.store.limit_queue("stalled", None)
        harness.advance(2)
        assert run_jobs(harness, 5, 3, RoundRobin(harness.store, {"stalled": 1})) == key * 5

    @pytest.mark.parametrize(
        ("limit", "batch"),
        [({"concurrency": 1}, 1), ({"concurrency": 3}, 2), ({"concurrency": 3}, 5), ({"rate": 1}, 2)],
    )
    def test_queues_and_keys_that_compete_for_a_limit_all_make_progress_in_order(
        self, harness: StoreHarness, limit: dict[str, int], batch: int
    ) -> None:
        for key, queue in {"a": "x", "b": "x", "c": "y", "d": "y", NO_KEY: "y", "z": "z"}.items():
            custom = {"limit": {"key": "task", **limit}}
            (push_jobs if key == "z" else push_keyed)(harness, key, 20, custom=custom, queue=queue)
            harness.advance(0.001)
        rotation = RoundRobin(harness.store, {"x": 1, "y": 1, "z": 1})
        jids: list[str] = []
        for _ in range(36 // limit.get("concurrency", 1)):
            # The second fetch finds the limit exhausted, so the jobs that were ready have to wait again.
            found = [
                json.loads(job)["jid"] for _ in range(2) for job in rotation.claim(harness.worker, batch, harness.now)
            ]
            harness.advance(1)
            harness.report(done=[Done(jid) for jid in found])
            jids += found
        counts = Counter(jid[0] for jid in jids)
        assert len(counts) == 6 and min(counts.values()) >= 2, counts
        assert [jid for jid in jids if jid[0] == "z"] == [f"z{number}" for number in range(counts["z"])]

    @pytest.mark.parametrize("event", ["retry", "release", "restart"])
    def test_older_job_does_not_undo_the_lowering_of_a_limit(self, harness: StoreHarness, event: str) -> None:
        push_jobs(harness, "z", 5, custom={"limit": {"key": "task", "concurrency": 5}})
        harness.advance(1)
        push_jobs(harness, "a", 1, custom={"limit": {"key": "task", "concurrency": 1}}, queue="other")
        if event == "restart":
            assert harness.fetch_jid("other") == "a0"
            harness.restart()
            assert harness.fetch() is None
            harness.ack("a0")
        elif event == "retry":
            harness.fail(harness.fetch_jid(), retry_in=0)
        else:
            harness.release(harness.fetch_jid())
        assert len(harness.fetch_jids()) == 1

    @pytest.mark.parametrize(("old", "new"), [(5, 1), (1, 3)])
    @pytest.mark.parametrize("field", ["concurrency", "rate"])
    def test_changed_limit_outlives_a_restart_after_its_job_is_gone(
        self, harness: StoreHarness, field: str, old: int, new: int
    ) -> None:
        push_jobs(harness, "z", 5, custom={"limit": {"key": "task", field: old}})
        push_jobs(harness, "a", 1, custom={"limit": {"key": "task", field: new}}, queue="other")
        assert harness.store.discard("a0", harness.now)
        harness.restart()
        assert len(harness.fetch_jids()) == new

    def test_changed_limit_does_not_apply_to_jobs_that_follow_an_idle_period(self, harness: StoreHarness) -> None:
        for letter, concurrency in (("a", 5), ("b", 1)):
            push_jobs(harness, letter, 1, custom={"limit": {"key": "task", "concurrency": concurrency}})
        assert run_jobs(harness, 2) == "ab"
        push_jobs(harness, "c", 5, custom={"limit": {"key": "task", "concurrency": 3}})
        harness.restart()
        assert len(harness.fetch_jids()) == 3

    @pytest.mark.parametrize("event", ["worker stops", "operator retries"])
    def test_requeued_jobs_do_not_undo_the_lowering_of_a_limit(self, harness: StoreHarness, event: str) -> None:
        push_jobs(harness, "z", 3, custom={"limit": {"key": "task", "concurrency": 5}})
        running = harness.fetch_jids(n=3 if event == "worker stops" else 0)
        push_jobs(harness, "a", 1, custom={"limit": {"key": "task", "concurrency": 1}}, queue="other")
        assert harness.store.discard("a0", harness.now)
        harness.advance(1)
        if event == "worker stops":
            harness.report(released=[Released(jid) for jid in running])
        else:
            assert harness.store.kill("z0", harness.now) and harness.store.requeue("z0", harness.now)
        assert len(harness.fetch_jids()) == 1

    def test_retried_dead_job_does_not_restore_its_limit_after_a_restart(self, harness: StoreHarness) -> None:
        push_jobs(harness, "z", 1, custom={"limit": {"key": "task", "concurrency": 5}})
        assert harness.store.kill("z0", harness.now)
        push_jobs(harness, "a", 3, custom={"limit": {"key": "task", "concurrency": 1}})
        harness.advance(1)
        assert harness.store.requeue("z0", harness.now)
        harness.restart()
        assert len(harness.fetch_jids()) == 1

    def test_limit_key_of_255_multibyte_characters_is_enforced_after_a_restart(self, harness: StoreHarness) -> None:
        push_jobs(harness, "a", 3, custom={"limit": {"key": "€" * 255, "rate": 1, "per": 60}})
        assert run_jobs(harness, 3) == "a"
        harness.restart()
        assert run_jobs(harness, 3) == ""
        harness.advance(61)
        assert run_jobs(harness, 3) == "a"
