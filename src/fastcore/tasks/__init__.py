"""Functions that run elsewhere and later: `App`, `@app.task`, `enqueue`. docs/tasks/sdk.md shows how."""

from fastcore.tasks._internal.values import Unsendable
from fastcore.tasks._worker.limits import SoftTimeLimit
from fastcore.tasks.app import App
from fastcore.tasks.backoff import Exponential, Fixed, Linear, Listed
from fastcore.tasks.codecs import Codec
from fastcore.tasks.context import Context, Discard, Retry, Snooze, current
from fastcore.tasks.errors import (
    IdInUse,
    JobFailed,
    ManyRefused,
    NotUnique,
    Refused,
    TasksError,
    Unavailable,
    WrongPassword,
)
from fastcore.tasks.handle import Handle
from fastcore.tasks.job import Job
from fastcore.tasks.options import Options
from fastcore.tasks.task import Task
from fastcore.tasks.workflow import chain, chord, group

__all__ = [
    "App",
    "Codec",
    "Context",
    "Discard",
    "Exponential",
    "Fixed",
    "Handle",
    "IdInUse",
    "Job",
    "JobFailed",
    "Linear",
    "Listed",
    "ManyRefused",
    "NotUnique",
    "Options",
    "Refused",
    "Retry",
    "Snooze",
    "SoftTimeLimit",
    "Task",
    "TasksError",
    "Unavailable",
    "Unsendable",
    "WrongPassword",
    "chain",
    "chord",
    "current",
    "group",
]
