"""An upgrade from the Celery adapter of 0.1.0 stops until its work is drained, and loses none of it."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fastcore_client._shared.exits import CONFIG
from fastcore_client.celery.adapter_jobs import NEEDS_OLD_WORKER
from tests.support.waiting import SECONDS
from tests.tasks.support.celery.bridge import Bridge
from tests.tasks.support.worker_fixtures import wait_for_failure

REQUEST = {"timelimit": [None, None], "root_id": "old", "retries": 0, "ignore_result": False, "headers": {"tenant": 7}}
JOB: dict[str, Any] = {"jobtype": "jobs.echo", "args": [1], "queue": "celery", "custom": {"celery": REQUEST}}
"""What that adapter has sent for a call with a header."""


@pytest.fixture
def bridge(tmp_path: Path) -> Iterator[Bridge]:
    with Bridge(tmp_path) as bridge:
        yield bridge


def test_worker_names_what_to_drain_and_takes_no_job(bridge: Bridge) -> None:
    with bridge.broker.connect() as peer:
        peer.push("ready", **JOB)
        peer.push("later", **JOB, at="2100-01-01T00:00:00Z")
        peer.push("elsewhere", **JOB | {"queue": "other"})
    for name in ("nightly", "paused"):
        bridge.broker.request("PUT", f"/schedules/{name}", {"cron": "0 0 1 1 *", "job": JOB})
    bridge.broker.request("PUT", "/schedules/paused/pause", {})
    worker = bridge.work("--concurrency=1")
    assert worker.process.wait(3 * SECONDS) == CONFIG
    worker.reader.join(SECONDS)
    assert "has left: the schedule 'nightly'; jobs in the queue 'celery' (ready, scheduled). " in worker.log_text()
    counts = bridge.broker.counts()
    assert (counts["ready"], counts["scheduled"]) == (2, 1)


@pytest.mark.full
def test_job_that_comes_after_the_upgrade_is_kept_and_does_not_keep_workers_down(bridge: Bridge) -> None:
    worker = bridge.work("--concurrency=1")
    bridge.result(bridge.send("echo", 1))
    with bridge.broker.connect() as peer:
        peer.push("stray", **JOB)
    assert wait_for_failure(bridge.broker, "stray", "retries")["message"] == NEEDS_OLD_WORKER
    worker.process.terminate()
    worker.process.wait(3 * SECONDS)
    bridge.work("--concurrency=1")
    bridge.result(bridge.send("echo", 2))
