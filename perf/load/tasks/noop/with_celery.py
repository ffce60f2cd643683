import os

from celery import Celery

from perf.load.tasks.noop import record_start

app = Celery("noop", broker=os.environ["TASKS_URL"])
app.conf.update(task_ignore_result=True, worker_prefetch_multiplier=64, broker_connection_retry_on_startup=True)


@app.task(name="noop")  # type: ignore[untyped-decorator]
def noop() -> None:
    record_start()


def enqueue() -> None:
    noop.delay()


def enqueue_many(n: int) -> None:
    """Enqueue `n` tasks. Celery has no bulk call, but reusing one producer is faster."""
    with app.producer_pool.acquire(block=True) as producer:
        for _ in range(n):
            noop.apply_async(producer=producer)
