"""Entry point of a process that runs jobs. The supervisor starts it with a JSON ChildConfig as its argument."""

import faulthandler
import importlib
import io
import os
import socket
import sys
from typing import cast

import msgspec
from msgspec.structs import replace

from fastcore_client._internal import sentry
from fastcore_client._internal.forks import exit_process
from fastcore_client._worker import messages, process_tree, signals, slots
from fastcore_client._worker.critical_thread import critical_thread
from fastcore_client._worker.isolation import Suspects, read_suspect
from fastcore_client._worker.job_table import INTERRUPTED, JobPipe, JobTable
from fastcore_client._worker.loading import load
from fastcore_client._worker.messages import (
    DUMP_STACKS_SIGNAL,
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
from fastcore_client._worker.runner import Runner
from fastcore_client._worker.thread_pools import Pool
from fastcore_client.app import App
from fastcore_client.client import Client
from fastcore_client.context import Context
from fastcore_client.outcome import Outcome, Released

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
    all_threads = config.group.pool in ("threads", "asyncio")
    faulthandler.enable(all_threads=all_threads)
    faulthandler.register(DUMP_STACKS_SIGNAL, all_threads=all_threads)
    for stream in (sys.stdout, sys.stderr):
        cast(io.TextIOWrapper, stream).reconfigure(line_buffering=True, write_through=False)
    signals.install((config.control, config.table, *config.pipe))
    module, name = POOLS[config.group.pool]
    pool_class: type[Pool] = getattr(importlib.import_module(f"fastcore_client._worker.{module}"), name)
    os.register_at_fork(after_in_child=pool_class.after_fork)
    app, broker, manifest = load(
        replace(config.settings, broker=os.environ.get(messages.BROKER_VARIABLE)), config.group
    )
    with pool_class.prepare_process():
        if not app.hooks.run_start():
            sentry.flush()
            sys.exit(1)
        Child(config, app, broker, pool_class, manifest).run()
        app.hooks.run_stop()
    sentry.flush()
    app.close()


class Child:
    def __init__(self, config: ChildConfig, app: App, broker: Client, pool_class: type[Pool], manifest: str):
        self._config, self._tag = config, os.environ[process_tree.TAG_VARIABLE]
        self._suspect = None if config.suspect is None else read_suspect(config.suspect)
        self._control = socket.socket(fileno=config.control)
        settings, brokers = config.settings, broker.addresses
        hello = {"beat_timeout": settings.heartbeat_timeout, "pid": config.owner or os.getpid()}
        wid = app.hooks.worker_id(config.wid) if config.suspect is None else config.wid
        table, pipe = JobTable(config.table), JobPipe(*config.pipe)
        signals.close_in_forks([pipe.fd])
        self._runner = runner = Runner(
            app, broker, config.group, wid, hello, table, pipe, settings.max_jobs, self._on_max_jobs
        )
        self._inflight = runner.inflight
        if config.group.slots > 1:
            runner.fetcher.divert = Suspects(runner.inflight, self._control, runner.reporter).divert
        self._pool = pool_class(app, runner.inflight, self._on_outcome)
        addresses = [
            (address.host, address.port, address.path, address.password, address.tls is not None) for address in brokers
        ]
        for start in range(0, len(manifest), PART_CHARACTERS):
            messages.send(self._control, ManifestPart(manifest[start : start + PART_CHARACTERS]))
        messages.send(self._control, Ready(wid, addresses, runner.queues))

    def run(self) -> None:
        """Run jobs until the pool stops and all outcomes are reported."""
        critical_thread(self._listen, "listener").start()
        self._pool.run()
        self._runner.reporter.finish()

    def _on_outcome(self, index: int, outcome: Outcome, seconds: float) -> None:
        if slots.is_fork:  # Middleware has forked.
            exit_process(None)
        runner, table = self._runner, self._inflight.table
        if Context.stopping and isinstance(outcome, Released) and outcome.interrupted:
            table.states[index] = INTERRUPTED
            return
        if table.interruption(index) or outcome.jid in runner.cancellations.marked:
            self._kill_subprocesses(seconds)
        runner.report(index, outcome, seconds)

    def _kill_subprocesses(self, seconds: float) -> None:
        """Kill the subprocesses of the job that this thread has run for `seconds`, as far as they can be identified.

        If there were any, make way for a new process, because later jobs may need them.
        """
        if (own := process_tree.find(os.getpid())) is None:
            return
        if self._inflight.slots == 1:
            roots, tag = [own] if process_tree.has_subprocesses(own, self._tag) else [], self._tag
        elif self._config.group.pool == "threads":
            roots, tag = process_tree.children_of_thread(seconds), None
        else:
            return
        if roots:
            self._retire("the subprocesses of an interrupted job were killed")
            process_tree.kill_tree(roots, tag, own.started, spare=own.pid)

    def _retire(self, reason: str) -> None:
        if self._suspect is None:
            self._runner.stop()
            messages.send(self._control, Retiring(reason))

    def _on_max_jobs(self) -> None:
        messages.send(self._control, Retiring(f"reached the limit of {self._config.settings.max_jobs} jobs"))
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
                case Stop(is_shutdown):
                    Context.stopping = is_shutdown
                    self._runner.stop()
                case Cancelled(cancelled):
                    self._runner.cancellations.mark(cancelled)

    def _start(self) -> None:
        critical_thread(self._runner.cancellations.watch, "cancellations").start()
        if self._suspect is not None:
            self._inflight.enqueue([self._suspect], SUSPECT_START_SECONDS)
            self._inflight.finish()
            return
        self._runner.fetcher.start()


if __name__ == "__main__":
    main()
