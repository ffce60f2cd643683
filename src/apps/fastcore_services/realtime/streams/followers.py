"""This worker's followers of streams, and the periodic check of those whose writers are silent."""

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.time_slice import in_chunks
from fastcore_services.realtime.core.publications import Position
from fastcore_services.realtime.core.server_sent_events import Outcome
from fastcore_services.realtime.core.stream_log import State, decode_record, stream_key
from fastcore_services.realtime.engine.base import Engine, EngineError
from fastcore_services.realtime.streams.follower import Follower, StreamReader
from fastcore_services.realtime.streams.jobs import REQUEST_JOBS, JobOutcomes
from fastcore_services.realtime.streams.updates import updates_channel

log = logging.getLogger("fastcore.realtime")

# A stream is checked after a second without updates, and then at intervals that grow with the silence.
SILENCE_SECONDS = 1.0
CHECK_SECONDS_MAX = 8.0
# A job's last batch travels apart from its outcome, so readers wait for it after the task queue has reported the end.
LAST_BATCH_SECONDS = 2.0
# They wait longer if the job has succeeded, because its writer is then alive, and may be changing to another node.
LIVE_WRITER_SECONDS = 8.0
# An unknown job may be about to be enqueued, and the writer of a lost stream sends it again within this time.
ABSENCE_SECONDS = 15.0


@dataclass(slots=True)
class _Watch:
    """A follower, and what the checks have found."""

    follower: Follower
    job_id: str
    """The ID of the job that the stream is named after, or empty for a named stream."""
    stop_listening: Callable[[], None]
    checked_at: float = 0.0
    has_seen_job: bool = False
    ended_at: float | None = None
    """The monotonic time at which a check first found that the job has ended, or that the stream is absent."""


class Followers:
    """Starts and stops following streams, repairs lost updates, and ends the streams whose writers never will.

    Args:
        jobs: None if the `tasks` setting is missing.
    """

    def __init__(self, engine: Engine, jobs: JobOutcomes | None):
        self._broker = engine.broker
        self._store = engine.streams
        self._jobs = jobs
        self._watches: dict[str, _Watch] = {}
        self._has_warned = False
        self._checker = background.spawn(self._check_forever)

    def stop(self) -> None:
        self._checker.kill()
        if self._jobs is not None:
            self._jobs.close()

    def readers(self) -> Iterator[StreamReader]:
        for watch in self._watches.values():
            yield from watch.follower.readers

    def follow(
        self, kind: str, name: str, position: Position | None, connect: Callable[[StreamReader], object]
    ) -> None:
        """Add a reader of a stream. `connect` gives it a client. Raises EngineError and what `connect` raises."""
        key = stream_key(kind, name)
        job_id = name if kind == "job" else ""
        outdated_epoch = self._find_outdated_epoch(key, job_id, position) if job_id else ""
        watch = self._watches.get(key)
        if watch is None:
            follower = Follower(key, self._store, self._unfollow)
            watch = _Watch(follower, job_id, self._broker.listen(updates_channel(key), follower.on_update))
            self._watches[key] = watch
        follower = watch.follower
        if outdated_epoch:
            follower.outdated_epoch = outdated_epoch
        reader = StreamReader(follower, position)
        try:
            connect(reader)
        except BaseException:
            follower.remove(reader)
            raise
        follower.add(reader)

    def _unfollow(self, follower: Follower) -> None:
        self._watches.pop(follower.key).stop_listening()

    def _find_outdated_epoch(self, key: str, job_id: str, position: Position | None) -> str:
        """Return the stream's epoch if an earlier job with the same ID has written it. Raises EngineError."""
        if self._jobs is None:
            if not self._has_warned:
                self._has_warned = True
                log.warning(
                    "set `tasks`, or readers will wait forever for jobs that are cancelled or whose workers die"
                )
            return ""
        [record] = self._store.load([key])
        state = decode_record(record, time.time())
        if state is None or (position is not None and position.epoch == state.epoch):
            return ""
        is_outdated = self._jobs.is_outdated(job_id, state)
        if is_outdated is None:  # The view has granted access only to the current job.
            raise EngineError("the task queue cannot confirm that the stream belongs to the job")
        return state.epoch if is_outdated else ""

    # --- checks ---

    def _check_forever(self) -> None:
        while True:
            background.wait_for_tick()
            for watches in in_chunks(list(self._watches.values()), REQUEST_JOBS):
                now = time.monotonic()
                due = [watch for watch in watches if _is_due(watch, now)]
                if due:
                    with suppress(EngineError):
                        self._check(due)

    def _check(self, watches: list[_Watch]) -> None:
        """Compare the streams with their readers, and with their jobs."""
        started = time.monotonic()
        records = self._store.load([watch.follower.key for watch in watches])
        states = [watch.follower.state_in(record) for watch, record in zip(watches, records, strict=True)]
        job_ids = [watch.job_id if state is None else state.job for watch, state in zip(watches, states, strict=True)]
        outcomes = self._jobs.look_up([*filter(None, job_ids)]) if self._jobs else {}
        for watch, state, job_id in zip(watches, states, job_ids, strict=True):
            watch.checked_at = started
            follower = watch.follower
            if follower.updated_at >= started:  # The state is outdated.
                continue
            if state is not None:
                follower.compare(state)
            if job_id and self._jobs is not None:
                if job_id in outcomes:  # Otherwise the task queue is away.
                    _end_with_job(watch, state, outcomes[job_id])
            else:
                _end_if_absent(watch, state)


def _is_due(watch: _Watch, now: float) -> bool:
    silence = now - watch.follower.updated_at
    if silence < SILENCE_SECONDS:
        return False
    return watch.ended_at is not None or now - watch.checked_at >= min(silence / 2, CHECK_SECONDS_MAX)


def _end_with_job(watch: _Watch, state: State | None, outcome: Outcome | None) -> None:
    """End the responses if the job has ended, and its writer has had time to end the stream."""
    follower = watch.follower
    if outcome is None:
        watch.has_seen_job = True
        watch.ended_at = None
    elif state is None and outcome == "unknown" and not watch.has_seen_job:
        _end_if_absent(watch, state)
    elif state is None or state.outcome is None:
        has_live_writer = state is not None and outcome in ("success", "unknown")
        if _has_waited(watch, LIVE_WRITER_SECONDS if has_live_writer else LAST_BATCH_SECONDS):
            up_to_date = [reader for reader in follower.readers if not reader.is_behind]
            follower.abandon(up_to_date, outcome, is_absent=state is None)


def _end_if_absent(watch: _Watch, state: State | None) -> None:
    """Tell the readers of an absent stream, whose job is unknown if it has one, that it is gone.

    Those that have a part of it also get its end. The others keep waiting, because it may be yet to start. The task
    queue does not know the later tasks of a Celery chain, for example.
    """
    untold = [reader for reader in watch.follower.readers if not reader.knows_absence]
    if state is not None or not untold:
        watch.ended_at = None
    elif _has_waited(watch, ABSENCE_SECONDS):
        for reader in untold:
            if reader.position is None:
                reader.report_absence()
            else:
                watch.follower.abandon([reader], "unknown", is_absent=True)


def _has_waited(watch: _Watch, seconds: float) -> bool:
    """Return whether `seconds` have passed since the first check that found an end, and since the last update."""
    if watch.ended_at is None:
        watch.ended_at = watch.checked_at
    return watch.checked_at - max(watch.ended_at, watch.follower.updated_at) >= seconds
