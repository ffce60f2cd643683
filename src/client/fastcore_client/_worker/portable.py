"""The worker for systems that cannot run the supervisor: one process, with jobs in threads that it cannot kill."""

import logging
import os
import queue
import secrets
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from fastcore_client._internal import sentry
from fastcore_client._internal.forks import WORKER_VARIABLE
from fastcore_client._internal.frameworks import Lifecycle
from fastcore_client._shared.exits import FAILED, OK
from fastcore_client._worker.escalation import Escalation, Shutdown, Step
from fastcore_client._worker.heartbeat import Heartbeat, Report
from fastcore_client._worker.job_table import CAPACITY, OVERDUE, RUNNING, SLOTS_MAX, JobPipe, JobTable
from fastcore_client._worker.loading import load
from fastcore_client._worker.runner import Runner
from fastcore_client._worker.schedule_announcer import ScheduleAnnouncer
from fastcore_client._worker.settings import Settings
from fastcore_client._worker.slots import ThreadSlot
from fastcore_client.context import Context
from fastcore_client.outcome import Released

log = logging.getLogger("fastcore.tasks.worker")

TICK = 0.1  # Seconds between checks of the running jobs.
FINAL_REPORT_SECONDS = 5.0
IGNORED_FLAGS = "--pool, --autoscale, --max-jobs, --max-memory, --kill-memory, --cleanup-timeout, --health and --reload"


class _JobQueue(JobPipe):
    """Replaces the pipe, which only a supervisor needs."""

    def __init__(self) -> None:
        self._queue: queue.SimpleQueue[int] = queue.SimpleQueue()

    def put(self, indexes: Sequence[int]) -> None:
        for index in indexes:
            self._queue.put(index)

    def next(self, idle: Callable[[], None]) -> int:
        if taken := self.take(1):
            return taken[0]
        idle()
        return self._queue.get()

    def take(self, limit: int = CAPACITY) -> list[int]:
        taken: list[int] = []
        try:
            while len(taken) < limit:
                taken.append(self._queue.get_nowait())
        except queue.Empty:
            pass
        return taken


def serve(settings: Settings) -> int:
    """Run jobs in this process until SIGINT or SIGTERM, and return the exit status. All queues share the threads."""
    main_group = settings.groups[0]
    groups = settings.groups
    thread_count = min(SLOTS_MAX, sum(group.slots * group.max_children for group in groups))
    app, broker, manifest = load(settings, replace(main_group, pool="threads"))
    log.warning(
        "this is not Linux, so jobs run in %d threads of one process; %s have no effect", thread_count, IGNORED_FLAGS
    )
    if not app.hooks.run_start():
        sentry.flush()
        return FAILED
    # The main group excludes the queues of the dedicated groups. This process serves those too.
    queues = tuple(dict.fromkeys([*(main_group.queues or app.queues), *main_group.excluded_queues]))
    wid = app.hooks.worker_id(f"{socket.gethostname()}-{os.getpid()}-{secrets.token_hex(4)}")
    hello = {"beat_timeout": settings.heartbeat_timeout, "labels": app.hooks.lifecycle.labels, "slots": thread_count}
    table = JobTable()
    os.environ[WORKER_VARIABLE] = "1"
    runner = Runner(app, broker, replace(main_group, queues=queues, slots=thread_count), wid, hello, table, _JobQueue())
    heartbeat = Heartbeat(broker.addresses, wid, hello, rss_kb=lambda: 0)
    announcer = ScheduleAnnouncer(settings.app)
    announcer.update(broker.addresses, manifest, runner.queues)
    slots = [ThreadSlot(app, runner.inflight, runner.report) for _ in range(thread_count)]
    has_finished = _run(settings, runner, slots, heartbeat, app.hooks.lifecycle)
    announcer.stop()
    unfinished = [Released(job.jid, job.token, interrupted=True) for job in map(table.read, table.indexes(RUNNING))]
    if has_finished:
        app.hooks.run_stop()
    sentry.flush()
    heartbeat.report(Report(released=unfinished, last=True))
    heartbeat.join(FINAL_REPORT_SECONDS)
    if not has_finished:  # The remaining jobs must not run beside their next attempts.
        sys.stdout.flush()
        os._exit(OK)
    app.close()
    return OK


def _run(
    settings: Settings, runner: Runner, slots: list[ThreadSlot], heartbeat: Heartbeat, lifecycle: Lifecycle
) -> bool:
    """Run the slots until a shutdown is over. Return whether all jobs have ended and been reported."""
    shutdown = Shutdown()
    table = runner.inflight.table
    received_signals = list[int]()
    escalation = Escalation(table, settings.cleanup_timeout, shutdown)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, _: received_signals.append(number))
    threads = [threading.Thread(target=slot.run, name="slot", daemon=True) for slot in slots]

    def finish() -> None:
        for thread in threads:
            thread.join()
        runner.reporter.finish()

    finisher = threading.Thread(target=finish, daemon=True)
    for thread in (*threads, finisher):
        thread.start()
    is_fetching = False
    logged_outage = ""
    while finisher.is_alive():
        now = time.monotonic()
        if now >= shutdown.kill_at:
            break
        # Fetching begins after the first successful heartbeat.
        if not is_fetching and heartbeat.last_reply_at is not None:
            is_fetching = True
            runner.fetcher.start()
        outage = "" if heartbeat.is_broker_reachable(now) else heartbeat.last_error
        if outage != logged_outage:
            logged_outage = outage
            log.warning("%s", outage or "the task queue is reachable again")
        if received_signals or (heartbeat.state == "terminate" and not shutdown.has_begun):
            reason = signal.Signals(received_signals.pop()).name if received_signals else "terminated"
            shutdown.request(now, settings.grace, reason)
            Context.stopping = True
            runner.stop()
            lifecycle.on_shutdown()
        # Fetched jobs that have waited too long to start go back to the broker.
        if table.times[OVERDUE] < now:
            runner.release_queued()
        for step, job, _ in escalation.poll(now, heartbeat.cancelled):
            if step is Step.NOTIFY:
                runner.cancellations.mark(job.jid)
            elif step is Step.RAISE:
                heartbeat.extend_lease(job.jid, settings.cleanup_timeout)
                for slot in slots:
                    slot.interrupt()
            elif step is Step.KILL:
                log.warning("%s %s is still running, and a thread cannot be killed", job.jobtype, job.jid)
        time.sleep(TICK)
    return not finisher.is_alive()
