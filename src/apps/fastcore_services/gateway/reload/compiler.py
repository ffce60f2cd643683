"""Validates, compares and explains settings in a helper process, because 5,000 routes would block a worker.

The helper starts on demand and is stopped when idle. It reads pickled requests from standard input and writes pickled
responses to standard output. It exits when its input closes, so it never outlives its worker.
"""

import contextlib
import dataclasses
import os
import pickle
import sys
import time
from typing import Any

import gevent
import gevent.event
import gevent.lock
from gevent import subprocess

from fastcore_services.common.config.damage import is_empty
from fastcore_services.common.config.loader import InvalidSettingsError, describe_settings
from fastcore_services.common.config.referenced_files import root_only_files
from fastcore_services.common.config.service_settings import Flags
from fastcore_services.common.process.helper_process import (
    HelperProcess,
    configure_helper_logging,
)
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.explain.request import Request
from fastcore_services.gateway.reload.compiled import PROTOCOL, Compiled, compile_text, no_yield
from fastcore_services.gateway.reload.idle_priority import StarvedError, idle_priority

TIMEOUT_SECONDS = 60.0
IDLE_SECONDS = 30.0
# After the helper has been starved of CPU time, it runs at the worker's priority for this long.
NORMAL_PRIORITY_SECONDS = 30.0


class Compiler:
    """Validates gateway configurations in a child process, so that the worker can keep serving requests.

    Calls from several greenlets run one at a time.
    """

    def __init__(self, file: str | None, flags: Flags | None = None):
        self._file, self._flags = file, flags
        self._process: Any = None
        self._lock = gevent.lock.RLock()
        self._idle_timer: Any = None
        self._normal_priority_until = 0.0

    def compile(self, text: str) -> Compiled:
        """Validate and serialize the settings in `text`.

        Raises:
            InvalidSettingsError: The settings are invalid.
            OSError: The helper process died or timed out.
        """
        compiled: Compiled = self._call("compile", text)
        return compiled

    def describe(self, text: str) -> dict[str, Any]:
        """Return the value and source of each setting in the YAML `text`, with secrets masked.

        Raises the same errors as `compile`.
        """
        description: dict[str, Any] = self._call("describe", text)
        return description

    def compare(self, before: str, after: str) -> dict[str, dict[str, Any]]:
        """Return the settings that differ between two YAML texts, with secrets masked.

        Raises the same errors as `compile`.
        """
        changes: dict[str, dict[str, Any]] = self._call("compare", (before, after))
        return changes

    def explain(self, compiled: Compiled, request: Request) -> dict[str, Any]:
        """Return how `compiled` would handle `request`. Raises OSError if the helper process died or timed out."""
        explanation: dict[str, Any] = self._call("explain", (compiled, request))
        return explanation

    def stop(self) -> None:
        """Kill the child process that validates configurations. Any call that is waiting for it raises OSError."""
        if self._idle_timer is not None:
            self._idle_timer.kill(block=False)
        if self._process is not None:
            self._process.kill()

    def _call(self, operation: str, text: Any) -> Any:
        with self._lock:
            if self._idle_timer is not None:
                self._idle_timer.kill(block=False)
            try:
                with gevent.Timeout(
                    TIMEOUT_SECONDS, TimeoutError(f"config validation timed out after {TIMEOUT_SECONDS:g} s")
                ):
                    response = self._execute((operation, text, self._file, self._flags))
            except BaseException:
                # Kill the validation process, because the next call could otherwise read the rest of this call's
                # response.
                self._kill_process()
                raise
            self._idle_timer = gevent.spawn_later(IDLE_SECONDS, self._kill_process)
        if isinstance(response, InvalidSettingsError):
            raise response
        return response

    def _execute(self, request: object) -> Any:
        """Execute `request` with spare CPU time only, or at normal priority if there is too little of it."""
        if time.monotonic() >= self._normal_priority_until:
            try:
                with idle_priority(self._ensure_process()):
                    return self._exchange(request)
            except StarvedError:
                # An unprivileged process cannot raise the helper's priority again, so replace it. Do not wait for the
                # old one, which needs CPU time even to exit.
                gevent.spawn(_stop, self._process)
                self._process = None
                self._normal_priority_until = time.monotonic() + NORMAL_PRIORITY_SECONDS
        self._ensure_process()
        return self._exchange(request)

    def _ensure_process(self) -> int:
        """Start the helper unless it is running, and return its process ID."""
        if self._process is None or self._process.poll() is not None:
            self._process = HelperProcess(__name__, *sys.path, stdout=subprocess.PIPE)
        return int(self._process.pid)

    def _exchange(self, request: object) -> Any:
        try:
            pickle.dump((root_only_files, request), self._process.stdin, PROTOCOL)
            self._process.stdin.flush()
            # The data comes from this worker's child process, so it is safe to unpickle.
            return pickle.load(self._process.stdout)  # noqa: S301
        except EOFError:
            raise OSError("the config validation process died; see the server log for the cause") from None

    def _kill_process(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            _stop(process)


def _stop(process: HelperProcess) -> None:
    process.stop()
    process.stdout.close()


def handle_request(operation: str, text: Any, file: str | None, flags: Flags | None) -> object:
    """Execute the `Compiler` method `operation` for the argument or arguments in `text`, and return the result.

    This runs in a worker's child process. InvalidSettingsError is returned instead of raised, so that it can be sent
    back to the worker.
    """
    try:
        if operation == "compile":
            return compile_text(text, file, flags)
        if operation == "explain":
            return _explain(*text)
        if operation == "compare":
            return _compare(*(_describe(one, file, flags) for one in text))
        return _describe(text, file, flags)
    except InvalidSettingsError as error:
        return error


def _describe(text: str, file: str | None, flags: Flags | None) -> dict[str, Any]:
    # If the gateway started without a config file, the history holds an empty text, which means the default settings.
    loaded = load_settings(file, text="{}" if is_empty(text) else text, flags=flags)
    if loaded.settings is None:
        raise InvalidSettingsError.of(loaded.problems)
    return describe_settings(loaded)


def _compare(old: dict[str, Any], new: dict[str, Any]) -> dict[str, dict[str, Any]]:
    absent: dict[str, Any] = {"value": None}
    changes = {
        path: {"from": old.get(path, absent)["value"], "to": new.get(path, absent)["value"]} for path in {**old, **new}
    }
    return {path: change for path, change in changes.items() if change["from"] != change["to"]}


def _explain(compiled: Compiled, request: Request) -> dict[str, Any]:
    # Imported lazily, because validation does not need the proxy engine.
    from fastcore_services.gateway.explain.report import explain_active

    return dataclasses.asdict(explain_active(compiled.settings({}, no_yield)[0], request))


def main() -> None:
    # Use the worker's sys.path, so that hooks resolve to the same modules. It is set only after this module's imports,
    # because user modules could shadow them.
    sys.path[:] = sys.argv[1:]
    requests, responses = sys.stdin.buffer, os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # Redirect stdout to the log, so that printed text cannot corrupt the pickled responses.
    configure_helper_logging()
    with contextlib.suppress(EOFError, KeyboardInterrupt):
        while True:
            # The data comes from the parent worker, so it is safe to unpickle.
            files, request = pickle.load(requests)  # noqa: S301
            root_only_files.update(files)
            pickle.dump(handle_request(*request), responses, PROTOCOL)
            responses.flush()


if __name__ == "__main__":
    main()
