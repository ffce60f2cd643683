import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker

from perf.load.tasks.noop import ran

dramatiq.set_broker(RedisBroker(url=os.environ["TASKS_URL"]))


@dramatiq.actor
def noop() -> None:
    ran()


def enqueue() -> None:
    noop.send()


def enqueue_many(n: int) -> None:
    """There is no call for many."""
    for _ in range(n):
        noop.send()
