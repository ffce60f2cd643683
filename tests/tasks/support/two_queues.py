"""An App with tasks in two queues."""

import time

from fastcore_client import App
from fastcore_client._worker.prefetch import WINDOW_SECONDS_MAX
from tests.tasks.support.worker_jobs import note

app = App()


def run(label: int) -> None:
    note(label)
    time.sleep(WINDOW_SECONDS_MAX * 1.1)  # Prevents prefetching, so that the jobs run in the order of their dispatch.


@app.task(queue="bulk")
def bulk() -> None:
    run(1)


@app.task(queue="urgent")
def urgent() -> None:
    run(2)
