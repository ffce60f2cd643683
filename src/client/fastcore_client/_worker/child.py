"""Entry point of a process that runs jobs. The supervisor starts it with a JSON ChildConfig as its argument."""

import faulthandler
import importlib
import io
import logging
import os
import socket
import sys
from typing import cast

import msgspec

from fastcore_client._internal import sentry
from fastcore_client._internal.django_project import is_django_project
from fastcore_client._internal.failures import log_final_failure
from fastcore_client._internal.middleware import RunMiddleware
from fastcore_client._internal.schedules import build_manifest
from fastcore_client._internal.tracing import traceparent
from fastcore_client._internal.values import to_json
from fastcore_client._shared import logformat, trace_log
from fastcore_client._shared.auto_instrumentation import instrument_if_requested
from fastcore_client._worker import messages, process_tree, signals
from fastcore_client._worker.cancellation import Cancellations
from fastcore_client._worker.critical_thread import critical_thread
from fastcore_client._worker.fetcher import Fetcher
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.isolation import Suspects, read_suspect
from fastcore_client._worker.messages import (
    DUMP_STACKS_SIGNAL,
    EXIT_LOAD_FAILED,
    PART_CHARACTERS,
    Cancelled,
    ChildConfig,
    Crash,
    ManifestPart,
    Ready,
    Retiring,
    Start,
    Stop,
)
from fastcore_client._worker.prefetch import Prefetch
from fastcore_client._worker.reporter import Reporter
from fastcore_client._worker.thread_pools import Pool
from fastcore_client.app import App
from fastcore_client.client import Client
from fastcore_client.context import running
from fastcore_client.outcome import Failed, Outcome, Released
from fastcore_client.received_job import ReceivedJob

log = logging.getLogger("fastcore.tasks.worker")

POOLS = {
    "processes": ("thread_pools", "MainThreadPool"),
    "threads": ("thread_pools", "ThreadPool"),
    "greenlets": ("greenlet_pool", "GreenletPool"),
    "asyncio": ("asyncio_pool", "AsyncioPool"),
}
"""The module and class of each pool. They are imported lazily, so that only the greenlet pool loads gevent."""
SUSPECT_START_SECONDS = 10.0  # The job of an isolated child is requeued if it has not started after this long.


def main() -> None:
    config = msgspec.json.decode(sys.argv[1], type=ChildConfig)
    signals.stop_with_parent(config.supervisor)
    # Dump the stacks of all threads only for the pools that run jobs on several threads.
    all_threads = config.pool in ("threads", "asyncio")
    faulthandler.enable(all_threads=all_threads)
    faulthandler.register(DUMP_STACKS_SIGNAL, all_threads=all_threads)
    for stream in (sys.stdout, sys.stderr):
        cast(io.TextIOWrapper, stream).reconfigure(line_buffering=True, write_through=False)
    signals.install((config.control, config.table, *config.pipe))
    module, name = POOLS[config.pool]
    pool_class: type[Pool] = getattr(importlib.import_module(f"fastcore_client._worker.{module}"), name)
    os.register_at_fork(after_in_child=pool_class.after_fork)
    # The format is set again after the import, because importing the application may change it.
    logformat.set_format(config.log_format)
    try:
        instrument_if_requested(serves_requests=False)
        app = App.load(config.app)
        manifest = to_json(build_manifest(app)).decode()
        broker = select_brokers(app, os.environ.get(messages.BROKER_VARIABLE))
    except Exception:
        logformat.set_format(config.log_format)
        # Write directly to standard error, because the partly imported application may have disabled this logger.
        record = log.makeRecord(log.name, logging.ERROR, "", 0, "cannot load %s", (config.app,), sys.exc_info())
        print(logformat.FORMATTER.format(record), file=sys.stderr)
        sys.exit(EXIT_LOAD_FAILED)
    logformat.FORMATTER.context = _job_log_fields
    logformat.set_format(config.log_format)
    if logformat.has_root_handler():  # The application's own logging configuration takes precedence.
        trace_log.add_handler_if_requested()
    else:
        logformat.configure(config.log_level, config.log_format)
    if is_django_project():
        _prepare_django(app, config)
    for hook in app.hooks.loaded:
        hook()
    if not app.tasks:
        log.warning("%s has no tasks, so its jobs will fail; import the modules that define them", config.app)
    if not config.queues and (unknown := set(config.weights or ()) - set(app.queues)):
        log.error("--weight names the queue %r, which no task uses; correct it or list it with --queue", min(unknown))
        sys.exit(EXIT_LOAD_FAILED)
    with pool_class.prepare_process():
        if not app.hooks.run_start():
            sentry.flush()
            sys.exit(1)
        Child(config, app, broker, pool_class, manifest).run()
        app.hooks.run_stop()
    sentry.flush()
    app.close()


def _prepare_django(app: App, config: ChildConfig) -> None:
    from fastcore_client._worker.django_connections import ConnectionCleanup
    from fastcore_client._worker.django_locale import restore_locale

    app.run_middleware.insert(0, RunMiddleware(restore_locale))
    ConnectionCleanup(reuses_threads=config.pool != "greenlets").install(app)
    # Unless LOGGING sets disable_existing_loggers to False, it disables the loggers that the worker has created.
    for name, logger in list(logging.root.manager.loggerDict.items()):
        if name.startswith("fastcore.") and isinstance(logger, logging.Logger):
            logger.disabled = False


def _job_log_fields() -> dict[str, object]:
    if (context := running()) is None:
        return {}
    return {"job_id": context.job.jid, "trace_id": logformat.parse_trace_id(traceparent())}


