"""Run the `fastcore` command, and record the thread CPU time of each run of a greenlet between two switches.

`GET /runs` on the control port returns the milliseconds of the runs since the previous such request, by task.
"""

import gc
import json
import sys
import time
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

import greenlet

from fastcore_services.cli.main import main
from fastcore_services.gateway.service import GatewayApp

EVENT_LOOP = "event loop"
COLLECTOR = "garbage collection"


class RunRecorder:
    """Attributes the main thread's CPU time to background tasks, and to the paths of admin requests."""

    def __init__(self) -> None:
        self._runs: defaultdict[str, list[float]] = defaultdict(list)
        self._task = EVENT_LOOP
        self._started = time.thread_time()
        self._collection_started = 0.0

    def trace_collection(self, phase: str, details: dict[str, int]) -> None:
        """Record a garbage collection. It also counts toward the run that it interrupts."""
        if phase == "start":
            self._collection_started = time.thread_time()
        else:
            self._runs[COLLECTOR].append(1000 * (time.thread_time() - self._collection_started))

    def trace(self, event: str, greenlets: tuple[Any, Any]) -> None:
        """End the current run, and begin one of the greenlet that takes over."""
        _, target = greenlets
        if self._task != EVENT_LOOP:
            self._runs[self._task].append(1000 * (time.thread_time() - self._started))
        self._task = task_of(target)
        self._started = time.thread_time()

    def install(self) -> None:
        """Start recording in this process and in the workers that it forks."""
        serve = GatewayApp.__call__

        def serve_traced(app: GatewayApp, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
            if environ["PATH_INFO"] == "/runs":
                self._task = EVENT_LOOP
                body = json.dumps(self._runs).encode()
                self._runs.clear()
                start_response("200 OK", [("Content-Length", str(len(body)))])
                return [body]
            self._task = f"GET {environ['PATH_INFO']}"
            greenlet.getcurrent().task = self._task
            return serve(app, environ, start_response)

        GatewayApp.__call__ = serve_traced
        greenlet.settrace(self.trace)
        gc.callbacks.append(self.trace_collection)


def task_of(target: Any) -> str:
    """Return the request that a greenlet serves, or the name of the function that it was spawned with."""
    if hasattr(target, "task"):
        return target.task
    function = getattr(target, "_run", None)
    name = getattr(function, "__qualname__", EVENT_LOOP)
    if name in ("run_restarting", "run_critical"):
        return target.args[0].__qualname__
    return name


if __name__ == "__main__":
    RunRecorder().install()
    sys.exit(main())
