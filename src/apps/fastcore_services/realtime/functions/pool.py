"""The worker's side of RPC functions: limits, timeouts and the supervision of the function process."""

import contextlib
import itertools
import logging
import os
import signal
import sys
import time
from typing import Any, NamedTuple

import gevent
import gevent.event
import gevent.queue
import msgspec
from gevent import subprocess

from fastcore_services.common.process.helper_process import HelperProcess
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.budget import Permits
from fastcore_services.realtime.call_monitor import CallMonitor, admit_call
from fastcore_services.realtime.config.settings import Realtime
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.codes import CommandError
from fastcore_services.realtime.core.messages import encode
from fastcore_services.realtime.failure_log import FailureLog
from fastcore_services.realtime.functions.messages import Request, Response, Setup
from fastcore_services.realtime.metrics import RealtimeMetrics

log = logging.getLogger("fastcore.realtime")

IMPORT_SECONDS = 25  # This is below the 30 s that gunicorn gives a worker to start.
STUCK_SECONDS = 30  # How long a function may outlast its timeout before its process is replaced.
BLOCKED_SECONDS = 10  # The process exits if its event loop is blocked for this long beyond `timeouts.function`.
CHECK_SECONDS = 1
RETRY_SECONDS_MAX = 10  # The longest pause after a failed import. Each attempt loads the whole application.


class FunctionImportError(Exception):
    """The function process could not start or import the functions."""


class _Call(NamedTuple):
    key: str
    method: str
    deadline: float
    response: "gevent.event.AsyncResult[Response]"


