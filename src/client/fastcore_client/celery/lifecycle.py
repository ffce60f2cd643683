"""Starts and stops a Celery application in our worker, with the signals of Celery's own worker and in their order.

With its prefork pool, Celery has a main process, whose part our template plays. With its other pools, the main process
also runs the tasks, which rely on the threads and state that receivers create. Our child then sends those signals.
"""

import atexit
import contextlib
import logging
import os
import sys
from typing import Any

from celery import bootsteps, signals
from celery.utils.log import task_logger
from celery.utils.nodenames import worker_direct

from fastcore_client._compat import celery as internals
from fastcore_client._internal.frameworks import Lifecycle, WorkerDefaults
from fastcore_client._shared import logformat
from fastcore_client._shared.broker_address import Brokers
from fastcore_client._shared.exits import CONFIG
from fastcore_client.celery import adapter_jobs
from fastcore_client.celery.nodes import LABEL, node_name

log = logging.getLogger("fastcore.tasks.worker")

PREFORK = "prefork"
CELERY_POOLS = {"processes": PREFORK, "threads": "threads", "asyncio": "threads", "greenlets": "gevent"}
"""The names by which receivers of the worker's signals know our pools."""


class Worker:
    """The sender of the worker's signals. It has the attributes of Celery's worker and consumer that receivers read."""

    def __init__(self, app: Any):
        self.app = app
        self.hostname = node_name()
        self.pool_cls = PREFORK
        self.concurrency = 1
        self.controller = self
        self.steps: list[Any] = []
        """The bootsteps. Signals refer to their receivers only weakly."""


class CeleryLifecycle(Lifecycle):
    labels = (*Lifecycle.labels, LABEL)

    def __init__(self, worker: Worker, brokers: Brokers, default_queues: tuple[str, ...]):
        self._worker = worker
        self._brokers = brokers
        self._default_queues = default_queues
        self._celery = worker.app
        self._flag_queues: tuple[str, ...] = ()
        self._main_pid: int | None = None
        """The process that has sent the signals of Celery's main process."""
        self._is_shutting_down = False

    def on_loaded(self, pool: str, queues: tuple[str, ...], concurrency: int) -> None:
        _exit_unless_drained(self._brokers, queues or self._default_queues)
        self._worker.pool_cls = CELERY_POOLS[pool]
        self._worker.concurrency = concurrency
        self._flag_queues = queues
        _explain_settings(self._celery.conf, self._worker.pool_cls)
        if self._worker.pool_cls == PREFORK:
            self.defaults = _worker_defaults(self._celery.conf)
            self._start_main_process()
            atexit.register(self._stop_main_process)

    def on_process_start(self, index: int) -> None:
        internals.set_up_process(blocks_on_results=self._worker.pool_cls != "gevent")
        if self._worker.pool_cls == PREFORK:
            internals.name_pool_process(index)
            self._celery.loader.init_worker_process()
            signals.worker_process_init.send(sender=self._worker.hostname)
        else:
            self._start_main_process()

    def on_shutdown(self) -> None:
        if os.getpid() == self._main_pid and not self._is_shutting_down:
            self._is_shutting_down = True
            signals.worker_shutting_down.send(sender=self._worker.hostname, sig="SIGTERM", how="Warm", exitcode=0)

    def on_process_stop(self) -> None:
        if self._worker.pool_cls == PREFORK:
            signals.worker_process_shutdown.send(sender=self._worker.hostname, pid=os.getpid(), exitcode=0)
        else:
            self._stop_main_process()

    def _start_main_process(self) -> None:
        celery = self._celery
        worker = self._worker
        self._main_pid = os.getpid()
        queues = celery.amqp.queues
        configured_queues = set(queues.consume_from)
        options = {"queues": list(self._flag_queues) or None, "concurrency": worker.concurrency}
        signals.celeryd_init.send(sender=worker.hostname, instance=worker, conf=celery.conf, options=options)
        if celery.conf.worker_direct:
            queues.select_add(worker_direct(worker.hostname))
        signals.worker_init.send(sender=worker)
        _send_logging_signals(celery.conf)
        _create_bootsteps(worker)
        signals.celeryd_after_setup.send(sender=worker.hostname, instance=worker, conf=celery.conf)
        self.added_queues = tuple(name for name in queues.consume_from if name not in configured_queues)
        signals.worker_ready.send(sender=worker)

    def _stop_main_process(self) -> None:
        if os.getpid() == self._main_pid:  # A process that a task has forked inherits the exit handlers.
            self.on_shutdown()
            self._celery.loader.shutdown_worker()
            signals.worker_shutdown.send(sender=self._worker)


