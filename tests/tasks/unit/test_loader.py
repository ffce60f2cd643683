"""The compiled loader must read stored jobs exactly as the general decoder does."""

import logging
import uuid
from typing import Any

import pytest
from msgspec.structs import replace

from fastcore.disk import SimDisk
from fastcore.jobindex import JobIndex
from fastcore_services.tasks.core.job import Failure, Job
from fastcore_services.tasks.store.embedded import EmbeddedStore, state
from fastcore_services.tasks.store.embedded.database import encode
from fastcore_services.tasks.store.embedded.loader import index_simple_jobs

NOW = 1_800_000_000_000
JOB = Job(str(uuid.uuid4()), "t", "q", 128, NOW, 25, 1800, NOW, NOW, b'"args":[]')


def load(records: list[bytes], jid: str = JOB.jid) -> tuple[JobIndex, list[bytes]]:
    index = JobIndex()
    keyed = [(jid.encode(), record) for record in records]
    return index, [record for _, record in index_simple_jobs(index, keyed, {"purged"}, print)]


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"jid": "é" * 100, "queue": "ü" * 20, "priority": 0, "retry": -1, "run_at": 5},
        {"jid": JOB.jid.upper(), "priority": 255, "members": b" " * 70_000, "expires": NOW, "unique": b"u" * 16},
        {"jid": JOB.jid[:-1] + "g", "linked": True, "custom": b'"track":1', "workflow": "w", "step": 300},
    ],
)
def test_simple_job_is_indexed(fields: dict[str, Any]) -> None:
    job = replace(JOB, **fields)
    index, others = load([encode(job)], job.jid)
    assert not others and index.get(job.jid) == (job.jid, job.queue, job.priority, job.run_at)


@pytest.mark.parametrize(
    "fields",
    [
        {"died": NOW},
        {"failures": 1},
        {"failure": Failure(NOW, "E", "")},
        {"fairness_key": "k"},
        {"queue": "purged"},
        {"linked": True, "custom": b'"limit":{}'},
        {"linked": True, "custom": rb'"\u006cimit":{}'},
    ],
)
def test_other_job_is_left_to_the_caller(fields: dict[str, Any]) -> None:
    record = encode(replace(JOB, **fields))
    index, others = load([record, encode(JOB)])
    assert others == [record] and len(index) == 1


def test_truncated_record_is_left_to_the_caller() -> None:
    record = encode(replace(JOB, workflow="last field"))
    parts = [record[:size] for size in range(record.index(b"last field") + 10)]
    assert load(parts)[1] == parts


def test_long_load_logs_its_progress(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(state, "PROGRESS_SECONDS", 0)
    store = EmbeddedStore(disk := SimDisk(1), now=NOW)
    store.push_texts([b'{"jid":"%d","jobtype":"t","args":[]}' % number for number in range(70_000)], NOW)
    store.close()
    with caplog.at_level(logging.INFO):
        store = EmbeddedStore(disk, now=NOW)
    assert store.counts(NOW)["ready"] == 70_000 and "read 65536 jobs" in caplog.text
    store.close()


def test_record_that_names_no_queue_is_dead_lettered_at_startup() -> None:
    disk = SimDisk(1)
    store = EmbeddedStore(disk, now=NOW)
    store._db.put(store._db.jobs, b"damaged", b"\xc1")
    store.close()
    store = EmbeddedStore(disk, now=NOW)
    assert store.counts(NOW)["dead"] == 1
    store.close()
