"""The Celery application of the job benchmarks, with default settings. Run as a program, it is the producer."""

import json
import os
import sys
import time
from typing import Any

import redis
from celery import Celery

LEDGER = "enqueued"
RETRY_SECONDS = 0.1

app = Celery("jobs", broker=os.environ.get("KV_URL"))


@app.task(name="job")
def job(number: int) -> None:
    os.write(sys.__stdout__.fileno(), f"ran {number}\n".encode())


def push_and_record(client: redis.Redis, queue: str, message: str) -> Any:
    """Replace LPUSH by a transaction that also adds the job's number to LEDGER.

    A message leaves no trace once it has been popped. Without the ledger, a push that the server has lost would look
    the same as a message that the worker has dropped.
    """
    transaction = client.pipeline().execute_command("LPUSH", queue, message)
    return transaction.sadd(LEDGER, json.loads(message)["headers"]["id"]).execute()[0]


def enqueue(number: int) -> None:
    while True:
        try:
            job.apply_async((number,), task_id=str(number))
            return
        except Exception as error:
            print(f"error {str(error) or repr(error)}", flush=True)
            time.sleep(RETRY_SECONDS)


if __name__ == "__main__":
    if "--no-ledger" not in sys.argv:
        redis.Redis.lpush = push_and_record
    for line in sys.stdin:
        began = time.monotonic()
        enqueue(int(line))
        print(f"accepted {int(line)} {time.monotonic() - began:.3f}", flush=True)
