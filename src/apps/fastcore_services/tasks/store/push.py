"""Jobs as producers send them, one or an array: what every store makes of their JSON."""

from collections.abc import Iterable, Sequence

import msgspec
from msgspec import Raw, Struct

from fastcore_services.tasks.core.job import BadJob, Job, read_job
from fastcore_services.tasks.store.duplicates import DUPLICATE
from fastcore_services.tasks.store.interface import Refused


class _Named(Struct):
    jid: str = ""


_array = msgspec.json.Decoder(list[Raw]).decode
_named = msgspec.json.Decoder(_Named).decode


class Pushing:
    """A part of stores. Texts are UTF-8, which the caller has made sure of."""

    def push(self, jobs: Sequence[Job], now: int) -> list[Refused | None]:
        raise NotImplementedError

    def push_text(self, text: bytes, now: int) -> None:
        """Raises BadJob, Refused."""
        [refused] = self.push([read_job(text, now)], now)
        if refused is not None:
            raise refused

    def push_array(self, text: bytes, now: int) -> dict[str, str]:
        """What was not taken: jid, or place in the array where there is none, to the reason. Raises BadJob: it is no
        array."""
        try:
            jobs = _array(text)
        except (msgspec.DecodeError, RecursionError) as problem:
            raise BadJob(str(problem)) from None
        return self.push_each(enumerate(map(bytes, jobs)), now)

    def push_each(self, texts: Iterable[tuple[int, bytes]], now: int) -> dict[str, str]:
        errors: dict[str, str] = {}
        jobs = []
        for place, text in texts:
            try:
                jobs.append(read_job(text, now))
            except BadJob as problem:
                errors[_jid_in(text) or str(place)] = str(problem)
        for job, refused in zip(jobs, self.push(jobs, now), strict=True):
            if refused is not None:
                reply = f"{refused.code} {refused}"
                errors[job.jid] = errors.get(job.jid, reply) if refused.code == DUPLICATE else reply
        return errors


def _jid_in(text: bytes) -> str:
    """Of a job that could not be read; empty: it has none."""
    try:
        return _named(text).jid
    except (msgspec.DecodeError, RecursionError):
        return ""
