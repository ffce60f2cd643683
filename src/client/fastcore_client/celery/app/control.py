"""Requests to the broker that concern no new job."""

from typing import TYPE_CHECKING, Any, NamedTuple, Self

from fastcore_client._internal.operation import run
from fastcore_client._shared.requests import to_json
from fastcore_client.celery import signals
from fastcore_client.celery.app.trace import REVOKED, read_request
from fastcore_client.commands import from_json
from fastcore_client.errors import RejectedError

if TYPE_CHECKING:
    from fastcore_client.celery.app.base import Celery


class Control:
    def __init__(self, app: "Celery"):
        self.app = app

    def revoke(self, task_id: Any, destination: Any = None, terminate: bool = False, **_: Any) -> None:
        """Cancel the waiting tasks with this id or these ids. With `terminate`, also interrupt running ones.

        Without it, a running task continues, but is not retried. The signal `task_revoked` is sent in this process for
        a job that no worker will receive.
        """
        if self.app.conf.task_always_eager:
            return
        sdk = self.app.sdk
        task_ids = task_id if isinstance(task_id, list | tuple | set) else [task_id]
        for jid in map(str, task_ids):
            # The signal needs the job, which must be read before the cancellation removes it.
            job = run(sdk.broker.job_op(jid)) if signals.task_revoked.receivers else None
            if not terminate and self._mark_if_running(jid):
                continue
            outcome = sdk.broker.cancel(jid)[jid]
            if outcome != "unknown" and job is not None:
                args, kwargs = self.app.sdk_task(job.jobtype).signature.decode(job, is_strict=False)
                request = read_request(job, args, kwargs)
                was_running = outcome == "told"
                signal_arguments = {"terminated": was_running, "signum": None, "expired": False}
                signals.task_revoked.send(self.app.find_task(job.jobtype), request=request, **signal_arguments)

    def _mark_if_running(self, jid: str) -> bool:
        """Make the next attempt of a job that a worker holds cancel itself. Return False if no worker holds it."""
        try:
            self.app.sdk.broker.call("CHECKPOINT", to_json({"jid": jid, "name": REVOKED, "result": True}))
        except RejectedError as error:
            if error.code != "STALE":  # STALE means that no worker holds the job.
                raise
            return False
        return True

    def terminate(self, task_id: Any, **_: Any) -> None:
        self.revoke(task_id, terminate=True)


class QueueStatus(NamedTuple):
    queue: str
    message_count: int


class Connection:
    """The parts of kombu's connection, channel and Redis client that health checks use. Raises OperationalError."""

    def __init__(self, app: "Celery"):
        self._app = app
        self.default_channel = self
        self.client = self

    def __enter__(self) -> Self:
        return self

    def release(self, *_: object) -> None:
        """Do nothing, because the application's connection is shared."""

    __exit__ = release
    close = release

    def channel(self) -> Self:
        return self

    def ensure_connection(self, *_: Any, **__: Any) -> Self:
        self._app.sdk.broker.call("INFO")
        return self

    connect = ensure_connection

    def llen(self, queue: str) -> int:
        """Return the number of jobs that are ready in a queue."""
        info = from_json(self._app.sdk.broker.call("INFO") or b"")
        return int(info["faktory"]["queues"].get(queue, 0))

    def queue_declare(self, queue: str, **_: Any) -> QueueStatus:
        return QueueStatus(queue, self.llen(queue))
