"""Worker startup: configures logging and limits, then runs the supervisor, health server and autoscalers."""

import contextlib
import logging
import resource
import signal
import threading

from fastcore_client._shared import logformat
from fastcore_client._shared.cgroups import available_cpus
from fastcore_client._worker import health, output, process_tree
from fastcore_client._worker.autoscaler import Autoscaler
from fastcore_client._worker.settings import Settings
from fastcore_client._worker.supervisor import Supervisor

SUPERVISOR_FILES = 16
FILES_PER_CHILD = 9
FILES_PER_GROUP = 20  # During a reload, a group has two templates and one further child.
FILES_MAX = 1 << 16  # Subprocesses of jobs inherit the limit, and some programs loop over every possible descriptor.

log = logging.getLogger("fastcore.tasks.worker")


def _fit_limits(settings: Settings) -> int:
    """Raise the limit on open files, log the values in use, and return how many children may exist at once.

    Raises:
        OSError: The configured children do not fit into the limit.
    """
    children = sum(group.max_children for group in settings.groups)
    file_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = max(file_limit, min(hard_limit, FILES_MAX))
    with contextlib.suppress(OSError, ValueError):  # A sandbox may forbid the call.
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard_limit))
    file_limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    reserved = SUPERVISOR_FILES + len(settings.groups) * FILES_PER_GROUP
    if settings.health:
        reserved += health.CONNECTIONS_MAX
    fitting_children = max(0, file_limit - reserved) // FILES_PER_CHILD
    if fitting_children < children:
        raise OSError(
            f"the limit of {file_limit} open files allows only {fitting_children} worker processes, not {children}; "
            "raise it (ulimit -Hn, LimitNOFILE= in systemd, --ulimit nofile= in Docker) or run fewer processes"
        )
    log.info(
        "worker limits: CPUs %s, workers %d (concurrency %d), open-file limit %d (%s)",
        available_cpus(),
        children,
        sum(group.max_children * group.slots for group in settings.groups),
        file_limit,
        "the hard limit" if file_limit == hard_limit else f"capped; the hard limit is {hard_limit}",
    )
    # The reserved files cover one further child per group, which exists during a reload.
    return fitting_children + len(settings.groups)


def _log_thread_failure(failure: "threading.ExceptHookArgs") -> None:
    name = failure.thread and failure.thread.name
    log.critical("the supervisor's thread %s has failed", name, exc_info=failure.exc_value)


def serve(settings: Settings) -> int:
    """Run the worker's supervisor until it is stopped, and return the exit status.

    Raises:
        OSError: The health address cannot be bound, a certificate file cannot be read, or the limit on open files is
            too low.
    """
    logformat.configure(settings.log_level, settings.log_format)
    output.redirect_logging()
    try:
        return _supervise(settings)
    finally:
        for each in set(output.outputs()):
            each.drain()


def _supervise(settings: Settings) -> int:
    """Start the health server and the autoscalers, run the supervisor, and return its exit status."""
    threading.excepthook = _log_thread_failure
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # An inherited SIG_IGN would discard the guardian's exit status.
    if not process_tree.has_own_proc():
        log.warning(
            "/proc is missing or belongs to another PID namespace, so the worker cannot find the subprocesses of jobs "
            "or apply --kill-memory; mount /proc in the worker's namespace"
        )
    supervisor = Supervisor(settings, children_max=_fit_limits(settings))
    if settings.health is not None:
        health.serve(supervisor, *settings.health, settings.health_tls)
    for process_group in supervisor.process_groups:
        if process_group.group.min_children < process_group.group.max_children:
            Autoscaler(process_group).start()
    return supervisor.run()
