"""Tells the broker what became of jobs. What ends while it answers goes with the next report: so there are few when
much is done, and none waits when little is."""

import logging
import threading
import time
from collections import deque
from collections.abc import Callable

from fastcore import logformat
from fastcore.tasks._internal.values import to_json
from fastcore.tasks._worker.critical_thread import vital
from fastcore.tasks._worker.inflight import Hand
from fastcore.tasks._worker.job_table import DONE, ENDED, FREE
from fastcore.tasks._worker.prefetch import Pace
from fastcore.tasks.client import Client
from fastcore.tasks.commands import FRAME_BYTES, from_json
from fastcore.tasks.errors import Refused, Unavailable
from fastcore.tasks.outcome import Done, Failed, Outcome, Released

log = logging.getLogger("fastcore.tasks.worker")

KINDS = {Done: ("done", 0), Failed: ("failed", 1), Released: ("released", 2)}
"""What a report calls them, and where they are counted."""
PAUSE = 1.0  # before what was refused is tried again

Ended = tuple[int, Outcome, float]
"""Its place, what became of it, and how many seconds it ran."""


class Reporter:
    """told: called when there are places for more jobs."""

    def __init__(self, client: Client, hand: Hand, pace: Pace, told: Callable[[], None]):
        self._client, self._hand, self._pace, self._told = client, hand, pace, told
        self._states = hand.ledger.states
        self._ended: deque[Ended] = deque()
        self._wake = threading.Event()
        self._waits = self._over = False
        self._thread = vital(self._run, "reporter")
        self._thread.start()

    def put(self, place: int, outcome: Outcome, seconds: float) -> None:
        """From any thread."""
        self._states[place] = DONE if type(outcome) is Done and outcome.result is None else ENDED
        self._ended.append((place, outcome, seconds))
        if self._waits:
            self._wake.set()

    def finish(self) -> None:
        """Returns when everything has been told."""
        self._over = True
        self._wake.set()
        self._thread.join()

    def _run(self) -> None:
        while True:
            ended = [self._ended.popleft() for _ in range(len(self._ended))]
            if ended:
                self._tell(ended)
            elif self._over:
                return
            else:
                self._rest()

    def _rest(self) -> None:
        self._waits = True
        self._wake.clear()
        if not self._ended and not self._over:
            self._wake.wait()
        self._waits = False

    def _tell(self, ended: list[Ended]) -> None:
        """Until the broker has answered: for hours, if it is away for so long."""
        text = _report(ended)
        if len(text) > FRAME_BYTES:
            half = len(ended) // 2
            parts = [ended[:half], ended[half:]] if half else [[_without_result(*ended[0], len(text))]]
            for part in parts:
                self._tell(part)
            return
        refused = from_json(self._ask(text), type=dict[str, str])
        for place, outcome, _ in ended:
            self._note(place, outcome, refused)
            self._states[place] = FREE
        self._told()

    def _ask(self, text: bytes) -> bytes:
        while True:
            began = time.monotonic()
            try:
                answer = self._client.call("REPORT", text)
            except Unavailable:
                continue  # it has tried for as long as a call may take
            except Refused as refused:
                log.error("the broker takes no reports: %s", refused)
                time.sleep(PAUSE)
                continue
            self._pace.answered(time.monotonic() - began)
            return answer or b"{}"

    def _note(self, place: int, outcome: Outcome, refused: dict[str, str]) -> None:
        self._hand.ledger.counts[KINDS[type(outcome)][1]] += 1
        if type(outcome) is Done and not refused:
            return
        job = self._hand.jobs[place]
        assert job is not None
        extra = {"fields": {"job_id": job.jid, "trace_id": logformat.parse_trace_id(job.custom.get("traceparent"))}}
        if job.jid in refused:
            log.warning("%s %s: its end came too late: %s", job.jobtype, job.jid, refused[job.jid], extra=extra)
        elif isinstance(outcome, Failed):
            why = f"{outcome.errtype}: {outcome.message}"
            log.warning("%s %s failed, try %d: %s", job.jobtype, job.jid, job.attempt, why, extra=extra)


def _report(ended: list[Ended]) -> bytes:
    told: dict[str, list[Outcome]] = {}
    for _, outcome, seconds in ended:
        if not isinstance(outcome, Released):
            outcome.ran = round(seconds, 6)
        told.setdefault(KINDS[type(outcome)][0], []).append(outcome)
    return to_json(told)


def _without_result(place: int, outcome: Outcome, seconds: float, size: int) -> Ended:
    why = f"it was done, but its report has {size} bytes, and the broker takes {FRAME_BYTES}: keep the result elsewhere"
    return place, Failed(outcome.jid, outcome.token, "Unsendable", why, final=True), seconds
