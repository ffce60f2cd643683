import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker

from perf.load.tasks.noop import record_start

dramatiq.set_broker(RedisBroker(url=os.environ["TASKS_URL"]))


@dramatiq.actor
def noop() -> None:
    record_start()


def enqueue() -> None:
    noop.send()


def enqueue_many(n: int) -> None:
    """Enqueue `n` tasks one by one, because dramatiq has no bulk call."""
    for _ in range(n):
        noop.send()
