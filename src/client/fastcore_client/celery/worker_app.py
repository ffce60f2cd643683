"""Presents a Celery application to our worker, and starts it in the order of Celery's own worker."""

import atexit
import logging
import os
from typing import Any

from celery import bootsteps, signals
from celery.backends.rpc import RPCBackend
from celery.utils.log import task_logger

from fastcore_client._compat import celery as internals
from fastcore_client._internal.hooks import WorkerDefaults
from fastcore_client._shared.broker_address import read_addresses
from fastcore_client._shared.urls import mask_url
from fastcore_client.app import App
from fastcore_client.celery import SCHEMES
from fastcore_client.celery.brokers import client_of
from fastcore_client.celery.errors import NO_RPC_BACKEND, UnsupportedError
from fastcore_client.celery.executor import CeleryExecutor
from fastcore_client.celery.nodes import LABEL, node_name

log = logging.getLogger("fastcore.tasks.worker")

CELERY_POOLS = {"processes": "prefork", "threads": "threads", "asyncio": "threads", "greenlets": "gevent"}
"""The names by which receivers of the worker's signals know our pools."""


class Worker:
    """The sender of the worker's signals. It has the attributes of Celery's worker and consumer that receivers read."""

    def __init__(self, app: Any):
        self.app = app
        self.hostname = node_name()
        self.pid = os.getpid()
        self.pool_cls = "prefork"
        self.controller = self


class CeleryApp(App):
    """Loads a Celery application. `urls` replaces its `broker_url`.

    Raises:
        UnsupportedError: A setting cannot work with our broker. Errors of the application's imports propagate.
    """

    def __init__(self, celery: Any, urls: str | None):
        super().__init__(name=celery.main or "celery")
        self._celery = celery
        self._worker = Worker(celery)
        if urls:
            _replace_broker_url(urls)
        celery.set_current()
        celery.loader.init_worker()
        internals.set_up_worker(celery, self._worker.hostname)
        self.broker = client_of(_fastcore_connection(celery))
        if isinstance(celery.backend, RPCBackend):
            raise UnsupportedError(NO_RPC_BACKEND)
        for name in celery.tasks:
            if not name.startswith("celery."):
                self.tasks[name] = self.external_task(name)
        self.hooks.executor = CeleryExecutor(self, celery, self._worker)
        self.hooks.defaults = _worker_defaults(celery.conf)
        self.hooks.labels.append(LABEL)
        self.hooks.loaded.append(self._start_worker)
        self.on_worker_start(self._start_process)
        self.on_worker_stop(self._stop_process)

    def _adopt_shared_tasks(self) -> None:
        """Leave the SDK's shared tasks to the project's own App, because this one runs only Celery's tasks."""

    @property
    def queues(self) -> tuple[str, ...]:
        """The queues of `task_queues`, or else the default queue, as in Celery."""
        return tuple(self._celery.amqp.Queues(self._celery.conf.task_queues))

    def _start_worker(self, pool: str) -> None:
        """Send the signals of Celery's main process, in the process that has loaded the application."""
        celery = self._celery
        worker = self._worker
        worker.pool_cls = CELERY_POOLS[pool]
        signals.celeryd_init.send(sender=worker.hostname, instance=worker, conf=celery.conf, options={})
        signals.worker_init.send(sender=worker)
        _send_logging_signals(celery)
        _create_bootsteps(worker)
        _explain_settings(celery, worker.pool_cls)
        signals.celeryd_after_setup.send(sender=worker.hostname, instance=worker, conf=celery.conf)
        signals.worker_ready.send(sender=worker)
        atexit.register(self._stop_worker)

    def _stop_worker(self) -> None:
        worker = self._worker
        if os.getpid() == worker.pid:  # A process that a task has forked inherits the exit handlers.
            signals.worker_shutting_down.send(sender=worker.hostname, sig="SIGTERM", how="Warm", exitcode=0)
            self._celery.loader.shutdown_worker()
            signals.worker_shutdown.send(sender=worker)

    def _start_process(self) -> None:
        internals.set_up_process(blocks_on_results=self._worker.pool_cls != "gevent")
        self._celery.loader.init_worker_process()
        signals.worker_process_init.send(sender=self._worker.hostname)

    def _stop_process(self) -> None:
        signals.worker_process_shutdown.send(sender=self._worker.hostname, pid=os.getpid(), exitcode=0)


