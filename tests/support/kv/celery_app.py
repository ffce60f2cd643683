"""The Celery application of test_celery.py. KV_URL is its broker and result backend."""

import os

from celery import Celery

app = Celery("kv_celery", broker=os.environ["KV_URL"], backend=os.environ["KV_URL"])


@app.task
def add(a: int, b: int) -> int:
    return a + b


@app.task
def total(numbers: list[int]) -> int:
    return sum(numbers)
