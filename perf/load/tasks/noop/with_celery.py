import os

from celery import Celery

from perf.load.tasks.noop import ran

app = Celery("noop", broker=os.environ["TASKS_URL"])
app.conf.update(task_ignore_result=True, worker_prefetch_multiplier=64, broker_connection_retry_on_startup=True)


@app.task(name="noop")  # type: ignore[untyped-decorator]
def noop() -> None:
    ran()


def enqueue() -> None:
    noop.delay()


def enqueue_many(n: int) -> None:
    """There is no call for many; with one producer kept, each costs less."""
    with app.producer_pool.acquire(block=True) as producer:
        for _ in range(n):
            noop.apply_async(producer=producer)
