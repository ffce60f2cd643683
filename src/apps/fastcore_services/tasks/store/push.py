"""Parsing and enqueueing of producers' JSON. Shared by both stores."""

from collections.abc import Iterable, Sequence

import msgspec
from msgspec import Raw, Struct

from fastcore_services.tasks.core.duplicates import DUPLICATE
from fastcore_services.tasks.core.job import InvalidJobError, Job, read_job
from fastcore_services.tasks.store.interface import RejectedError


class _JobId(Struct):
    jid: str = ""


split_array = msgspec.json.Decoder(list[Raw]).decode
_decode_job_id = msgspec.json.Decoder(_JobId).decode


class PushMixin:
    """Adds methods that parse jobs from JSON and enqueue them with the store's `push`. The JSON must be valid UTF-8."""

    def push(self, jobs: Sequence[Job], now: int) -> list[RejectedError | None]:
        raise NotImplementedError

    def push_text(self, text: bytes, now: int) -> None:
        """Parse and enqueue one job. Raises InvalidJobError or RejectedError on failure."""
        [refused] = self.push([read_job(text, now)], now)
        if refused is not None:
            raise refused

    def push_array(self, text: bytes, now: int) -> dict[str, str]:
        """Enqueue a JSON array of jobs, and return an error message for each job that was rejected.

        The messages are keyed by job id, or by array index if the job has no readable id.
        """
        try:
            jobs = split_array(text)
        except (msgspec.DecodeError, RecursionError) as error:
            raise InvalidJobError(str(error)) from None
        return self.push_each(enumerate(map(bytes, jobs)), now)

    def push_each(self, texts: Iterable[tuple[int, bytes]], now: int) -> dict[str, str]:
        """Enqueue (index, JSON) pairs. Return the error of each rejected job by its id, or by index if it has none."""
        errors: dict[str, str] = {}
        jobs = []
        for index, text in texts:
            try:
                jobs.append(read_job(text, now))
            except InvalidJobError as error:
                errors[_extract_jid(text) or str(index)] = str(error)
        for job, refused in zip(jobs, self.push(jobs, now), strict=True):
            if refused is not None:
                reply = f"{refused.code} {refused}"
                # Several jobs can have one id. A harmless DUPLICATE must not hide another's real error.
                errors[job.jid] = errors.get(job.jid, reply) if refused.code == DUPLICATE else reply
        return errors


def _extract_jid(text: bytes) -> str:
    """Extract the jid from an invalid job, or return an empty string."""
    try:
        return _decode_job_id(text).jid
    except msgspec.DecodeError, RecursionError:
        return ""
