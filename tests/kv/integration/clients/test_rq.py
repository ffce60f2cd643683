"""The RQ job queue works with a standalone node in place of Redis."""

import os
import signal
import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import pytest
import rq

from tests.support.kv.process import KvProcess
from tests.support.kv.rq_jobs import add, fail_once
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full


def test_rq_runs_plain_dependent_retried_and_scheduled_jobs(tmp_path: Path) -> None:
    kv = KvProcess(tmp_path)
    options = ["--with-scheduler", "--url", f"redis://127.0.0.1:{kv.port}"]
    with (tmp_path / "worker.log").open("w") as log:
        command = [sys.executable, "-m", "rq.cli", "worker", *options]
        worker = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, start_new_session=True)
    try:
        with kv.client(decode_responses=False) as client:
            queue = rq.Queue(connection=client)
            first = queue.enqueue(add, 1, 2)
            jobs = [
                first,
                queue.enqueue(add, 3, 4, depends_on=first),
                queue.enqueue(fail_once, retry=rq.Retry(max=2)),
                queue.enqueue_in(timedelta(seconds=1), add, 5, 6),
            ]
            eventually(lambda: all(job.get_status() == "finished" for job in jobs), "done")
            assert [job.latest_result().return_value for job in jobs] == [3, 7, 1, 11]
    finally:
        # RQ's graceful shutdown can hang for 60 s: it unsubscribes before it stops its pub/sub thread, and if the reply
        # arrives in between, that thread waits for a new subscription. The process group includes RQ's scheduler.
        os.killpg(worker.pid, signal.SIGKILL)
        worker.wait(SECONDS)
        kv.stop()
