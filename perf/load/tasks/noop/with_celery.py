import os

from celery import Celery, uuid

from perf.load.tasks.noop import record_start

BACKEND = os.environ.get("TASKS_BACKEND")

app = Celery("noop", broker=os.environ["TASKS_URL"], backend=BACKEND)
app.conf.update(task_ignore_result=not BACKEND, worker_prefetch_multiplier=64, broker_connection_retry_on_startup=True)


@app.task(name="noop")  # type: ignore[untyped-decorator]
def noop() -> None:
    record_start()


def enqueue() -> None:
    noop.delay()


def enqueue_many(n: int) -> None:
    """Enqueue `n` tasks. Celery has no bulk call, but reusing one producer is faster."""
    with app.producer_pool.acquire(block=True) as producer:
        for _ in range(n):
            # `apply_async` would also subscribe to each result.
            message = app.amqp.create_task_message(uuid(), noop.name, ignore_result=noop.ignore_result)
            app.amqp.send_task_message(producer, noop.name, message)
