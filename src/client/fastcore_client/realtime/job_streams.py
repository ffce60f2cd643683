"""The streams of this process's running jobs."""

import functools
import logging
from collections.abc import Callable, Iterable

from fastcore_client.realtime import settings
from fastcore_client.realtime.errors import RealtimeError
from fastcore_client.realtime.outbox import Outbox, Outcome
from fastcore_client.realtime.sender import Sender, sender_for
from fastcore_client.realtime.streams import Writer, encode_event
from fastcore_client.received_job import ReceivedJob

log = logging.getLogger("fastcore.realtime.client")


class JobStream(Writer):
    """The stream of one attempt of a job. Creating it starts the stream again, which resets its readers.

    Args:
        name: Usually the job's ID, or empty to discard the events.
    """

    def __init__(self, name: str, job: ReceivedJob, on_event: Callable[[bytes], None]):
        outbox = Outbox(name, job.token or 1, job.jid, job.created_at)
        super().__init__(outbox, _find_sender() if name else None, on_event)
        self._progress = b""
        self._is_handed_over = False

    def replay(self, events: Iterable[bytes]) -> None:
        """Write the encoded events of a step that an earlier attempt has finished."""
        for event in events:
            if self._on_event is not None:  # The step may be part of another one.
                self._on_event(event)
            self._add(event)

    def report_progress(self, percent: int, desc: str | None) -> None:
        event = encode_event(
            {"percent": percent, "desc": desc and str(desc).encode(errors="replace").decode()}, "progress"
        )
        if event != self._progress:
            self._progress = event
            self._add(event)

    def hand_over(self, job_id: str) -> None:
        """Leave the stream's end to another job, which continues this one's work."""
        self._is_handed_over = True
        self._outbox.job = job_id
        if self._sender is not None:
            self._sender.wake(self._outbox)

    def release(self) -> None:
        """Stop keeping the stream alive, because the attempt is over. Its remaining events are still sent."""
        self._outbox.needs_heartbeat = False

    def end(self, outcome: Outcome) -> None:
        """End the stream, unless it has ended or has been handed over."""
        if not self._is_handed_over:
            self._end(outcome)


def _find_sender() -> Sender | None:
    try:
        return sender_for(settings.server_api())
    except RealtimeError as error:
        warn_once(str(error))
        return None


@functools.cache
def warn_once(reason: str) -> None:
    log.warning("the streams of jobs are discarded: %s", reason)
