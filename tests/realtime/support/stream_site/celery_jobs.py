"""Celery tasks that stream."""

import os
from typing import Any

from celery import Celery

from fastcore_client import current

app = Celery(broker=os.environ["FASTCORE_TASKS_URL"].replace("tcp://", "fastcore://"))


@app.task(name="retry", bind=True)
def retry(self: Any, seconds: float, writes_first: bool) -> None:
    if writes_first or self.request.retries:
        current().step("title", current().stream.write, f"title {self.request.retries}, ")
        current().stream.write(f"text {self.request.retries}")
    if not self.request.retries:
        raise self.retry(countdown=seconds)


@app.task(name="fail", throws=(KeyError,))
def fail(is_expected: bool) -> None:
    current().stream.write("draft")
    raise KeyError if is_expected else OSError
