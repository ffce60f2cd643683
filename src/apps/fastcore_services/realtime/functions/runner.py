"""The function process. It runs `async def` functions on one asyncio event loop, and the others in threads."""

import asyncio
import contextlib
import ctypes
import faulthandler
import importlib
import inspect
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, BinaryIO, NoReturn

import msgspec

from fastcore._internal import logstream
from fastcore.tasks._internal.django_project import is_django_project, set_up_django
from fastcore.tasks._internal.eventloop import run_until
from fastcore.tasks._internal.forks import ForkBoundary
from fastcore_services.common.process.helper_process import configure_helper_logging
from fastcore_services.realtime.core import codes, payloads
from fastcore_services.realtime.core.messages import encode, one_line
from fastcore_services.realtime.core.publications import stored_payload
from fastcore_services.realtime.failure_log import FailureLog
from fastcore_services.realtime.functions.messages import Request, Response, Setup
from fastcore_services.realtime.rpc import Caller, RpcError

log = logging.getLogger("fastcore.realtime")

RESULT_BYTES_MAX = 16 << 20

Function = Callable[[Any, Caller], Any]


class DeadlineExceededError(BaseException):
    """Interrupts a synchronous function. It bypasses `except Exception`, so that a retry loop does not swallow it."""


class InvalidResultError(Exception):
    """A function has returned something that cannot be sent to a client."""


class _InterruptibleCall:
    """A call in one thread that another thread can interrupt, except while it is inside C code."""

    def __init__(self, function: Callable[[], Any]):
        self._function = function
        self._mutex = threading.Lock()
        self._thread_id = 0
        self._is_interrupted = False

    def run(self) -> Any:
        try:
            try:
                with self._mutex:
                    if self._is_interrupted:
                        raise DeadlineExceededError
                    self._thread_id = threading.get_ident()
                with ForkBoundary():
                    return self._function()
            finally:
                self._disarm()
        except DeadlineExceededError as error:
            self._disarm()  # The exception may have interrupted the `finally` block.
            raise TimeoutError("the function exceeded timeouts.function") from error
        except StopIteration as error:  # An asyncio future cannot carry this exception, and would never complete.
            raise RuntimeError("the function raised StopIteration") from error

    def interrupt(self) -> None:
        with self._mutex:
            self._is_interrupted = True
            self._set_exception(ctypes.py_object(DeadlineExceededError))

    def _disarm(self) -> None:
        with self._mutex:
            if self._is_interrupted:
                self._set_exception(None)
            self._thread_id = 0

    def _set_exception(self, error: object) -> None:
        if self._thread_id:
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(self._thread_id), error)


class Runner:
    """Executes requests. The worker never sends more than `max_concurrent` at a time."""

    def __init__(self, setup: Setup, responses: BinaryIO):
        set_up_django()
        self._functions = {method: _import_function(target) for method, target in setup.functions.items()}
        self._responses = responses
        self._pid = os.getpid()
        self._failures = FailureLog()
        self._tasks: set[asyncio.Task[None]] = set()
        self._scope: Callable[[], contextlib.AbstractAsyncContextManager[None]] = contextlib.nullcontext
        self._in_thread: Callable[[Callable[[], Any]], Awaitable[Any]]
        if is_django_project():
            self._use_django()
        else:
            threads = ThreadPoolExecutor(setup.max_concurrent, "function")
            self._in_thread = lambda function: asyncio.wrap_future(threads.submit(function))

    def _use_django(self) -> None:
        """Give each running call one thread, and thus one connection per database, whether it is async or not."""
        set_up_django()  # A function's module may have chosen the settings.
        from asgiref.sync import sync_to_async

        from fastcore.tasks._worker.django_connections import ConnectionCleanup, enable_health_checks

        enable_health_checks()
        self._scope = contextlib.asynccontextmanager(ConnectionCleanup(reuses_threads=True).around_async)
        self._in_thread = lambda function: sync_to_async(function)()

    def start(self, request: Request) -> None:
        task = asyncio.create_task(self._respond(request))
        self._tasks.add(task)  # The loop holds only a weak reference.
        task.add_done_callback(self._tasks.discard)

    async def _respond(self, request: Request) -> None:
        response = Response(request.id)
        try:
            response.result = await self._execute(request)
        except codes.CommandError as rejection:
            response.error = rejection.error
        except BaseException as error:  # Even SystemExit fails only this call.
            if isinstance(error, PermissionError) and error.errno is None:  # With an errno, a system call has failed.
                response.error = codes.PERMISSION_DENIED
            else:
                needs_traceback = not isinstance(error, TimeoutError | InvalidResultError)
                self._failures.record(f"RPC function {request.method}", error, with_traceback=needs_traceback)
                response.error = codes.INTERNAL
        if os.getpid() != self._pid:  # A forked child has returned to the event loop, and runs its parent's calls.
            os._exit(1)
        _send(self._responses, response)

    async def _execute(self, request: Request) -> bytes:
        try:
            data = request.data if request.binary else _decode(request.data)
            info, meta = _decode(request.info), _decode(request.meta)
        except (ValueError, RecursionError):
            raise codes.CommandError(codes.BAD_REQUEST, "the data cannot be decoded as JSON") from None
        caller = Caller(request.user, request.client, request.address, info, meta)
        try:
            async with self._scope():
                result = await self._call(partial(self._functions[request.method], data, caller), request.deadline)
        except RpcError as error:  # The conversion can fail for a subclass, and `_respond` must still respond then.
            message = str(error).encode(errors="replace").decode()
            validated = RpcError(message, error.code, temporary=error.temporary)
            raise codes.CommandError(codes.ErrorCode(validated.code, message, validated.temporary)) from None
        return _encode_result(result)

    async def _call(self, function: Callable[[], Any], deadline: float) -> Any:
        """Return the function's result. A thread is awaited even after `deadline`, so that it keeps its permit."""
        if time.monotonic() >= deadline:
            raise TimeoutError("the call could not start in time; an `async def` function may be blocking the loop")
        if inspect.iscoroutinefunction(function):
            result = function()
        else:
            call = _InterruptibleCall(function)
            timer = asyncio.get_running_loop().call_at(deadline, call.interrupt)
            try:
                result = await self._in_thread(call.run)
            finally:
                timer.cancel()
        if not inspect.isawaitable(result):  # A synchronous decorator may wrap an `async def` function.
            return result
        async with asyncio.timeout_at(deadline):
            with ForkBoundary():
                return await result


