"""Celery's API on top of the task SDK, so that a project moves by changing its imports. See docs/tasks/celery.md."""

from fastcore_client.celery import exceptions, result, schedules, signals, states
from fastcore_client.celery.app import Celery, shared_task
from fastcore_client.celery.app.task import Task
from fastcore_client.celery.canvas import Signature, chain, chord, group, signature, subtask
from fastcore_client.celery.local import current_app, current_task
from fastcore_client.celery.utils import uuid

__all__ = [
    "Celery",
    "Signature",
    "Task",
    "chain",
    "chord",
    "current_app",
    "current_task",
    "exceptions",
    "group",
    "result",
    "schedules",
    "shared_task",
    "signals",
    "signature",
    "states",
    "subtask",
    "uuid",
]
