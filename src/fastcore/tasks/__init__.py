"""Task queue SDK: declare tasks with `@app.task` and run them in the background. See docs/tasks/sdk.md."""

from fastcore.tasks.app import App
from fastcore.tasks.codecs import Codec
from fastcore.tasks.context import Context, Discard, Retry, Snooze, current
from fastcore.tasks.errors import (
    AuthenticationError,
    BulkEnqueueError,
    IdInUseError,
    JobFailedError,
    NotUniqueError,
    RejectedError,
    SerializationError,
    SoftTimeLimitError,
    TasksError,
    TooLargeError,
    UnavailableError,
)
from fastcore.tasks.handle import Handle
from fastcore.tasks.job import Job
from fastcore.tasks.options import Options
from fastcore.tasks.received_job import ReceivedJob
from fastcore.tasks.retry_policies import DelayList, Exponential, Fixed, Linear
from fastcore.tasks.shared import shared_task
from fastcore.tasks.task import Task
from fastcore.tasks.workflow import Workflow, chain, chord, group
from fastcore.tasks.workflow_handle import WorkflowHandle

__all__ = [
    "App",
    "AuthenticationError",
    "BulkEnqueueError",
    "Codec",
    "Context",
    "DelayList",
    "Discard",
    "Exponential",
    "Fixed",
    "Handle",
    "IdInUseError",
    "Job",
    "JobFailedError",
    "Linear",
    "NotUniqueError",
    "Options",
    "ReceivedJob",
    "RejectedError",
    "Retry",
    "SerializationError",
    "Snooze",
    "SoftTimeLimitError",
    "Task",
    "TasksError",
    "TooLargeError",
    "UnavailableError",
    "Workflow",
    "WorkflowHandle",
    "chain",
    "chord",
    "current",
    "group",
    "shared_task",
]
