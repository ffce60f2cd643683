"""A Celery application, for the test that runs it; KV_URL is its broker, and where results go."""

import os

from celery import Celery

app = Celery("kv_celery", broker=os.environ["KV_URL"], backend=os.environ["KV_URL"])


@app.task
def add(a: int, b: int) -> int:
    return a + b


@app.task
def total(numbers: list[int]) -> int:
    return sum(numbers)
