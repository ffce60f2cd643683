"""RPC functions and signed tokens for tests of the real-time server."""

import asyncio
import ctypes
import errno
import multiprocessing
import os
import sys
import time
from pathlib import Path
from typing import Any

from fastcore_services.realtime.rpc import Caller, RpcError
from tests.support.tokens import SECRET, token
from tests.support.waiting import SECONDS

TOKENS = "tokens: {keys: [{alg: HS256, key: '${REALTIME_TEST_SECRET}'}], leeway: 0s}\n"
ENVIRONMENT = {"REALTIME_TEST_SECRET": SECRET.decode()}


def signed(seconds: float = 600, **claims: Any) -> str:
    """Return a signed token that expires in `seconds`."""
    return token(**{"iss": None, "aud": None, "sub": None, "exp": int(time.time() + seconds), **claims}).decode()


def greet(data: Any, client: Any) -> Any:
    return {"hello": data, "user": client.user}


def refuse(data: Any, client: Any) -> Any:
    raise PermissionError


def raise_rpc_error(data: Any, client: Any) -> Any:
    raise RpcError("a number is missing", 1001)


def return_unserializable(data: Any, client: Any) -> Any:
    return object()


async def describe(data: Any, caller: Caller) -> Any:
    await asyncio.sleep(0)
    print("This line must not reach the worker as a response.", flush=True)
    return [repr(data), caller.user, caller.address, caller.conn_info, caller.meta]


class UninitializedError(RpcError):
    def __init__(self, message: str):
        pass


class NegativeCodeError(RpcError):
    def __init__(self, message: str):
        super().__init__(message)
        self.code = -32601


def fail(data: Any, caller: Caller) -> Any:
    if data == "file":
        raise PermissionError(errno.EACCES, "Permission denied", "/etc/shadow")
    if data == "code":
        raise NegativeCodeError("the method is unknown")
    kinds = {"value": ValueError, "stop": StopIteration, "exit": SystemExit, "subclass": UninitializedError}
    raise kinds[data]("the password is hunter2")


def misbehave(data: Any, caller: Caller) -> Any:
    """Create the file `data["started"]`, and then never return."""
    Path(data["started"]).touch()
    while data["how"] == "spin":
        pass
    ctypes.CDLL(None).pause()  # Like a query through psycopg2, this neither yields nor can be interrupted.


async def wait_forever(data: Any, caller: Caller) -> Any:
    await asyncio.Event().wait()


def process_id(data: Any, caller: Caller) -> int:
    return os.getpid()


def echo(data: Any, caller: Caller) -> Any:
    return data


async def block_loop(data: Any, caller: Caller) -> Any:
    ctypes.CDLL(None).pause()


def remove_when_present(data: Any, caller: Caller) -> Any:
    while not Path(data).exists():
        time.sleep(0.01)
    Path(data).unlink()


def fork_and_exit(data: Any, caller: Caller) -> int:
    """Fork a process that calls `sys.exit(3)`, and return its exit code."""
    if not (pid := os.fork()):
        sys.exit(3)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


async def fork_and_exit_async(data: Any, caller: Caller) -> int:
    return fork_and_exit(data, caller)


_callers: list[str] = []


async def fork_until_called_again(data: Any, caller: Caller) -> int:
    """Fork processes that return to the event loop until the client has made a second call. Return the process ID.

    Each of them first blocks for `data` seconds, so that the timers of the parent become due in it.
    """
    _callers.append(caller.client)
    while _callers.count(caller.client) < 2:
        if not (pid := os.fork()):
            time.sleep(data)
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            break
        os.waitpid(pid, 0)
        await asyncio.sleep(0)
    return os.getpid()


def fork_child(data: Any, caller: Caller) -> Any:
    """Fork a process that sleeps. Return its exit code after `terminate` if `data` asks for that, or else its PID."""
    context = multiprocessing.get_context("fork")
    started = context.Event()
    child = context.Process(target=lambda: (started.set(), time.sleep(2 * SECONDS)))
    child.start()
    started.wait()
    if data != "terminate":
        return child.pid
    child.terminate()
    child.join()
    return child.exitcode
