"""For tests of programs that enqueue: a broker that runs each job at once, and a worker for other brokers that live in
the process of a test."""

import itertools
import math
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import Struct

from fastcore.tasks._internal.execution import done, ended, execute, run, task_of
from fastcore.tasks._internal.values import to_json
from fastcore.tasks.commands import Verbs, from_json
from fastcore.tasks.context import Context, Retry, Snooze
from fastcore.tasks.errors import Refused
from fastcore.tasks.outcome import Done, Failed, Outcome, Released
from fastcore.tasks.received_job import Failure, Received

if TYPE_CHECKING:
    from fastcore.tasks.app import App

TRIES_MAX = 100  # of a job that asks again and again to be tried later
FETCH = 100  # jobs at a time


class _Batch(Struct):
    success: dict[str, Any] | None = None
    complete: dict[str, Any] | None = None
    results: list[Any] = []
    failed: bool = False


class Eager(Verbs):
    """`App.eager` makes one."""

    def __init__(self, app: "App", run: bool, raises: bool):
        self.jobs: list[Received] = []
        """All that were enqueued, in their order."""
        self.schedules_set: dict[str, dict[str, Any]] = {}
        """By name."""
        self._app, self._run, self._raises = app, run, raises
        self._tracks: dict[str, dict[str, Any]] = {}
        self._blocked_until: dict[str, float] = {}
        self._batches: dict[str, _Batch] = {}
        self._count = itertools.count(1)

    def call(self, verb: str, argument: bytes = b"") -> bytes | None:
        word, _, rest = argument.partition(b" ")
        match verb, word:
            case "PUSH", _:
                reply = self._push(from_json(argument))
                if reply.startswith("IDINUSE"):
                    raise Refused.of(reply)
                return b"DUPLICATE" if reply else b"OK"
            case "PUSHB", _:
                return to_json({job["jid"]: reply for job in from_json(argument) if (reply := self._push(job))})
            case "TRACK", b"SET":
                told = from_json(rest)
                self._tracks.setdefault(told["jid"], {}).update(told)
            case "TRACK", _:
                return to_json({"state": "unknown", **self._tracks.get(rest.decode(), {})})
            case "CANCEL", _:
                return to_json(dict.fromkeys(from_json(argument), "unknown"))
            case "BATCH", b"NEW":
                bid = f"batch-{next(self._count)}"
                self._batches[bid] = msgspec.json.decode(rest, type=_Batch)
                return bid.encode()
            case "BATCH", b"COMMIT":
                self._commit(self._batches[rest.decode()])
            case "CRON", b"SET":
                schedule = from_json(rest)
                self.schedules_set[schedule["name"]] = schedule
            case "CRON", b"REMOVE":
                self.schedules_set.pop(rest.decode(), None)
            case "CRON", b"LIST":
                return to_json(list(self.schedules_set.values()))
            case _:
                raise Refused(f"{verb} {word.decode()}: a broker that runs jobs at once has nothing for it")
        return b"OK"

    def _push(self, job: dict[str, Any]) -> str:
        """Run the job unless its id is in use. Return the broker's reply in that case, and otherwise nothing."""
        jid = job["jid"]
        state = self._tracks.get(jid, {}).get("state")
        if state == "dead":
            return f"IDINUSE job {jid} is dead"
        if state == "enqueued" or (state == "success" and self._app.clock() < self._blocked_until[jid]):
            return f"{'IDINUSE' if 'bid' in job.get('custom', {}) else 'DUPLICATE'} a job with the id {jid} exists"
        self._take(job)
        return ""

    def _take(self, said: dict[str, Any], *first: Any) -> None:
        """first: the result it takes."""
        if said.get("custom", {}).get("takes_result"):
            said["args"] = [*first, *said["args"]]
        job = msgspec.convert(said, Received)
        job.custom["fencing_token"] = next(self._count)
        self.jobs.append(job)
        track = self._tracks.setdefault(job.jid, {})
        track["state"] = "enqueued"
        if not self._run:
            return
        try:
            outcome = self._outcome(job)
        except BaseException:
            del self._tracks[job.jid]  # The caller sees the error, and may enqueue the id again.
            raise
        bid = job.custom.get("bid", "")
        batch = self._batches.get(bid, _Batch())
        if isinstance(outcome, Done):
            result = from_json(outcome.result or b"null")
            track.update(state="success", result=result)
            self._blocked_until[job.jid] = self._app.clock() + job.custom.get("dedupe_for", -math.inf)
            if then := job.custom.get("then"):
                custom = then[0].setdefault("custom", {})
                custom["then"] = then[1:]
                if bid:
                    custom["bid"] = bid
                self._take(then[0], result)
            else:
                batch.results.append(result)
        elif isinstance(outcome, Failed):
            track.update(state="dead", failure=msgspec.to_builtins(outcome))
            batch.failed = True

    def _outcome(self, job: Received) -> Outcome:
        for tried in range(TRIES_MAX):
            with Context(self._app, job) as context:
                try:
                    task = task_of(self._app, job)
                    return done(task, job, run(task, context))
                except (Retry, Snooze) as later:
                    if isinstance(later, Retry):
                        job.failure = Failure(tried)
                except Exception as error:
                    if self._raises:
                        raise
                    return ended(job, error)
        raise RuntimeError(f"{job.jobtype} asked {TRIES_MAX} times to be tried later")

    def _commit(self, batch: _Batch) -> None:
        if batch.success is not None and not batch.failed:
            self._take(batch.success, batch.results)
        if batch.complete is not None:
            self._take(batch.complete)


def work(
    app: "App", broker: Verbs, queues: Iterable[str] = ("default",), wait: float = 0.0, at_once: int = FETCH
) -> int:
    """Runs what is due, in this thread, until for `wait` seconds nothing is; how many jobs that were. broker: a Client
    with a wid, or the one of `fastcore_services.tasks.testing`. at_once: so many are fetched together."""
    count = 0
    while jobs := broker.fetch(queues, at_once, wait):
        outcomes = [execute(app, job) for job in jobs]
        broker.report(
            [one for one in outcomes if isinstance(one, Done)],
            [one for one in outcomes if isinstance(one, Failed)],
            [one for one in outcomes if isinstance(one, Released)],
        )
        count += len(jobs)
    return count
