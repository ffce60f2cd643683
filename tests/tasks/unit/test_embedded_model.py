"""Model-based test of the embedded store, including crashes that lose unsynced writes."""

import json
from copy import deepcopy
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from fastcore.disk import SimDisk
from fastcore_services.tasks.core.job import read_job
from fastcore_services.tasks.core.reports import Done, Failed, Released, Report
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import Filter, StoreRules

NOW = 1_800_000_000_000
JIDS = [f"j{n}" for n in range(8)]
WIDS = ["w0", "w1", "w2"]
QUEUES = ["a", "b"]
RULES = StoreRules(crashes_max=3, worker_timeout=60_000, jobs_max=6)
KEY = {"key": "k", "concurrency": 2}


class StoreMachine(RuleBasedStateMachine):
    """Models each job's state by jid. A crash rolls back both the store and the model to the last sync."""

    def __init__(self) -> None:
        super().__init__()
        self.disk = SimDisk(1)
        self.now = NOW
        self.jobs: dict[str, dict[str, Any]] = {}
        self.synced: dict[str, dict[str, Any]] = {}
        # The token of an unsynced lease may be reused after a crash.
        self.token = 0
        self.synced_token = 0
        self._open()

    def _open(self) -> None:
        self.store = EmbeddedStore(self.disk, RULES, self.now, rng=lambda: 0.0, segment_bytes=1 << 20)
        self.workers: dict[str, Any] = {}

    def _worker(self, wid: str) -> Any:
        if wid not in self.workers:
            self.workers[wid] = self.store.hello(wid, {}, self.now)
        return self.workers[wid]

    def _in(self, state: str) -> list[dict[str, Any]]:
        return [job for job in self.jobs.values() if job["state"] == state]

    @rule(
        jid=st.sampled_from(JIDS),
        queue=st.sampled_from(QUEUES),
        delay=st.sampled_from([0, 0, 500, 70_000]),
        retry=st.sampled_from([25, 0, -1, 1]),
        priority=st.integers(0, 255),
        limited=st.booleans(),
    )
    def push(self, jid: str, queue: str, delay: int, retry: int, priority: int, limited: bool) -> None:
        custom = {"priority": priority, "backoff": {"kind": "fixed", "delay": 5}, **({"limit": KEY} if limited else {})}
        fields = {"jid": jid, "jobtype": "t", "args": [jid], "queue": queue, "retry": retry, "custom": custom}
        if delay:
            fields["at"] = format_time(self.now + delay)
        alive = sum(other["state"] != "dead" for other in self.jobs.values())
        [refused] = self.store.push([read_job(json.dumps(fields).encode(), self.now)], self.now)
        if jid in self.jobs:
            assert refused is not None
            assert refused.code == ("IDINUSE" if self.jobs[jid]["state"] == "dead" else "DUPLICATE")
        elif refused is not None:
            assert refused.code == "FULL" and alive >= 6
        else:
            assert alive < 6
            self.jobs[jid] = {
                "state": "waiting",
                "queue": queue,
                "run_at": self.now + delay,
                "retry": retry,
                "failures": 0,
                "crashes": 0,
                "wid": "",
                "limited": limited,
            }

    @rule(
        wid=st.sampled_from(WIDS), queues=st.sampled_from([["a"], ["b"], ["a", "b"]]), n=st.sampled_from([1, 1, 2, 9])
    )
    def claim(self, wid: str, queues: list[str], n: int) -> None:
        due = {
            jid: job
            for jid, job in self.jobs.items()
            if job["state"] == "waiting" and job["queue"] in queues and job["run_at"] <= self.now
        }
        permits = KEY["concurrency"] - sum(job["limited"] for job in self._in("leased"))  # type: ignore[operator]
        free = sum(not job["limited"] for job in due.values())
        got = [json.loads(text) for text in self.store.claim(self._worker(wid), queues, n, self.now)]
        if self._limited_elsewhere(queues):
            assert free <= len(got) or len(got) == n  # A due job in another queue may hold a concurrency permit.
        else:
            assert len(got) == min(n, free + min(permits, len(due) - free))
        for fetched in got:
            assert fetched["jid"] in due and fetched["args"] == [fetched["jid"]]
            assert fetched["custom"]["fencing_token"] > self.token
            self.token = fetched["custom"]["fencing_token"]
            self.jobs[fetched["jid"]] |= {"state": "leased", "wid": wid, "claimed": self.now, "unconfirmed_until": None}
        assert sum(job["limited"] for job in self._in("leased")) <= KEY["concurrency"]  # type: ignore[operator]

    def _limited_elsewhere(self, queues: list[str]) -> bool:
        return any(job["limited"] and job["queue"] not in queues for job in self._in("waiting"))

    def _report(self, jid: str, wid: str, report: Report) -> bool:
        """Send a report and return whether the worker held the lease."""
        worker = self._worker(wid)
        job = self.jobs.get(jid)
        holds_lease = job is not None and job["state"] == "leased" and job["wid"] == wid
        refused = self.store.report(worker, report, self.now)
        if refused:
            assert refused[jid].code == "STALE" and job is not None and job["state"] in ("waiting", "leased")
        assert holds_lease != bool(refused) or job is None or job["state"] == "dead"
        return holds_lease

    @rule(jid=st.sampled_from(JIDS), wid=st.sampled_from(WIDS))
    def done(self, jid: str, wid: str) -> None:
        if self._report(jid, wid, Report(done=[Done(jid), Done(jid)])):
            del self.jobs[jid]

    @rule(jid=st.sampled_from(JIDS), wid=st.sampled_from(WIDS), final=st.booleans())
    def fail(self, jid: str, wid: str, final: bool) -> None:
        if not self._report(jid, wid, Report(failed=[Failed(jid, final=final)])):
            return
        job = self.jobs[jid]
        job |= {"failures": job["failures"] + 1, "ran": self.now - job["claimed"], "lost_at": -1}
        if job["retry"] == 0 or job.get("cancelled"):
            del self.jobs[jid]
        elif final or job["failures"] > job["retry"]:
            job |= {"state": "dead", "wid": ""}
        else:
            job |= {"state": "waiting", "wid": "", "run_at": self.now + 5000}

    @rule(jid=st.sampled_from(JIDS), wid=st.sampled_from(WIDS))
    def release(self, jid: str, wid: str) -> None:
        if self._report(jid, wid, Report(released=[Released(jid, delay=1)])):
            self._released(jid, 1000)

    def _released(self, jid: str, delay: int) -> None:
        if self.jobs[jid].get("cancelled"):
            del self.jobs[jid]
        else:
            self.jobs[jid] |= {"state": "waiting", "wid": "", "run_at": self.now + delay}

    @rule(jid=st.sampled_from(JIDS))
    def cancel(self, jid: str) -> None:
        job = self.jobs.get(jid)
        [outcome] = self.store.cancel([jid], self.now).values()
        if job is None or job["state"] == "dead":
            assert outcome == "unknown"
        elif job["state"] == "waiting":
            assert outcome == "cancelled"
            del self.jobs[jid]
        else:
            assert outcome == "told"
            job["cancelled"] = True

    def _lost(self, wid: str) -> None:
        for jid, job in list(self.jobs.items()):
            if job["state"] == "leased" and job["wid"] == wid:
                if job.get("enqueued", 0) <= job.get("lost_at", -1) > self.now - 500:
                    self._released(jid, 0)
                    continue
                job["lost_at"] = self.now
                before = job.get("ran", 0)
                job["ran"] = self.now - job["claimed"]
                job["crashes"] += job["crashes"] < 2 or job["ran"] <= before * 1.25 + 1000
                if job.get("cancelled"):
                    del self.jobs[jid]
                else:
                    dead = job["crashes"] == RULES.crashes_max
                    job |= {"wid": "", "state": "dead" if dead else "waiting", "run_at": self.now}

    @precondition(lambda self: self.workers)
    @rule(data=st.data())
    def leave(self, data: Any) -> None:
        wid = data.draw(st.sampled_from(sorted(self.workers)))
        self.store.disconnect(self.workers.pop(wid), self.now)
        self._lost(wid)

    @rule(seconds=st.sampled_from([0.4, 5, 30, 61]), beating=st.booleans())
    def advance(self, seconds: float, beating: bool) -> None:
        self.now += int(seconds * 1000)
        if beating:
            for worker in self.workers.values():
                self.store.beat(worker, self.now)
        dead = [worker.wid for worker in self.store.workers.by_wid.values() if worker.expires_at <= self.now]
        self.store.tick(self.now)
        for wid in dead:
            self.workers.pop(wid, None)
            self._lost(wid)
        for jid, job in list(self.jobs.items()):
            if job["state"] == "leased" and (job["unconfirmed_until"] or self.now + 1) <= self.now:
                self._released(jid, 0)

    @rule()
    def sync(self) -> None:
        self.store.sync()
        self.synced = deepcopy(self.jobs)
        self.synced_token = self.token

    @rule()
    def crash(self) -> None:
        self.disk.crash()
        self.jobs = deepcopy(self.synced)
        self.token = self.synced_token
        leased = self._in("leased")
        newest = max((job["claimed"] for job in leased), default=0)
        for job in leased:  # The replies for the most recent leases may have been lost.
            is_unconfirmed = job["unconfirmed_until"] or job["claimed"] > newest - 1000
            job["unconfirmed_until"] = self.now + RULES.worker_timeout if is_unconfirmed else None
        self._open()

    @rule()
    def restart(self) -> None:
        self.sync()
        self.crash()

    @rule(jid=st.sampled_from(JIDS), action=st.sampled_from(["requeue", "discard", "kill"]))
    def change(self, jid: str, action: str) -> None:
        job = self.jobs.get(jid)
        assert getattr(self.store, action)(jid, self.now) == (job is not None and job["state"] != "leased")
        if job is None or job["state"] == "leased":
            return
        if action == "discard":
            del self.jobs[jid]
        elif action == "kill":
            job["state"] = "dead"
        else:
            if job["state"] == "dead":
                job |= {"failures": 0, "crashes": 0}
            job |= {"state": "waiting", "run_at": self.now, "enqueued": self.now}

    @invariant()
    def store_matches_model(self) -> None:
        waiting = self._in("waiting")
        due = [job for job in waiting if job["run_at"] <= self.now]
        retries = [job for job in waiting if job["run_at"] > self.now and job["failures"]]
        counts = self.store.counts(self.now)
        assert 0 <= counts["held_back"] <= sum(job["limited"] for job in due)
        assert counts == {
            "ready": len(due) - counts["held_back"],
            "held_back": counts["held_back"],
            "scheduled": len(waiting) - len(due) - len(retries),
            "retries": len(retries),
            "leased": len(self._in("leased")),
            "dead": len(self._in("dead")),
        }
        for state, number in self.store.counts(self.now).items():
            assert len(self.store.jobs(state, Filter(), self.now).jobs) == number
        assert {key.decode() for key, _ in self.store._db.jobs.scan()} == set(self.jobs)


TestStore = StoreMachine.TestCase
