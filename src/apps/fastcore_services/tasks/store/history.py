"""The job history: the most recently finished jobs. Shared by both stores.

Writing a record for every job would cost a large part of the throughput, although a busy broker would delete most of
them within a second. Finished jobs therefore collect in a ring buffer, which is written later and without a sync. A
crash loses the buffer's contents.

The descriptions of tracked jobs and of workflow steps are also stored with their status, in the job's transaction.
"""

import contextlib
import threading
from collections import deque
from collections.abc import Iterable
from typing import Protocol

import msgspec

from fastcore_services.tasks.core.finished import Ending, FinishedJob, Outcome
from fastcore_services.tasks.core.job import to_json
from fastcore_services.tasks.core.timestamps import parse_time
from fastcore_services.tasks.store.interface import Filter, HistoryPage, RejectedError, StoreUnavailableError, Track
from fastcore_services.tasks.store.workflows import WorkflowMixin

RETENTION_MS = 86_400_000
FLUSH_DELAY_MS = 1000
FLUSH_MS_PER_JOB = 10
"""The pause after a flush, for each job that it wrote. A busy broker thus writes 100 records per second on average."""
CHUNK_SIZE = 100  # Number of records per write, and number examined per page.
LEASED_JOBS_MAX = 20_000
"""Maximum number of leased jobs that a store keeps in memory, so that it need not read them when they succeed."""

Key = tuple[int, str]
"""A record's position and job id. The position is the finish time in microseconds, made unique within a broker."""

decode_finished = msgspec.json.Decoder(FinishedJob).decode


class HistoryRecords(Protocol):
    """The stored history: one encoded `FinishedJob` per job id."""

    def write(self, records: list[tuple[Key, bytes, int]], now: int) -> None:
        """Store records with distinct ids, oldest first, and delete the oldest ones beyond the size limit.

        The third element of a record is its `Ending.row_id`.
        """

    def get(self, jid: str) -> bytes | None: ...

    def page(self, before: Key | None, limit: int) -> list[tuple[Key, bytes]]:
        """Return records in descending order of their keys, starting below `before`."""


class JobHistory:
    """Buffers, writes and queries the last `size` finished jobs."""

    def __init__(self, records: HistoryRecords, size: int):
        self._records = records
        self._buffer: deque[Ending] = deque(maxlen=size)
        self._lock = threading.Lock()
        """Makes a query wait for a flush that is in progress."""
        self._position = 0
        """The position of the latest record: its finish time in microseconds, made unique."""
        self._not_before = 0
        """The earliest time of the next timed flush. The pause grows with the size of the previous flush."""
        self.flush_at: int | None = None

    def add(self, endings: Iterable[Ending], now: int) -> None:
        """Record jobs whose transaction has committed. They must be `trimmed`."""
        self._buffer.extend(endings)
        if self.flush_at is None and self._buffer:
            self.flush_at = max(now + FLUSH_DELAY_MS, self._not_before)

    def flush_if_due(self, now: int) -> None:
        if self.flush_at is not None and self.flush_at <= now:
            self.flush(now)

    def flush(self, now: int) -> None:
        """Write the buffer. Its contents are dropped if the disk is full, and kept if the store is unavailable."""
        with self._lock, contextlib.suppress(RejectedError):
            endings = list(self._buffer)
            self.clear_buffer()
            if endings:
                self._not_before = now + FLUSH_MS_PER_JOB * len(endings)
            for start in range(0, len(endings), CHUNK_SIZE):
                # If an id has ended twice, the dict keeps only its latest record.
                records = {ending.job.jid: self._encode(ending) for ending in endings[start : start + CHUNK_SIZE]}
                try:
                    self._records.write(sorted(records.values()), now)
                except StoreUnavailableError:
                    unwritten = [*endings[start:], *self._buffer]  # More jobs may have ended during the write.
                    self.clear_buffer()
                    self.add(unwritten, now)
                    return

    def _encode(self, ending: Ending) -> tuple[Key, bytes, int]:
        self._position = max(self._position + 1, ending.at * 1000)
        return (self._position, ending.job.jid), to_json(ending.describe()), ending.row_id

    def clear_buffer(self) -> None:
        self._buffer.clear()
        self.flush_at = None

    def find(self, jid: str, now: int) -> FinishedJob | None:
        self.flush(now)
        text = self._records.get(jid)
        finished = None if text is None else decode_finished(text)
        return finished if finished is not None and finished.finished > now - RETENTION_MS else None

    def page(self, job_filter: Filter, outcome: Outcome | None, now: int, after: str | None, limit: int) -> HistoryPage:
        """Return a page of the matching finished jobs, newest first. Raise ValueError if `after` is malformed.

        The cursor `after` is "position:jid" of the last record that the previous page examined.
        """
        position, _, jid = (after or "").partition(":")
        if not after:
            self.flush(now)  # The first page must include the jobs that are still buffered.
        elif not 0 <= int(position) < 1 << 63 or not jid.isprintable():  # A position is a signed 64-bit integer.
            raise ValueError(f"invalid cursor {after!r}")
        found: list[FinishedJob] = []
        before = (int(position), jid) if after else None
        records = self._records.page(before, CHUNK_SIZE + 1)  # The extra record shows whether another page follows.
        for scanned, (key, text) in enumerate(records, 1):
            finished = decode_finished(text)
            if finished.finished <= now - RETENTION_MS:
                break
            if outcome in (None, finished.outcome) and job_filter.matches_finished(finished):
                found.append(finished)
            is_page_complete = len(found) == limit or scanned == CHUNK_SIZE
            if is_page_complete and scanned < len(records):
                last_position, last_jid = key
                return HistoryPage(found, f"{last_position}:{last_jid}")
        return HistoryPage(found, None)


class HistoryMixin(WorkflowMixin):
    """Implements the queries of `JobStore` for finished jobs."""

    _history: JobHistory

    def _tracked_details(self, jid: str, now: int) -> bytes:
        """Return the encoded `FinishedJob` that is stored with a tracked job's status, or nothing."""
        raise NotImplementedError

    def history(
        self, job_filter: Filter, outcome: Outcome | None, now: int, after: str | None = None, limit: int = 100
    ) -> HistoryPage:
        return self._history.page(job_filter, outcome, now, after, limit)

    def finished(self, track: Track, now: int, in_history: bool = True) -> FinishedJob | None:
        """Return the latest description of an ended job, from the history, its status or its workflow step."""
        if not track.is_final:
            return None
        descriptions = [self._history.find(track.jid, now) if in_history else None]
        if track.state != "unknown":
            details = self._tracked_details(track.jid, now)
            descriptions.append(decode_finished(details) if details else None)
        if track.workflow:
            descriptions.append(self._finished_step(track.jid))
        # Ids can be reused, and not every job is described, so a description may be that of an earlier job.
        status_updated_at = parse_time(track.updated_at) if track.updated_at else 0
        current = [job for job in descriptions if job is not None and job.finished >= status_updated_at]
        return max(current, key=lambda job: job.finished, default=None)
