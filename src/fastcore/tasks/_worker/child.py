"""A process that runs jobs: `python -m fastcore.tasks._worker.child ORDER`, started by a supervisor."""

import ctypes
import faulthandler
import importlib
import logging
import os
import signal
import socket
import sys
import threading
import traceback

import msgspec

from fastcore import logformat, logstream
from fastcore.tasks._internal.tracing import traceparent
from fastcore.tasks._worker import messages
from fastcore.tasks._worker.critical_thread import vital
from fastcore.tasks._worker.fetcher import Fetcher
from fastcore.tasks._worker.inflight import Hand
from fastcore.tasks._worker.messages import NOT_LOADED, SHOW_STACKS, Cancelled, Last, Order, Ready, Stop, Work
from fastcore.tasks._worker.prefetch import Pace
from fastcore.tasks._worker.reporter import Reporter
from fastcore.tasks._worker.thread_pools import Pool
from fastcore.tasks.app import App
from fastcore.tasks.client import Client
from fastcore.tasks.context import running, runs
from fastcore.tasks.errors import Refused, Unavailable
from fastcore.tasks.outcome import Failed, Outcome, Released
from fastcore.tasks.received_job import Received

log = logging.getLogger("fastcore.tasks.worker")

POOLS = {
    "processes": ("thread_pools", "MainThread"),
    "threads": ("thread_pools", "Threads"),
    "greenlets": ("greenlet_pool", "Greenlets"),
    "asyncio": ("asyncio_pool", "Coroutines"),
}
"""Modules and classes: a child imports its own alone, for gevent would be of no use to the others."""

PR_SET_PDEATHSIG = 1


def main() -> None:
    order = msgspec.json.decode(sys.argv[1], type=Order)
    _die_with(order.supervisor)
    of_all = order.pool == "threads"  # elsewhere jobs run in the main thread, and other stacks are no evidence
    faulthandler.enable(all_threads=of_all)
    faulthandler.register(SHOW_STACKS, all_threads=of_all)
    has_event_loop = order.pool in ("greenlets", "asyncio")
    logstream.install(helper=True, supervised=True, burst_wait=None if has_event_loop else messages.LOG_BURST_WAIT)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, _leave_it_to_the_supervisor)
    try:
        app = App.load(order.app)
        broker = select_brokers(app, os.environ.get(messages.BROKER_VARIABLE))
    except Exception:
        traceback.print_exc()
        sys.exit(NOT_LOADED)
    logformat.FORMATTER.context = _job_log_fields
    logformat.set_format(order.log_format)
    if not logging.root.handlers:  # The application's own logging configuration takes precedence.
        logformat.configure(order.log_level, order.log_format)
    Child(order, app, broker).run()
    app.close()


def _job_log_fields() -> dict[str, object]:
    if (context := running()) is None:
        return {}
    return {"job_id": context.job.jid, "trace_id": logformat.parse_trace_id(traceparent())}


def select_brokers(app: App, urls: str | None) -> Client:
    """Return the App's client, after pointing it at `urls` if they are given. Raises ValueError."""
    if not isinstance(app.broker, Client):
        raise ValueError("this App has no broker to take jobs from")
    if urls:
        app.close()
        app.broker = Client(urls, timeout=app.broker.timeout, tls=app.broker.tls)
    return app.broker


def _leave_it_to_the_supervisor(*_: object) -> None:
    """systemd signals all processes of a service. A function, because programs that tasks start inherit SIG_IGN."""


def _die_with(supervisor: int) -> None:
    """Nobody would beat for this process, nor end it. The kernel sends it, for a task may keep Python from noticing."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != supervisor:  # it died before
        os.kill(os.getpid(), signal.SIGKILL)


class Child:
    def __init__(self, order: Order, app: App, broker: Client):
        for fd in (order.control, order.ledger, *order.pipe):
            os.set_inheritable(fd, False)
        self._app = app
        self._control = socket.socket(fileno=order.control)
        self._hand = hand = Hand(order.ledger, order.pipe, order.slots, self._more)
        pace = Pace(order.slots)
        brokers, hello = broker.addresses, {"beat_timeout": order.timeout}
        queues = order.queues or _queues(app, order.others)
        self._reporter = Reporter(Client(brokers, wid=order.wid, hello=hello), hand, pace, self._more)
        self._fetcher = Fetcher(brokers, order.wid, hello, queues, hand, pace, self._refuse, order.max_jobs, self._last)
        module, name = POOLS[order.pool]
        made = getattr(importlib.import_module(f"fastcore.tasks._worker.{module}"), name)
        self._pool: Pool = made(app, hand, self._put)
        self._pace = pace
        where = [(one.host, one.port, one.path, one.password, one.tls is not None) for one in brokers]
        messages.send(self._control, Ready(where, queues))

    def run(self) -> None:
        """Until there is nothing left to do."""
        vital(self._listen, "listener").start()
        self._pool.run()
        self._reporter.finish()

    def _put(self, place: int, outcome: Outcome, seconds: float) -> None:
        self._pace.took(seconds)
        self._reporter.put(place, outcome, seconds)

    def _more(self) -> None:
        self._fetcher.more()

    def _refuse(self, job: Received, why: str) -> None:
        self._reporter.put(self._hand.hold(job), Failed(job.jid, job.token, "Unreadable", why, final=True), 0.0)

    def _last(self) -> None:
        messages.send(self._control, Last())
        self._hand.finish()

    def _listen(self) -> None:
        while packet := self._control.recv(messages.PACKET_MAX):
            match messages.to_child(packet):
                case Work():
                    self._start()
                case Stop():
                    self._stop()
                case Cancelled(jid):
                    if (run := runs.get(jid)) is not None:
                        run.cancelled = True

    def _start(self) -> None:
        self._fetcher.start()
        threading.Thread(target=self._set_schedules, name="schedules", daemon=True).start()

    def _stop(self) -> None:
        """Whatever is still fetched or not begun when this process has ended, its supervisor gives back."""
        self._fetcher.stop()
        for place in self._hand.pipe.take_back():
            job = self._hand.jobs[place]
            assert job is not None
            self._reporter.put(place, Released(job.jid, job.token), 0.0)
        self._hand.finish()

    def _set_schedules(self) -> None:
        while True:
            try:
                self._app.set_schedules()
                return
            except Unavailable:
                continue  # it has tried for as long as a call may take
            except (Refused, ValueError) as error:
                log.error("a schedule could not be set: %s", error)
                return


def _queues(app: App, others: tuple[str, ...]) -> tuple[str, ...]:
    """Those of its tasks."""
    return tuple(queue for queue in app.queues if queue not in others) or ("default",)


if __name__ == "__main__":
    main()