def _decode(text: bytes) -> Any:
    return msgspec.json.decode(text) if text else None


def _encode_result(result: object) -> bytes:
    try:
        if isinstance(result, bytes):
            payload = stored_payload(*payloads.from_bytes(result))
        else:
            payload = one_line(encode(result)), b""
        payloads.check_nesting(payload[0])
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidResultError(f"the return value cannot be encoded as JSON: {error}") from None
    if len(payload[0]) > RESULT_BYTES_MAX:
        raise InvalidResultError(f"the return value has {len(payload[0])} bytes; the limit is {RESULT_BYTES_MAX}")
    return b'{"data":%s%s}' % payload


def _import_function(target: str) -> Function:
    module, _, name = target.partition(":")
    function: Function = getattr(importlib.import_module(module), name)
    if not callable(function):
        raise TypeError(f"{target} must be a function")
    return function


def _send(responses: BinaryIO, message: object) -> None:
    try:
        responses.write(encode(message) + b"\n")
        responses.flush()
    except BrokenPipeError:
        _exit()


def _exit() -> NoReturn:
    """End this process and its children at once. Nobody would receive the results of running functions."""
    logstream.drain()
    with contextlib.suppress(ProcessLookupError):
        os.killpg(os.getpid(), signal.SIGKILL)
    os._exit(0)


def _read_requests(requests: BinaryIO, on_request: Callable[[Request], object]) -> None:
    """Pass on the worker's requests, and end the process when the worker exits, even if the event loop is blocked."""
    try:
        for line in requests:
            on_request(msgspec.json.decode(line, type=Request))
    finally:
        _exit()


def _arm_watchdog(loop: asyncio.AbstractEventLoop, seconds: float, pid: int) -> None:
    """Print all stacks and exit if `loop` is blocked for `seconds`, even by C code that holds the GIL."""
    if os.getpid() == pid:  # A forked child would wait forever for the watchdog's thread, which it has not inherited.
        faulthandler.dump_traceback_later(seconds, exit=True, file=2)
        loop.call_later(1, _arm_watchdog, loop, seconds, pid)


def _ignore_stop_signals() -> None:
    """Keep running until the worker has drained, although systemd signals every process of the service.

    The children of a function must still respond to these signals. Unlike SIG_IGN, a handler does not survive exec.
    """
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        previous = signal.signal(number, lambda *_: None)
        os.register_at_fork(after_in_child=partial(signal.signal, number, previous))


def main() -> None:
    _ignore_stop_signals()
    # Move the pipes out of the reach of `print` and `input`.
    requests, responses = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    configure_helper_logging()
    if not (line := requests.readline()):
        _exit()
    setup = msgspec.json.decode(line, type=Setup)
    sys.path[:] = setup.sys_path
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    runner: Runner
    # The thread starts before the imports, so that the process also ends with its worker if an import hangs.
    threading.Thread(
        target=_read_requests, args=(requests, lambda request: loop.call_soon_threadsafe(runner.start, request))
    ).start()
    try:
        runner = Runner(setup, responses)
    except BaseException as error:
        log.exception("the RPC functions cannot be imported")
        logstream.drain()
        _send(responses, f"{type(error).__name__}: {error}")
        _exit()
    _send(responses, "")
    _arm_watchdog(loop, setup.blocked_seconds, os.getpid())
    run_until(loop, lambda: False)


if __name__ == "__main__":
    main()