class FunctionPool:
    """Calls the configured functions. A call holds its permit until the function has ended, even after its timeout, so
    that the limit also holds for database connections.
    """

    def __init__(self, settings: Realtime, metrics: RealtimeMetrics):
        self._settings = settings
        self._monitors = {
            name: CallMonitor(metrics, "function", name, f"RPC function {name}") for name in settings.functions
        }
        self._failures = FailureLog()
        self._ids = itertools.count()
        self._calls: dict[int, _Call] = {}
        self._outbox: gevent.queue.Queue[Request] = gevent.queue.Queue()
        """Requests that have not been written yet. The number of permits bounds it."""
        self._process: HelperProcess | None = None
        self._supervisor: gevent.Greenlet[..., None] | None = None

    def start(self, workers: int, *, wait: bool = True) -> None:
        """Start the function process of one of `workers` workers, if there are functions.

        Args:
            wait: Whether to wait for the imports. Otherwise, they are retried in the background until they succeed.

        Raises:
            FunctionImportError: `wait` is true, and a function cannot be imported.
        """
        if self._settings.functions:
            self._max_concurrent = max(1, self._settings.limits.function_calls // workers)
            # A function that hangs must leave some permits for the others.
            per_function = max(1, self._max_concurrent * 7 // 8) if len(self._settings.functions) > 1 else 0
            self._permits = Permits(self._max_concurrent, self._settings.limits.function_queue, per_function)
            if wait:
                self._start_process()
            self._supervisor = background.spawn(self._supervise)

    def stop(self) -> None:
        if self._supervisor is not None:
            self._supervisor.kill()
        self._stop_process()

    def call(self, method: str, data: bytes, key: str = "", **caller: Any) -> bytes:
        """Call the function `method` with the payload `data`, and return the encoded result of the `rpc` command.

        Args:
            key: Identifies the caller to the concurrency limit.
            caller: The fields of `Request` that describe the payload and the client.

        Raises:
            CommandError: The method is unknown, there are too many calls, or the function failed or timed out.
        """
        if method not in self._settings.functions:
            raise CommandError(codes.METHOD_NOT_FOUND, f"the method {method!r} is not in `functions`")
        with self._monitors[method].observe():
            return self._call(method, data, key, caller)

    def _call(self, method: str, data: bytes, key: str, caller: dict[str, Any]) -> bytes:
        seconds = self._settings.timeouts.function / 1000
        request = Request(next(self._ids), method, time.monotonic() + seconds, data, **caller)
        admit_call(self._permits, key, seconds, method)
        call = self._calls[request.id] = _Call(key, method, request.deadline, gevent.event.AsyncResult())
        self._outbox.put(request)
        response = call.response.wait(max(0, request.deadline - time.monotonic()))
        if response is None:
            error = TimeoutError(f"the call did not finish within timeouts.function ({seconds:g} s)")
            self._monitors[method].log_failure(error)
            raise CommandError(codes.INTERNAL, str(error))
        if response.error is not None:
            raise CommandError(response.error, f"the function {method!r} failed with {response.error.message!r}")
        return response.result

    def _start_process(self) -> HelperProcess:
        blocked_seconds = self._settings.timeouts.function / 1000 + BLOCKED_SECONDS
        setup = Setup(self._settings.functions, self._max_concurrent, blocked_seconds, list(map(str, sys.path)))
        try:
            with gevent.Timeout(IMPORT_SECONDS, TimeoutError(f"the imports must finish within {IMPORT_SECONDS} s")):
                process = self._process = HelperProcess(
                    f"{__package__}.runner", stdout=subprocess.PIPE, process_group=0
                )
                process.send_settings(msgspec.to_builtins(setup))
                line = process.stdout.readline()
            failure = msgspec.json.decode(line) if line else "an import ended the process"
        except OSError as error:
            failure = str(error)
        if failure:
            self._stop_process()
            raise FunctionImportError(failure)
        return process

    def _stop_process(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            # The group includes the functions' child processes, which would otherwise accumulate with each reload.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
            process.stop()
            process.stdout.close()

    def _supervise(self) -> None:
        """Exchange messages with the function process, and replace it when it has exited or is stuck."""
        delay = background.RESTART_DELAY
        while True:
            try:
                self._serve(self._process or self._start_process())
                delay = background.RESTART_DELAY
            except FunctionImportError as error:
                delay = min(2 * delay, RETRY_SECONDS_MAX)
                self._failures.record("restarting the process of the RPC functions", error)
            finally:
                self._stop_process()
                self._outbox = gevent.queue.Queue()
                for call_id in list(self._calls):
                    self._finish(Response(call_id, error=codes.INTERNAL))
            gevent.sleep(delay)

    def _serve(self, process: HelperProcess) -> None:
        pipes = [gevent.spawn(self._read, process), gevent.spawn(self._write, process)]
        try:
            # A process that a function has forked can keep the pipes open, so the exit status is checked too.
            while not gevent.wait(pipes, CHECK_SECONDS, count=1) and process.poll() is None:
                if self._is_stuck():
                    log.error("an RPC function is running %d s after its timeout; replacing its process", STUCK_SECONDS)
                    return
            log.error("the process of the RPC functions has exited; starting another")
        finally:
            gevent.killall(pipes)

    def _is_stuck(self) -> bool:
        """Return whether the process must be replaced because calls are running STUCK_SECONDS after their timeout.

        Replacing it fails all calls, so it waits until all have timed out, or the stuck ones hold half the permits.
        """
        overdue = [time.monotonic() - call.deadline for call in self._calls.values()]
        stuck = sum(seconds > STUCK_SECONDS for seconds in overdue)
        return stuck > 0 and (min(overdue) > 0 or 2 * stuck >= self._max_concurrent)

    def _read(self, process: HelperProcess) -> None:
        while (line := process.stdout.readline()).endswith(b"\n"):
            self._finish(msgspec.json.decode(line, type=Response))

    def _write(self, process: HelperProcess) -> None:
        with contextlib.suppress(BrokenPipeError):
            while True:
                process.stdin.write(encode(self._outbox.get()) + b"\n")
                process.stdin.flush()

    def _finish(self, response: Response) -> None:
        call = self._calls.pop(response.id)
        self._permits.release(call.key, call.method)
        call.response.set(response)
