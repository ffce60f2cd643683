"""Uses each package, and writes what the scenarios have observed to observed.json."""

import json
import os
import re
import traceback
from pathlib import Path

import django
import journal
import sentry_sdk
from celery import chord
from celery_once import AlreadyQueued
from django.test import Client

from project import app, awaited, exclusive, join, plain, start_tracing, tick, tracer

django.setup()
start_tracing()

from django.contrib.auth.models import User
from django_celery_beat.models import IntervalSchedule, PeriodicTask
from django_celery_results.models import TaskResult

PERIODIC_TASKS = "/admin/django_celery_beat/periodictask/"
TASK_RESULTS = "/admin/django_celery_results/taskresult/"
IS_CONTROL = os.environ["BROKER_URL"].startswith("redis")
TASKS = [plain] if IS_CONTROL else [plain, awaited]  # Celery's worker cannot await a task.
LAST_STATES = {
    "success": "SUCCESS",
    "failure": "FAILURE",
    "expected": "FAILURE",
    "retry": "SUCCESS",
    "autoretry": "SUCCESS",
}

browser = Client()
browser.force_login(User.objects.create(username="admin", is_superuser=True, is_staff=True))
every_second = IntervalSchedule.objects.create(every=1, period="seconds")


def ids(subject, kind):
    return sorted(task_id for event, task_id in journal.read(subject) if event == kind)


def is_published_once_per_run(subject):
    """Wait until all that was published for a subject has run, and return whether each had one signal and one run."""
    journal.until(lambda: set(ids(subject, "published")) == set(ids(subject, "ran")))
    return ids(subject, "published") == ids(subject, "ran") == sorted(set(ids(subject, "ran")))


def create_row(subject, **fields):
    args = json.dumps([subject])
    return PeriodicTask.objects.create(name=subject, task=tick.name, args=args, interval=every_second, **fields)


def have_stopped(*subjects):
    """Return whether beat publishes nothing for the subjects during two turns of a later row."""
    clock = create_row(f"clock for {subjects[0]}")
    journal.wait(clock.name, "published")
    before = [ids(subject, "published") for subject in subjects]
    journal.wait(clock.name, "published", 3)
    clock.delete()
    return [ids(subject, "published") for subject in subjects] == before


def beat_follows_rows():
    row = create_row("created")
    journal.wait("created", "ran", 2)
    row.args = '["changed"]'
    row.save()
    journal.wait("changed", "ran", 2)
    row.enabled = False
    row.save()
    return [have_stopped("created", "changed"), *map(is_published_once_per_run, ["created", "changed"])]


def submit(path, **fields):
    """Post a form of the admin site, and return the messages on the next page."""
    page = browser.post(path, fields, follow=True)
    return re.findall(r'<li class="\w+">([^<]+)</li>', page.content.decode())


def beat_follows_admin_pages():
    form = {"name": "form", "regtask": tick.name, "interval": every_second.pk, "enabled": "on"}
    form |= {"kwargs": "{}", "headers": "{}"}
    submit(f"{PERIODIC_TASKS}add/", args='["added"]', **form)
    row = PeriodicTask.objects.get(name="form")
    journal.wait("added", "ran", 2)
    submit(f"{PERIODIC_TASKS}{row.pk}/change/", args='["edited"]', **form)
    journal.wait("edited", "ran", 2)
    submit(PERIODIC_TASKS, action="disable_tasks", _selected_action=row.pk)
    return [have_stopped("added", "edited"), *map(is_published_once_per_run, ["added", "edited"])]


def beat_runs_selected_tasks():
    row = create_row("selected", enabled=False)
    messages = submit(PERIODIC_TASKS, action="run_tasks", _selected_action=row.pk)
    journal.wait("selected", "ran")
    (task_id,) = ids("selected", "ran")
    return [messages, is_published_once_per_run("selected"), stored(task_id, "SUCCESS")["periodic_task_name"]]


def stored(task_id, status):
    """Wait until a task's row has this status, and return the row with its exception's name or its result."""
    rows = TaskResult.objects.filter(task_id=task_id, status=status)
    row = journal.until(rows.values("result", "task_name", "task_args", "periodic_task_name", "traceback").first)
    result = json.loads(row["result"])
    row["result"] = result["exc_type"] if isinstance(result, dict) else result
    row["traceback"] = "out of stock" in (row["traceback"] or "")
    return row


