"""Chords in which the task "x" crashes once. Run this file with cases, each of the form "place, moment", to start them.

BACKEND selects the result backend. Each run of a task returns another value, so that Redis cannot merge two of them.
"""

import json
import os
import sys
import time
import uuid
from pathlib import Path

import django
import redis
from celery import Celery, chord, current_task, group, signals
from celery.backends.base import KeyValueStoreBackend
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from fastcore_client import Snooze


class CounterBackend(KeyValueStoreBackend):
    """Counts a chord's members with Celery's code for Memcached and DynamoDB."""

    implements_incr = True
    client = redis.from_url(os.environ["REDIS_URL"])
    get = client.get
    mget = client.mget
    set = client.set
    delete = client.delete
    incr = client.incr


BACKEND = os.environ["BACKEND"]
URLS = {"django": "django-db", "counter": "crashing_chords:CounterBackend", "polling": "file://results"}
if BACKEND == "django":
    options = {"timeout": 60, "transaction_mode": "IMMEDIATE"}
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "results.db", "OPTIONS": options}
    settings.configure(INSTALLED_APPS=["django_celery_results"], USE_TZ=True, DATABASES={"default": database})
    django.setup()
Path("results").mkdir(exist_ok=True)
app = Celery("crashing_chords", broker=os.environ["BROKER_URL"], backend=URLS.get(BACKEND, os.environ["REDIS_URL"]))
app.conf.result_backend_transport_options = {"result_chord_ordered": BACKEND != "unordered redis"}


def record(*event):
    with Path("journal").open("a") as file:
        file.write(json.dumps(event) + "\n")


def count_runs(case, name):
    return Path("journal").read_text().count(json.dumps([case, "finished", name]))


def crash_at(moment):
    kwargs = current_task.request.kwargs if current_task else {}
    if kwargs.get("name") == "x" and kwargs["case"].endswith(f", {moment}") and not Path(kwargs["case"]).exists():
        Path(kwargs["case"]).touch()
        record(kwargs["case"], "crashed")
        os._exit(1)


@signals.before_task_publish.connect
def before_sending(**_):
    crash_at("before sending")


@signals.after_task_publish.connect
def after_sending(**_):
    crash_at("after sending")


@signals.task_postrun.connect
def at_the_end(kwargs, state, **_):
    if state == "SUCCESS" and "case" in kwargs:
        crash_at("at the end")
        record(kwargs["case"], "finished", kwargs["name"])


@app.task(name="member", bind=True)
def member(self, *_, case, name, after=None, runs=1):
    """Finish once the task named `after` has finished `runs` times."""
    if after and count_runs(case, after) < runs:
        raise Snooze(0.2)
    if name == "x" and case.endswith("by an exception") and not Path(case).exists():
        Path(case).touch()
        record(case, "crashed")
        raise OSError(case)
    if name == "x" and case.endswith("before counting") and not Path(case).exists():
        self.backend.on_chord_part_return = lambda *_: crash_at("before counting")
    return [name, uuid.uuid4().hex]


@app.task(name="without_result", ignore_result=True)
def without_result(case, name):
    return [name, uuid.uuid4().hex]


@app.task(name="replaced", bind=True)
def replaced(self, case, name):
    return self.replace(member.s(case=case, name="first") | member.s(case=case, name="second"))


def names_in(results):
    for result in results:
        if isinstance(result[0], str):
            yield result[0]
        else:
            yield from names_in(result)


@app.task(name="body")
def body(results, case, name):
    record(case, name, sorted(names_in(results)))
    return [name]


@app.task(name="on_error")
def on_error(request, error, traceback):
    record("error callback", "called", BACKEND == "django" and connection.in_atomic_block)


def build(case):
    def step(name, task=member, **options):
        return task.s(case=case, name=name, **options)

    shape = case.split(", ")[0]
    # A chord that counts "x" twice ends without its late member.
    others = [step("other"), step("late", after="x")]
    if shape == "first member":
        return chord([step("x"), *others], step("body", body))
    if shape == "member without a result":
        return chord([step("x", without_result), *others], step("body", body))
    if shape == "replaced member":
        return chord([step("x", replaced), step("other"), step("late", after="second", runs=2)], step("body", body))
    if shape == "step before":
        return step("x") | group(others) | step("body", body)
    if shape == "step before a member group":
        return chord([step("x") | group(step("first"), step("second")), *others], step("body", body))
    if shape == "failing member":
        return chord([step("x"), step("other")], step("body", body).on_error(on_error.s()))
    if shape == "last member":
        return chord([step("other"), step("x", after="other")], step("body", body))
    assert shape == "last member of an inner chord"
    inner = chord([step("first"), step("x", after="first")], step("inner", body))
    return chord([inner, *others], step("body", body))


if __name__ == "__main__":
    if BACKEND == "django":
        call_command("migrate", verbosity=0)
    for each in sys.argv[1:]:
        canvas = build(each)
        if each.endswith("sent twice"):
            canvas.freeze()
            canvas.delay()
            while not count_runs(each, "x"):
                time.sleep(0.01)
        canvas.delay()
    os._exit(0)  # The results' finalizers would wait for Redis.
