import os

from fastcore.tasks import App
from perf.load.tasks.noop import ran

app = App(os.environ["TASKS_URL"])


@app.task()
def noop() -> None:
    ran()


def enqueue() -> None:
    noop.enqueue()


def enqueue_many(n: int) -> None:
    noop.enqueue_many([()] * n)
