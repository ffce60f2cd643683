"""The Celery application of test_applications.py. Its worker takes the URL from KV_URL."""

import os

from celery import Celery, shared_task


def create_app(url: str | None) -> Celery:
    return Celery("kv_celery", broker=url, backend=url)


app = create_app(os.environ.get("KV_URL"))


@shared_task
def add(a: int, b: int) -> int:
    return a + b


@shared_task
def total(numbers: list[int]) -> int:
    return sum(numbers)
