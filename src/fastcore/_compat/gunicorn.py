"""Uses of gunicorn's internals. It has no API through which an application can take over the listening sockets."""

import inspect
import signal
import sys
from collections.abc import Callable
from typing import Any, NoReturn

import gunicorn
from gunicorn.arbiter import Arbiter
from gunicorn.workers.ggevent import GeventWorker


def find_caller[Caller](kind: type[Caller]) -> Caller | None:
    """Return the innermost instance of `kind` that has a method on the call stack."""
    frame = inspect.currentframe()
    while frame is not None:
        if isinstance(caller := frame.f_locals.get("self"), kind):
            return caller
        frame = frame.f_back
    return None


def refuse_application(message: str) -> NoReturn:
    """Print `message`, and exit with the status that stops the master."""
    print(f"fastcore: {message}", file=sys.stderr)
    sys.exit(Arbiter.APP_LOAD_ERROR)


def take_over_gevent_workers(application_class: type, worker_class: Any) -> None:
    """Turn each gevent worker whose application is an `application_class` into a `worker_class` when it starts to run.

    The worker then calls its method `take_over` with the number of reloads that its master had performed at the fork.
    """
    original: Callable[[GeventWorker], None] = GeventWorker.run

    def run(worker: GeventWorker) -> None:
        if not isinstance(worker.wsgi, application_class):
            return original(worker)
        master: Any = find_caller(Arbiter)  # This is the worker's copy of the master object, as it was at the fork.
        # `_stats` and `SIG_QUEUE` are gunicorn's internals, which another version may lack.
        reloads = getattr(master, "_stats", {}).get("reloads")
        if reloads is None or not hasattr(master, "SIG_QUEUE"):
            refuse_application(
                f"gunicorn {gunicorn.__version__} is not supported; install the version that fastcore requires"
            )
        # A signal that arrived just after the fork was queued by the handlers inherited from the master. Workers never
        # read that queue, so check it here for a missed stop signal.
        while not master.SIG_QUEUE.empty():
            if master.SIG_QUEUE.get_nowait() in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT):
                worker.alive = False
        # A new object would not work, because gunicorn and the user's hooks hold references to this one.
        worker.__class__ = worker_class
        worker.take_over(reloads)
        return None

    GeventWorker.run = run