def select_brokers(app: App, urls: str | None) -> Client:
    """Return the App's broker client. If `urls` is given, first replace it with a client for those brokers.

    Raises ValueError if a URL is invalid or the App does not use a network broker.
    """
    if not isinstance(app.broker, Client):
        raise ValueError("the App's broker must be a network client to run a worker, not an in-process test broker")
    if urls:
        app.close()
        app.broker = Client(urls, timeout=app.broker.timeout, tls=app.broker.tls)
    return app.broker


class Child:
    def __init__(self, config: ChildConfig, app: App, broker: Client, pool_class: type[Pool], manifest: str):
        self._config, self._tag = config, os.environ[process_tree.TAG_VARIABLE]
        self._suspect = None if config.suspect is None else read_suspect(config.suspect)
        self._app = app
        self._control = socket.socket(fileno=config.control)
        self._inflight = inflight = InFlightJobs(config.table, config.pipe, config.slots, self._wake_fetcher)
        signals.close_in_forks([inflight.pipe.fd])
        prefetch = Prefetch(config.slots)
        brokers, hello = broker.addresses, {"beat_timeout": config.timeout, "pid": config.owner or os.getpid()}
        wid = app.hooks.worker_id(config.wid) if config.suspect is None else config.wid
        self._cancellations = Cancellations(Client(brokers, wid=wid, hello=hello), inflight)
        queues = config.queues or _default_queues(app, config.excluded_queues)
        self._reporter = Reporter(Client(brokers, wid=wid, hello=hello), inflight, prefetch, self._wake_fetcher)
        self._fetcher = Fetcher(
            brokers,
            wid,
            hello,
            queues,
            config.weights,
            inflight,
            prefetch,
            self._reject,
            config.max_jobs,
            self._on_max_jobs,
        )
        if config.slots > 1:
            self._fetcher.divert = Suspects(inflight, self._control, self._reporter).divert
        self._pool = pool_class(app, inflight, self._on_outcome)
        self._prefetch = prefetch
        addresses = [
            (address.host, address.port, address.path, address.password, address.tls is not None) for address in brokers
        ]
        for start in range(0, len(manifest), PART_CHARACTERS):
            messages.send(self._control, ManifestPart(manifest[start : start + PART_CHARACTERS]))
        messages.send(self._control, Ready(wid, addresses, queues))

    def run(self) -> None:
        """Run jobs until the pool stops and all outcomes are reported."""
        critical_thread(self._listen, "listener").start()
        self._pool.run()
        self._reporter.finish()

    def _on_outcome(self, index: int, outcome: Outcome, seconds: float) -> None:
        if signals.is_fork:
            signals.exit_if_fork()
        inflight = self._inflight
        if inflight.slots == 1 and (
            inflight.has_timed_out(index) or inflight.jobs[index] is self._cancellations.latest
        ):
            self._kill_subprocesses()
        self._prefetch.record_run_time(seconds)
        self._reporter.put(index, outcome, seconds)

    def _kill_subprocesses(self) -> None:
        """Kill all subprocesses. If there were any, make way for a new process, because later jobs may need them."""
        process = process_tree.find(os.getpid())
        if process is not None and process_tree.has_subprocesses(process, self._tag):
            if self._suspect is None:
                messages.send(self._control, Retiring("the subprocesses of an interrupted job were killed"))
                self._stop()
            process_tree.kill_tree([process], self._tag, process.started, spare=process.pid)

    def _wake_fetcher(self) -> None:
        self._fetcher.wake()

    def _reject(self, job: ReceivedJob, reason: str) -> None:
        failed = Failed(job.jid, job.token, "Unreadable", reason, final=True)
        log_final_failure(job, failed)
        self._reporter.put(self._inflight.hold(job), failed, 0.0)

    def _on_max_jobs(self) -> None:
        messages.send(self._control, Retiring(f"reached the limit of {self._config.max_jobs} jobs"))
        self._inflight.finish()

    def _listen(self) -> None:
        has_crash_events = False
        while packet := self._control.recv(messages.PACKET_MAX):
            match messages.to_child(packet):
                case Crash(errtype, message, jid, jobtype, stderr):
                    sentry.capture_crash(errtype, message, jid, jobtype, stderr)
                    has_crash_events = True
                case Start():
                    if has_crash_events:  # The retried job may kill this process too.
                        sentry.flush()
                    self._start()
                case Stop():
                    self._stop()
                case Cancelled(cancelled):
                    self._cancellations.mark(cancelled)

    def _start(self) -> None:
        critical_thread(self._cancellations.watch, "cancellations").start()
        if self._suspect is not None:
            self._inflight.enqueue([self._suspect], SUSPECT_START_SECONDS)
            self._inflight.finish()
            return
        self._fetcher.start()

    def _stop(self) -> None:
        """Stop fetching jobs, and return those that were fetched but have not started to the broker's queue.

        Any job that is missed here is requeued when the supervisor reports this process's exit.
        """
        self._fetcher.stop()
        for index in self._inflight.pipe.reclaim():
            job = self._inflight.jobs[index]
            assert job is not None
            self._reporter.put(index, Released(job.jid, job.token), 0.0)
        self._inflight.finish()


def _default_queues(app: App, excluded_queues: tuple[str, ...]) -> tuple[str, ...]:
    """Return the App's queues, except those that are assigned to other process groups."""
    return tuple(queue for queue in app.queues if queue not in excluded_queues) or ("default",)


if __name__ == "__main__":
    main()
