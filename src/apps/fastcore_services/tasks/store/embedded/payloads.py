"""Stores the JSON of a large job apart from its record, so that it is written only once.

The record is then a stub with the job's state and options. A change of state reads and rewrites only the stub, and so
does a restart. The payload is split into chunks, because the engine reads and compacts whole blocks. Their keys begin
with the job's time of creation, so that new payloads rarely overlap with older tables.
"""

import re

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from fastcore import lsm
from fastcore_client.job import LARGE_BYTES
from fastcore_services.tasks.core.job import RESERVED_OPTIONS, Job, encode_members

CHUNK_BYTES = 256 << 10
STUB_MEMBERS = b'"args":[],"backtrace":%d'
_STUB_MEMBERS = re.compile(rb'"args":\[\],"backtrace":\d+')  # Real members cannot match, because they include the id.

_decode_members = msgspec.json.Decoder(dict[str, Raw]).decode


class Payloads:
    """The keyspace of payloads. A payload has two parts: `Job.members`, and `Job.custom` without the options."""

    def __init__(self, keyspace: lsm.Keyspace):
        self._keyspace = keyspace

    def detach(self, job: Job, batch: lsm.WriteBatch) -> Job:
        """Return the record to store for `job`. If it is large, add its payload to `batch`, unless that is stored."""
        if not job.payload_sizes and len(job.members) + len(job.custom) <= LARGE_BYTES:
            return job
        custom = _decode_members(b"{%b}" % job.custom)
        options = {name: value for name, value in custom.items() if name in RESERVED_OPTIONS}
        stub = replace(job, members=STUB_MEMBERS % job.backtrace_lines, custom=encode_members(options, without=()))
        if not job.payload_sizes:
            parts = job.members, encode_members(custom, without=RESERVED_OPTIONS)
            stub.payload_sizes = tuple(map(len, parts))
            for part, text in enumerate(parts):
                for start in range(0, len(text), CHUNK_BYTES):
                    chunk = memoryview(text)[start : start + CHUNK_BYTES]
                    batch.put(_key(job, part, start), chunk, keyspace=self._keyspace)
        return stub

    def attach(self, job: Job) -> None:
        """Turn a stub into the complete job. If the payload is incomplete, as after a repair, set `job.fault`."""
        members = self._read(job, 0)
        custom = self._read(job, 1)
        if (sum(map(len, members)), sum(map(len, custom))) != job.payload_sizes:
            job.fault = "its arguments are missing from the store"
            return
        _fill(job, members, custom)

    def preview(self, stub: Job) -> Job:
        """Return a copy of a stub with the first chunk of each part, which is enough for `trimmed`."""
        job = replace(stub)
        _fill(job, self._read(stub, 0, limit=1), self._read(stub, 1, limit=1))
        return job

    def delete(self, job: Job, batch: lsm.WriteBatch) -> None:
        for part, size in enumerate(job.payload_sizes):
            for start in range(0, size, CHUNK_BYTES):
                batch.delete(_key(job, part, start), keyspace=self._keyspace)

    def _read(self, job: Job, part: int, limit: int | None = None) -> list[bytes]:
        end = _key(job, part, job.payload_sizes[part])
        return list(self._keyspace.scan(_key(job, part, 0), end, limit=limit, include_key=False, fill_cache=False))


def is_stub(job: Job) -> bool:
    return bool(job.payload_sizes) and _STUB_MEMBERS.fullmatch(job.members) is not None


def _fill(job: Job, members: list[bytes], custom: list[bytes]) -> None:
    job.members = b"".join(members)
    separator = b"," if job.custom and custom else b""
    job.custom = b"".join([job.custom, separator, *custom])


def _key(job: Job, part: int, start: int) -> bytes:
    return b"%b%b\0%c%b" % (job.created.to_bytes(8, "big"), job.jid.encode(), part, start.to_bytes(4, "big"))