def results_of_tasks():
    app.control.revoke("result of revoked", reply=True, limit=1, timeout=30)
    for ending in ("success", "failure", "crash", "revoked", "hang"):
        plain.apply_async([ending], task_id=f"result of {ending}")
    journal.wait("result of hang", "started")
    app.control.terminate("result of hang")
    plain.apply_async(["hang"], task_id="result of time limit", time_limit=1)
    journal.wait("result of revoked", "revoked")
    journal.wait("result of hang", "revoked")
    return {
        "success": stored("result of success", "SUCCESS"),
        "failure": stored("result of failure", "FAILURE"),
        "crash": stored("result of crash", "FAILURE"),
        "time limit": stored("result of time limit", "FAILURE"),
        "revoked": stored("result of revoked", "REVOKED"),
        "terminated": stored("result of hang", "REVOKED"),
    }


def results_of_chords():
    complete = chord([plain.s("one"), plain.s("retry")])(join.s())
    failed = chord([plain.s("one"), plain.s("failure")])(join.s())
    crashed = chord([plain.s("one"), plain.s("crash")])(join.s())
    bodies = [stored(complete.id, "SUCCESS"), stored(failed.id, "FAILURE"), stored(crashed.id, "FAILURE")]
    return [body["result"] for body in bodies]


def results_in_admin_pages():
    plain.apply_async(["failure"], task_id="shown")
    stored("shown", "FAILURE")
    listing = browser.get(TASK_RESULTS, {"status": "FAILURE", "q": "shown"})
    (row,) = listing.context_data["cl"].result_list
    page = browser.get(f"{TASK_RESULTS}{row.pk}/change/")
    return [row.task_name, row.worker.partition("@")[0], b"ValueError: out of stock" in page.content]


def is_refused(ending):
    try:
        exclusive.delay(ending)
    except AlreadyQueued:
        return True
    return False


def is_locked(ending):
    return bool(exclusive.once_backend.redis.exists(exclusive.get_key([ending])))


def once_refuses_duplicates():
    observed = {}
    for ending in ("success", "failure", "retry"):
        result = exclusive.delay(ending)
        was_refused = is_refused(ending)
        Path(f"gate {ending}").touch()
        journal.wait(result.id, LAST_STATES[ending])
        observed[ending] = {"refused": was_refused, "locked": is_locked(ending)}
    return observed


def once_after_killed_tasks():
    """Celery's worker can end these tasks without `after_return`, and so leave their locks."""
    for ending, options in (("crash", {}), ("hang", {"time_limit": 1})):
        Path(f"gate {ending}").touch()
        result = exclusive.apply_async([ending], **options)
        stored(result.id, "FAILURE")
        if not IS_CONTROL:
            journal.until(lambda ending=ending: not is_locked(ending))
    return [is_locked("crash"), is_locked("hang")]


def sentry_traces():
    """Return the id of each task's trace. The test looks for them in what its server has received."""
    traces = {}
    for task in TASKS:
        for ending, state in LAST_STATES.items():
            sentry_sdk.new_trace()
            with sentry_sdk.start_span(name="request") as span:
                result = task.delay(ending)
            journal.wait(result.id, state)
            traces[f"{task.__name__} {ending}"] = span.trace_id
    return traces


def trace_of(task, ending):
    """Return the OpenTelemetry spans in a task's trace, each with its kind, its status and its parent's name."""
    with tracer.start_as_current_span("request") as request:
        task.delay(ending)
    spans = journal.wait(f"trace {request.context.trace_id}", f"run/{task.name}")
    names = {span_id: name.partition("/")[0] for name, _, _, span_id, _ in spans}
    return {names[span_id]: [kind, status, names.get(parent)] for _, kind, status, span_id, parent in spans}


def opentelemetry_traces():
    return {f"{task.__name__} {ending}": trace_of(task, ending) for task in TASKS for ending in ("success", "failure")}


def main():
    journal.until(app.control.ping, seconds=120)
    observed = {}
    for scenario in (
        results_of_tasks,
        results_of_chords,
        results_in_admin_pages,
        once_refuses_duplicates,
        once_after_killed_tasks,
        beat_follows_rows,
        beat_follows_admin_pages,
        beat_runs_selected_tasks,
        opentelemetry_traces,
        sentry_traces,
    ):
        try:
            observed[scenario.__name__] = scenario()
        except Exception:
            observed[scenario.__name__] = traceback.format_exc()
    Path("observed.json").write_text(json.dumps(observed))


main()
