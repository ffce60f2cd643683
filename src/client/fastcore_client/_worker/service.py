"""Worker startup: configures logging and limits, then runs the supervisor, health server and autoscalers."""

import logging
import signal
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from fastcore._internal import logstream
from fastcore._internal.cpus import available_cpus
from fastcore._internal.descriptors import HOW_TO_RAISE, INHERITED_FILES_MAX, describe_file_limit, raise_file_limit
from fastcore_client._shared import logformat
from fastcore_client._worker import messages, process_tree
from fastcore_client._worker.autoscaler import Autoscaler
from fastcore_client._worker.settings import Settings
from fastcore_client._worker.supervisor import Supervisor

if TYPE_CHECKING:
    from fastcore._internal.tls import ServerContext

# File descriptors reserved for the supervisor, including those for one extra child while a child is being replaced.
SUPERVISOR_FILES = 32
FILES_PER_CHILD = 10

log = logging.getLogger("fastcore.tasks.worker")


def _fit_limits(settings: Settings) -> int:
    """Raise the limit on open files, log the values in use, and return how many children may exist at once.

    Raises:
        OSError: The configured children do not fit into the limit.
    """
    children = sum(group.max_children for group in settings.groups)
    files = raise_file_limit(INHERITED_FILES_MAX)
    # A sixteenth of the file descriptors is reserved for connections to the health endpoints.
    fitting = max(0, files - files // 16 - SUPERVISOR_FILES) // FILES_PER_CHILD
    if fitting < children:
        raise OSError(
            f"the limit of {files} open files allows only {fitting} worker processes, not {children}; "
            f"raise it ({HOW_TO_RAISE}) or run fewer processes"
        )
    log.info(
        "worker limits: CPUs %s, workers %d (concurrency %d), open-file limit %s",
        available_cpus(),
        children,
        sum(group.max_children * group.slots for group in settings.groups),
        describe_file_limit(),
    )
    return fitting + 1


def _log_thread_failure(failure: "threading.ExceptHookArgs") -> None:
    name = failure.thread and failure.thread.name
    log.critical("the supervisor's thread %s has failed", name, exc_info=failure.exc_value)


def serve(settings: Settings, health_tls: "Callable[[], ServerContext | None]" = lambda: None) -> int:
    """Run the worker's supervisor until it is stopped, and return the exit status.

    Args:
        health_tls: Returns the TLS context of the health endpoints, or None to serve plain HTTP.

    Raises:
        OSError: The health address cannot be bound, a certificate file cannot be read, or the limit on open files is
            too low.
    """
    logstream.install(burst_wait=messages.LOG_BURST_WAIT)
    logformat.configure(settings.log_level, settings.log_format)
    threading.excepthook = _log_thread_failure
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # An inherited SIG_IGN would discard the exit statuses of children.
    if not process_tree.has_own_proc():
        log.warning(
            "/proc is missing or belongs to another PID namespace, so the worker cannot find the subprocesses of jobs "
            "or apply memory limits; mount /proc in the worker's namespace"
        )
    supervisor = Supervisor(settings, children_max=_fit_limits(settings))
    if settings.health is not None:
        # Imported only when needed, because it loads gevent and the HTTP server.
        from fastcore_client._worker import health

        health.serve(supervisor, *settings.health, health_tls)
    for process_group in supervisor.process_groups:
        if process_group.group.min_children < process_group.group.max_children:
            Autoscaler(process_group, settings.target_wait).start()
    return supervisor.run()