def _replace_broker_url(urls: str) -> None:
    """Make Celery send to the brokers that the worker fetches from. These variables override its settings."""
    celery_urls = ";".join(f"fastcore+{address.url}" for address in read_addresses(urls))
    for variable in ("CELERY_BROKER_URL", "CELERY_BROKER_READ_URL", "CELERY_BROKER_WRITE_URL"):
        os.environ[variable] = celery_urls


def _fastcore_connection(celery: Any) -> Any:
    """Return the kombu connection from which the application reads. Raises UnsupportedError for another broker."""
    connection = celery.connection_for_read()
    if connection.transport_cls not in SCHEMES:
        url = celery.conf.broker_read_url
        shown = mask_url(url) if isinstance(url, str) else connection.transport_cls
        raise UnsupportedError(f"the Celery application's broker_url must be fastcore://HOST:7419, not {shown}")
    return connection


def _worker_defaults(conf: Any) -> WorkerDefaults:
    """Read the settings that have a flag in our worker. Projects often take them from the environment, as text."""
    processes = str(conf.worker_concurrency)
    kibibytes = int(conf.worker_max_memory_per_child or 0)
    return WorkerDefaults(
        processes=int(processes) if processes.isdecimal() else None,
        max_jobs=int(conf.worker_max_tasks_per_child or 0) or None,
        max_memory=kibibytes * 1024 or None,
    )


def _send_logging_signals(celery: Any) -> None:
    """Let the application adjust the logging that our worker has configured."""
    # Celery's tracer logs the end of each task, and knows more about it.
    logging.getLogger("fastcore.tasks.jobs").setLevel(logging.WARNING)
    options = {"loglevel": logging.root.level, "logfile": None, "format": celery.conf.worker_log_format}
    options["colorize"] = False
    # As in Celery, a receiver of `setup_logging` takes over, and the two later signals are then not sent.
    if not signals.setup_logging.send(sender=None, **options):
        signals.after_setup_logger.send(sender=None, logger=logging.root, **options)
        signals.after_setup_task_logger.send(sender=None, logger=task_logger, **options)


def _create_bootsteps(worker: Worker) -> None:
    """Create the worker's bootsteps that do all their work in the constructor. The others need Celery's event loop."""
    steps = worker.app.steps
    for step in (*steps["worker"], *steps["consumer"]):
        is_plain = isinstance(step, type) and not issubclass(step, bootsteps.StartStopStep)
        if is_plain and step in steps["worker"]:
            step(worker)
        else:
            log.warning(
                "the bootstep %s does not run in this worker; use the signals worker_ready and worker_shutdown, or "
                "--health for probes",
                step,
            )


def _explain_settings(celery: Any, pool: str) -> None:
    """Log what the application expects from a process or a flag that this worker lacks."""
    conf = celery.conf
    if conf.beat_schedule or conf.beat_scheduler != "celery.beat:PersistentScheduler":
        log.warning("this worker starts no periodic tasks; `celery beat` must run beside it, as one process")
    if conf.worker_pool not in ("prefork", pool):
        log.warning("worker_pool has no effect; pass --pool")
    if conf.worker_direct:
        log.warning("worker_direct has no effect; give each worker a queue of its own with --queue")
    options = conf.broker_transport_options
    if options.get("queue_order_strategy") == "priority":
        log.warning("queue_order_strategy has no effect; to serve queues in order, pass --queue-order strict")
    for name in ("global_keyprefix", "queue_name_prefix"):
        if options.get(name):
            log.warning("%s has no effect; projects that share a broker must use different queues", name)
