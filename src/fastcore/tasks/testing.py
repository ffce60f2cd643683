"""Test helpers: a broker that runs jobs inline, and a worker loop that runs in the calling thread."""

import itertools
import math
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import Struct

from fastcore.tasks._internal.execution import execute, find_task, outcome_from_error, outcome_from_result, run
from fastcore.tasks._internal.values import to_json
from fastcore.tasks.commands import Commands, from_json
from fastcore.tasks.context import Context, Retry, Snooze
from fastcore.tasks.errors import RejectedError
from fastcore.tasks.outcome import Done, Failed, Outcome, Released
from fastcore.tasks.received_job import Failure, ReceivedJob

if TYPE_CHECKING:
    from fastcore.tasks.app import App

ATTEMPTS_MAX = 100  # Maximum attempts of a job that keeps raising Retry or Snooze.
DEFAULT_BATCH_SIZE = 100  # Default number of jobs per fetch.


class _Batch(Struct):
    success: dict[str, Any] | None = None
    complete: dict[str, Any] | None = None
    results: list[Any] = []
    failed: bool = False


class EagerBroker(Commands):
    """A fake broker that runs each job as soon as it is enqueued. Created by `App.eager`."""

    def __init__(self, app: "App", run: bool, raises: bool):
        self.jobs: list[ReceivedJob] = []
        """All enqueued jobs, in order."""
        self.schedules_set: dict[str, dict[str, Any]] = {}
        """The installed schedules, by name."""
        self._app, self._run, self._raises = app, run, raises
        self._tracks: dict[str, dict[str, Any]] = {}
        self._blocked_until: dict[str, float] = {}
        self._batches: dict[str, _Batch] = {}
        self._count = itertools.count(1)

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        """Execute a command in memory and return its reply. Raises RejectedError if it is not supported."""
        word, _, rest = argument.partition(b" ")
        match command, word:
            case "PUSH", _:
                reply = self._push(from_json(argument))
                if reply.startswith("IDINUSE"):
                    raise RejectedError.from_reply(reply)
                return b"DUPLICATE" if reply else b"OK"
            case "PUSHB", _:
                return to_json({job["jid"]: reply for job in from_json(argument) if (reply := self._push(job))})
            case "TRACK", b"SET":
                progress = from_json(rest)
                self._tracks.setdefault(progress["jid"], {}).update(progress)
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
                raise RejectedError(
                    f"the broker command {command} {word.decode()} is not supported in eager mode, which runs jobs "
                    "inline without a broker"
                )
        return b"OK"

    def _push(self, job: dict[str, Any]) -> str:
        """Run the job and return "". If its id is in use, return the error text that a real broker would send
        instead.
        """
        jid = job["jid"]
        state = self._tracks.get(jid, {}).get("state")
        if state == "dead":
            return f"IDINUSE job {jid} is dead"
        if state == "enqueued" or (state == "success" and self._app.clock() < self._blocked_until[jid]):
            return f"{'IDINUSE' if 'bid' in job.get('custom', {}) else 'DUPLICATE'} a job with the id {jid} exists"
        self._accept(job)
        return ""

    def _accept(self, fields: dict[str, Any], *first: Any) -> None:
        """Record and run a job. `first` holds the result of the preceding step, if there is one."""
        if fields.get("custom", {}).get("takes_result"):
            fields["args"] = [*first, *fields["args"]]
        job = msgspec.convert(fields, ReceivedJob)
        job.custom["fencing_token"] = next(self._count)
        self.jobs.append(job)
        track = self._tracks.setdefault(job.jid, {})
        track["state"] = "enqueued"
        if not self._run:
            return
        try:
            outcome = self._execute(job)
        except BaseException:
            # The task's exception propagates out of `enqueue`. Delete the job's status, so that a second `enqueue` with
            # the same job id is not treated as a duplicate.
            del self._tracks[job.jid]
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
                self._accept(then[0], result)
            else:
                batch.results.append(result)
        elif isinstance(outcome, Failed):
            track.update(state="dead", failure=msgspec.to_builtins(outcome))
            batch.failed = True

    def _execute(self, job: ReceivedJob) -> Outcome:
        for tried in range(ATTEMPTS_MAX):
            with Context(self._app, job) as context:
                try:
                    task = find_task(self._app, job)
                    return outcome_from_result(task, job, run(task, context))
                except (Retry, Snooze) as request:
                    if isinstance(request, Retry):
                        job.failure = Failure(tried)
                except Exception as error:
                    if self._raises:
                        raise
                    return outcome_from_error(job, error)
        raise RuntimeError(
            f"giving up on task {job.jobtype}: it raised Retry or Snooze {ATTEMPTS_MAX} times, the limit in eager "
            "mode (which runs jobs inline for tests)"
        )

    def _commit(self, batch: _Batch) -> None:
        if batch.success is not None and not batch.failed:
            self._accept(batch.success, batch.results)
        if batch.complete is not None:
            self._accept(batch.complete)


def work(
    app: "App",
    broker: Commands,
    queues: Iterable[str] = ("default",),
    wait: float = 0.0,
    batch_size: int = DEFAULT_BATCH_SIZE,
) -> int:
    """Fetch and run jobs in the calling thread until the queues are empty, and return how many ran.

    Args:
        broker: A Client with a worker ID (`wid`), or a `fastcore_services.tasks.testing.Broker`.
        queues: Queues to fetch from, in priority order.
        wait: Seconds to wait for another job before returning.
        batch_size: Maximum number of jobs per fetch.
    """
    count = 0
    while jobs := broker.fetch(queues, batch_size, wait):
        outcomes = [execute(app, job) for job in jobs]
        broker.report(
            [outcome for outcome in outcomes if isinstance(outcome, Done)],
            [outcome for outcome in outcomes if isinstance(outcome, Failed)],
            [outcome for outcome in outcomes if isinstance(outcome, Released)],
        )
        count += len(jobs)
    return count
