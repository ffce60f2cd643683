"""Task queue SDK: declare tasks with `@app.task` and run them in the background. See docs/tasks/sdk.md."""

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from fastcore_client.app import App
    from fastcore_client.codecs import Codec
    from fastcore_client.context import Context, Discard, Retry, Snooze, current
    from fastcore_client.errors import (
        AuthenticationError,
        BulkEnqueueError,
        IdInUseError,
        JobCancelled,
        JobFailedError,
        NotUniqueError,
        RejectedError,
        SerializationError,
        SoftTimeLimitError,
        StepError,
        TasksError,
        TooLargeError,
        UnavailableError,
        WorkerShutdown,
    )
    from fastcore_client.handle import Handle
    from fastcore_client.job import Job
    from fastcore_client.options import Options
    from fastcore_client.received_job import ReceivedJob
    from fastcore_client.retry_policies import DelayList, Exponential, Fixed, Linear
    from fastcore_client.shared import shared_task
    from fastcore_client.task import Task
    from fastcore_client.workflow import Workflow, chain, chord, group
    from fastcore_client.workflow_handle import WorkflowHandle
else:

    def __getattr__(name):
        """Load the SDK on first use. The pytest plugin and fastcore's servers import only parts of it."""
        if name in __all__:
            for module in ("errors", "context", "retry_policies", "shared", "workflow", "app"):
                if name in (members := vars(importlib.import_module(f"{__name__}.{module}"))):
                    return globals().setdefault(name, members[name])
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__():
        return sorted({*globals(), *__all__})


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
    "JobCancelled",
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
    "StepError",
    "Task",
    "TasksError",
    "TooLargeError",
    "UnavailableError",
    "WorkerShutdown",
    "Workflow",
    "WorkflowHandle",
    "chain",
    "chord",
    "current",
    "group",
    "shared_task",
]
