"""A Django project that sets up five of Celery's packages as their guides say. It does not mention fastcore."""

import asyncio
import os
import signal
import time
from pathlib import Path

import journal
import sentry_sdk
from celery import Celery, signals
from celery_once import QueueOnce
from opentelemetry import trace
from opentelemetry.instrumentation.celery import CeleryInstrumentor
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
sentry_sdk.init(os.environ["SENTRY_DSN"], traces_sample_rate=1)

app = Celery("project")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.conf.ONCE = {"backend": "celery_once.backends.Redis", "settings": {"url": os.environ["REDIS_URL"]}}
tracer = trace.get_tracer("project")


class SpanRecorder(SpanProcessor):
    def on_end(self, span):
        parent = span.parent and span.parent.span_id
        details = [span.name, span.kind.name, span.status.status_code.name, span.context.span_id, parent]
        journal.record(f"trace {span.context.trace_id}", *details)


@signals.worker_process_init.connect
def start_tracing(**_):
    provider = TracerProvider()
    provider.add_span_processor(SpanRecorder())
    trace.set_tracer_provider(provider)
    CeleryInstrumentor().instrument()


@signals.before_task_publish.connect
def on_publish(sender, headers, body, **_):
    if sender == "project.tick":
        args, _, _ = body
        journal.record(args[0], "published", headers["id"])


@signals.task_postrun.connect
def on_postrun(task_id, state, **_):
    journal.record(task_id, state)


@signals.task_failure.connect
def on_failure(task_id, **_):
    journal.record(task_id, "failed")


@signals.task_revoked.connect
def on_revoked(request, **_):
    journal.record(request.id, "revoked")


def end(task, ending):
    """End a task's attempt in one of the ways that the scenarios name."""
    with tracer.start_as_current_span("inner"), sentry_sdk.start_span(name="inner"):
        journal.record(task.request.id, "started")
    if ending == "failure":
        raise ValueError("out of stock")
    if ending == "expected":
        raise KeyError("expected")
    if ending == "retry" and not task.request.retries:
        raise task.retry(exc=OSError("busy"), countdown=0)
    if ending == "autoretry" and not task.request.retries:
        raise ConnectionError("busy")
    if ending == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    if ending == "hang":
        time.sleep(3600)
    return ending


OPTIONS = {"bind": True, "throws": (KeyError,), "autoretry_for": (ConnectionError,), "default_retry_delay": 0}


@app.task(**OPTIONS)
def plain(self, ending):
    return end(self, ending)


@app.task(**OPTIONS)
async def awaited(self, ending):
    await asyncio.sleep(0)
    return end(self, ending)


@app.task(base=QueueOnce, **OPTIONS)
def exclusive(self, ending):
    journal.until(Path(f"gate {ending}").exists)
    return end(self, ending)


@app.task
def join(words):
    return " ".join(words)


@app.task(bind=True)
def tick(self, subject):
    journal.record(subject, "ran", self.request.id)
