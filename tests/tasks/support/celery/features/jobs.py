"""A Celery project that uses what only the bridge offers. SETTINGS has further settings, as JSON."""

import asyncio
import contextvars
import gc
import json
import os
import threading
import time
from pathlib import Path

import billiard
from celery import Celery, Task, bootsteps, current_task, signals
from fastcore_client import Snooze, current

app = Celery("jobs", broker=os.environ["BROKER_URL"], backend=os.environ["REDIS_URL"])
app.conf.update(json.loads(os.environ.get("SETTINGS", "{}")))
tenant = contextvars.ContextVar("tenant", default=None)


def record(*event):
    with Path("journal").open("a") as file:
        file.write(json.dumps(event) + "\n")


def wait_for_file(name):
    while not Path(name).exists():
        time.sleep(0.01)


@signals.task_failure.connect
def on_failure(task_id, exception, **_):
    record(task_id, "task_failure", type(exception).__name__)


@signals.task_revoked.connect
def on_revoked(request, terminated, **_):
    record(request.id, "task_revoked", terminated)


@signals.task_success.connect
def on_success(sender, result, **_):
    record(sender.request.id, "task_success", result)


main_process = {}
shutting_down = threading.Event()


@signals.celeryd_after_setup.connect
def add_queue(instance, **_):
    gc.collect()  # A bootstep that nothing refers to would lose its receivers.
    main_process["pid"] = os.getpid()
    instance.app.amqp.queues.select_add("added")


@signals.worker_shutting_down.connect
def on_shutting_down(**_):
    shutting_down.set()
    record("shutdown", "begun")


class Plain(bootsteps.Step):
    def __init__(self, worker, **_):
        signals.worker_ready.connect(self.on_ready)

    def create(self, worker):
        self.app_name = worker.app.main

    def on_ready(self, **_):
        record("worker", "bootstep", self.app_name)


class Timed(bootsteps.StartStopStep):
    pass


app.steps["worker"].update([Plain, Timed])


@app.task
def echo(value):
    return value


@app.task
def note(subject, event):
    record(subject, event)


@app.task(bind=True)
def hold(self, gate):
    record(self.request.id, "started", os.getpid())
    wait_for_file(gate)
    return self.request.delivery_info["redelivered"]


@app.task(throws=(LookupError,))
def fail_until(gate, expected=False):
    if not Path(gate).exists():
        raise LookupError(gate) if expected else OSError(gate)
    return "repaired"


@app.task
def pid():
    return os.getpid()


@app.task
def describe_process():
    return [main_process["pid"] == os.getpid(), getattr(billiard.current_process(), "index", None)]


@app.task(bind=True)
def run_until_shutdown(self):
    record(self.request.id, "started")
    return shutting_down.wait(60)


@app.task(time_limit=0.1)
def overstay(seconds):
    time.sleep(seconds)


one_at_a_time = asyncio.Semaphore()


@app.task(bind=True)
async def share_a_semaphore(self):
    """Return the task's id as the coroutine, Celery's proxy and another thread see it."""
    async with one_at_a_time:
        await asyncio.sleep(0.01)
    return [self.request.id, current_task.request.id, await asyncio.to_thread(lambda: self.request.id)]


@app.task(rate_limit="1/h")
def slowed_down(number):
    record("slowed_down", number)


@app.task(rate_limit="1/h")
def hourly():
    pass


@signals.after_task_publish.connect
def crash_once(**_):
    """Kill the process of the task `crash_after` once it has sent its successor."""
    if current_task and current_task.name == "jobs.crash_after" and not Path(current_task.request.args[0]).exists():
        Path(current_task.request.args[0]).touch()
        os._exit(1)


@app.task(bind=True)
def crash_after(self, subject, ending):
    record(subject, "attempt", self.request.retries)
    if ending == "retry" and not self.request.retries:
        raise self.retry(countdown=0)
    return os.getpid()


if os.environ.get("STRATEGY"):
    app.task(record, name="jobs.batched", Strategy="celery_batches:Strategy")


class InContext(Task):
    """Sets something up around the body, as the usual base class for Flask does."""

    def __call__(self, *args, **kwargs):
        token = tenant.set("acme")
        try:
            return super().__call__(*args, **kwargs)
        finally:
            tenant.reset(token)


class WithOwnLoop(Task):
    """Runs coroutines by itself, as projects do on Celery's worker."""

    def __call__(self, *args, **kwargs):
        return asyncio.run(self.run(*args, **kwargs))


async def flaky(self):
    await asyncio.sleep(0)
    if self.request.retries == 0:
        raise ConnectionError
    if self.request.retries == 1:
        raise self.retry(countdown=0)
    return [self.request.retries, tenant.get()]


RETRIES = {"bind": True, "autoretry_for": (ConnectionError,), "default_retry_delay": 0}
app.task(flaky, name="jobs.flaky", **RETRIES)
app.task(flaky, name="jobs.flaky_in_context", base=InContext, **RETRIES)


@app.task(base=WithOwnLoop)
async def with_own_loop():
    return await echo_later(7)


@app.task
async def echo_later(value):
    await asyncio.sleep(0)
    return value


@app.task(bind=True, soft_time_limit=0.1)
async def sleep_for_ever(self):
    try:
        await asyncio.Event().wait()
    finally:
        record(self.request.id, "cleaned up")


@app.task(bind=True, max_retries=None)
def charge(self, order, ending):
    """Finish a step, and then end the first attempt in the given way."""
    receipt = current().step("charge", lambda: record(self.request.id, "charged", order) or f"receipt {order}")
    first_attempt = Path(f"{self.request.id}.attempted")
    if first_attempt.exists():
        return receipt
    first_attempt.touch()
    if ending == "crash":
        os._exit(1)
    if ending == "snooze":
        raise Snooze(0)
    raise self.retry([order + 1, ending] if ending == "retry another order" else None, countdown=0)