def _worker_defaults(conf: Any) -> WorkerDefaults:
    """Read the settings that have a flag in our worker. Projects often take them from the environment, as text."""
    processes = str(conf.worker_concurrency)
    kibibytes = int(conf.worker_max_memory_per_child or 0)
    return WorkerDefaults(
        processes=int(processes) if processes.isdecimal() else None,
        max_jobs=int(conf.worker_max_tasks_per_child or 0) or None,
        max_memory=kibibytes * 1024 or None,
    )


def _send_logging_signals(conf: Any) -> None:
    """Let the application adjust the logging that our worker has configured."""
    # Celery's tracer logs the end of each task, and knows more about it.
    logging.getLogger("fastcore.tasks.jobs").setLevel(logging.WARNING)
    options = {"loglevel": logging.root.level, "logfile": None, "format": conf.worker_log_format}
    options["colorize"] = False
    # As in Celery, a receiver of `setup_logging` takes over, and the two later signals are then not sent.
    if not signals.setup_logging.send(sender=None, **options):
        signals.after_setup_logger.send(sender=None, logger=logging.root, **options)
        signals.after_setup_task_logger.send(sender=None, logger=task_logger, **options)
    logformat.enable_own_loggers()


def _create_bootsteps(worker: Worker) -> None:
    """Create the worker's bootsteps that only need to be created. The others need Celery's event loop."""
    steps = worker.app.steps
    for step_class in (*steps["worker"], *steps["consumer"]):
        is_plain = isinstance(step_class, type) and not issubclass(step_class, bootsteps.StartStopStep)
        if is_plain and step_class in steps["worker"]:
            with contextlib.suppress(AttributeError):  # The step needs a part of Celery's worker.
                step = step_class(worker)
                step.include(worker)
                worker.steps.append(step)
                continue
        log.warning(
            "the bootstep %s does not run in this worker; use the signals worker_ready and worker_shutdown, or "
            "--health for probes",
            step_class,
        )


def _exit_unless_drained(brokers: Brokers, queues: tuple[str, ...]) -> None:
    remains = adapter_jobs.describe_remains(brokers, queues)
    if remains:
        log.error(
            "this worker cannot run what the Celery adapter of fastcore 0.1.0 has left: %s. Pause such schedules in "
            "the console, and let workers of 0.1.0 finish such jobs, or give this release other queues",
            "; ".join(remains),
        )
        sys.exit(CONFIG)


def _explain_settings(conf: Any, pool: str) -> None:
    """Log what the application expects from a process or a flag that this worker lacks."""
    if conf.beat_schedule or conf.beat_scheduler != "celery.beat:PersistentScheduler":
        log.warning("this worker starts no periodic tasks; `celery beat` must run beside it, as one process")
    if conf.worker_pool not in ("prefork", pool):
        log.warning("worker_pool has no effect; pass --pool")
    options = conf.broker_transport_options
    if options.get("queue_order_strategy") == "priority":
        log.warning("queue_order_strategy has no effect; to serve queues in order, pass --queue-order strict")
    for name in ("global_keyprefix", "queue_name_prefix"):
        if options.get(name):
            log.warning("%s has no effect; projects that share a broker must use different queues", name)
