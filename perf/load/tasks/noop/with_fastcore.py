import os

from fastcore_client import App
from perf.load.tasks.noop import record_start

app = App(os.environ["TASKS_URL"])


@app.task()
def noop() -> None:
    record_start()


def enqueue() -> None:
    noop.enqueue()


def enqueue_many(n: int) -> None:
    noop.enqueue_many([()] * n)
