"""Celery's signals. Receivers are called with keyword arguments, and their exceptions are logged."""

import logging
from collections.abc import Callable
from typing import Any

log = logging.getLogger("fastcore.tasks")


class Signal:
    """A list of receivers. Unlike Celery's, it always keeps them alive."""

    def __init__(self, name: str = "", **_: Any):
        self.name = name
        self.receivers: list[tuple[Any, Any, Callable[..., Any]]] = []

    def connect(self, receiver: Any = None, sender: Any = None, weak: bool = True, dispatch_uid: Any = None) -> Any:
        """Call `receiver` for each signal, or only for those of `sender`. Also works as a decorator."""
        if receiver is None:
            return lambda receiver: self.connect(receiver, sender, weak, dispatch_uid)
        key = dispatch_uid or receiver
        if not any(known_key == key and known_sender is sender for known_key, known_sender, _ in self.receivers):
            # The list is replaced instead of modified, because `send` may be iterating over it.
            self.receivers = [*self.receivers, (key, sender, receiver)]
        return receiver

    def disconnect(self, receiver: Any = None, sender: Any = None, dispatch_uid: Any = None) -> None:
        """Remove a receiver that was connected with the same arguments."""
        self.receivers = [entry for entry in self.receivers if entry[:2] != (dispatch_uid or receiver, sender)]

    def send(self, sender: Any, **named: Any) -> list[tuple[Any, Any]]:
        """Call the receivers, and return each with its result or its exception."""
        responses = []
        for _, wanted_sender, receiver in self.receivers:
            if wanted_sender is None or wanted_sender == sender:
                try:
                    responses.append((receiver, receiver(signal=self, sender=sender, **named)))
                except Exception as error:
                    log.exception("the receiver %r of the signal %s failed", receiver, self.name)
                    responses.append((receiver, error))
        return responses


before_task_publish = Signal("before_task_publish")
after_task_publish = Signal("after_task_publish")
task_prerun = Signal("task_prerun")
task_postrun = Signal("task_postrun")
task_success = Signal("task_success")
task_retry = Signal("task_retry")
task_failure = Signal("task_failure")
task_revoked = Signal("task_revoked")
import_modules = Signal("import_modules")
celeryd_init = Signal("celeryd_init")
celeryd_after_setup = Signal("celeryd_after_setup")
setup_logging = Signal("setup_logging")
after_setup_logger = Signal("after_setup_logger")
after_setup_task_logger = Signal("after_setup_task_logger")
worker_init = Signal("worker_init")
worker_before_create_process = Signal("worker_before_create_process")
worker_ready = Signal("worker_ready")
worker_process_init = Signal("worker_process_init")
worker_process_shutdown = Signal("worker_process_shutdown")
worker_shutdown = Signal("worker_shutdown")

# These exist so that a project's imports succeed. The check command reports their use.
task_received = Signal("task_received")
task_rejected = Signal("task_rejected")
task_unknown = Signal("task_unknown")
task_internal_error = Signal("task_internal_error")
worker_shutting_down = Signal("worker_shutting_down")
heartbeat_sent = Signal("heartbeat_sent")
beat_init = Signal("beat_init")
NEVER_SENT = (
    task_received,
    task_rejected,
    task_unknown,
    task_internal_error,
    worker_shutting_down,
    heartbeat_sent,
    beat_init,
)
