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
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import gevent
import gevent.event
import gevent.lock
from gevent import subprocess

from fastcore_services.common.config.damage import is_empty
from fastcore_services.common.config.loader import InvalidSettingsError, Loaded, describe_settings
from fastcore_services.common.config.referenced_files import reading_from, root_only_files
from fastcore_services.common.config.service_settings import Flags
from fastcore_services.common.process.helper_process import (
    HelperProcess,
    configure_helper_logging,
)
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.exposure import find_exposures
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.explain.request import Request
from fastcore_services.gateway.reload.compiled import PROTOCOL, Compiled, compile_text, no_yield
from fastcore_services.gateway.reload.editable import hide_secrets, restore_secrets
from fastcore_services.gateway.reload.history import History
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
        self._file = file
        self._flags = flags
        self._process: Any = None
        self._lock = gevent.lock.RLock()
        self._idle_timer: Any = None
        self._normal_priority_until = 0.0

    def compile(self, text: str, included: Mapping[str, bytes] | None = None) -> Compiled:
        """Validate and serialize the settings in `text`. The `included` contents take the place of the files.

        Raises:
            InvalidSettingsError: The settings are invalid.
            OSError: The helper process died or timed out.
        """
        compiled: Compiled = self._call(_compile, text, included)
        return compiled

    def describe(self, compiled: Compiled) -> dict[str, Any]:
        """Return the value and source of each setting, with secrets masked. Raises the same errors as `compile`."""
        description: dict[str, Any] = self._call(_describe, compiled)
        return description

    def compare(self, before: Compiled, after: Compiled) -> dict[str, dict[str, Any]]:
        """Return the settings that differ, with secrets masked. Raises the same errors as `compile`."""
        changes: dict[str, dict[str, Any]] = self._call(_compare, before, after)
        return changes

    def find_exposures(self, history: History, before: int, after: int) -> list[str]:
        """Return the routes that configuration `after` opens to clients without credentials, compared with `before`.

        Raises OSError if the helper process died or timed out.
        """
        exposures: list[str] = self._call(_find_exposures, history, before, after)
        return exposures

    def editable(self, compiled: Compiled) -> Any:
        """Return the data of the config file, with placeholders for secrets. Raises the same errors as `compile`."""
        return self._call(_editable, compiled)

    def restore_secrets(self, text: str, active: Compiled) -> str:
        """Undo `editable` in a modified copy of its result. Raises the same errors as `compile`."""
        return str(self._call(_restore_secrets, text, active))

    def explain(self, compiled: Compiled, request: Request) -> dict[str, Any]:
        """Return how `compiled` would handle `request`. Raises OSError if the helper process died or timed out."""
        explanation: dict[str, Any] = self._call(_explain, compiled, request)
        return explanation

    def stop(self) -> None:
        """Kill the child process that validates configurations. Any call that is waiting for it raises OSError."""
        if self._idle_timer is not None:
            self._idle_timer.kill(block=False)
        if self._process is not None:
            self._process.kill()

    def _call(self, operation: Callable[..., Any], *arguments: Any) -> Any:
        """Run `operation` in the helper process and return its result. An idle helper is stopped after a while."""
        with self._lock:
            if self._idle_timer is not None:
                self._idle_timer.kill(block=False)
            timeout_error = TimeoutError(f"config validation timed out after {TIMEOUT_SECONDS:g} s")
            try:
                with gevent.Timeout(TIMEOUT_SECONDS, timeout_error):
                    response = self._execute((operation, _Launch(self._file, self._flags), *arguments))
            except BaseException:
                # Kill the validation process, because the next call could otherwise read the rest of this call's
                # response.
                self._kill_process()
                raise
            self._idle_timer = gevent.spawn_later(IDLE_SECONDS, self._kill_process)
        # The helper returns this error instead of raising it.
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
        """Send one pickled request to the helper, and return its response. Raises OSError if the helper has died."""
        try:
            # The helper cannot read the files that only root can, so each request carries the master's copies of them.
            pickle.dump((root_only_files, request), self._process.stdin, PROTOCOL)
            self._process.stdin.flush()
            # The data comes from this worker's child process, so it is safe to unpickle.
            return pickle.load(self._process.stdout)  # noqa: S301
        except EOFError:
            raise OSError("the config validation process died; see the server log for the cause") from None

    def _kill_process(self) -> None:
        process = self._process
        self._process = None
        if process is not None:
            _stop(process)


def _stop(process: HelperProcess) -> None:
    process.stop()
    process.stdout.close()


class _Launch(NamedTuple):
    file: str | None
    flags: Flags | None

    def load(self, compiled: Compiled) -> Loaded[Gateway]:
        # If the gateway started without a config file, the text is empty, which means the default settings.
        text = "{}" if is_empty(compiled.text) else compiled.text
        with reading_from(compiled.included):
            loaded = load_settings(self.file, text=text, flags=self.flags)
        if loaded.settings is None:
            raise InvalidSettingsError.of(loaded.problems)
        return loaded


def _compile(launch: _Launch, text: str, included: Mapping[str, bytes] | None) -> Compiled:
    with reading_from(included):
        return compile_text(text, *launch)


def _describe(launch: _Launch, compiled: Compiled) -> dict[str, Any]:
    return describe_settings(launch.load(compiled))


def _compare(launch: _Launch, before: Compiled, after: Compiled) -> dict[str, dict[str, Any]]:
    """Return {"from": old value, "to": new value} for each setting that differs. An absent one is None."""
    old = _describe(launch, before)
    new = _describe(launch, after)
    absent: dict[str, Any] = {"value": None}
    changes = {
        path: {"from": old.get(path, absent)["value"], "to": new.get(path, absent)["value"]} for path in {**old, **new}
    }
    return {path: change for path, change in changes.items() if change["from"] != change["to"]}


def _find_exposures(launch: _Launch, history: History, before: int, after: int) -> list[str]:
    try:
        old, routes = history.load(before).settings({}, no_yield)
        new, _ = history.load(after).settings(routes, no_yield)
    except KeyError:  # The history no longer has the configuration, or another version of fastcore wrote it.
        return []
    return find_exposures(old, new)


def _editable(launch: _Launch, compiled: Compiled) -> Any:
    return hide_secrets(launch.load(compiled), compiled.text, compiled.digest)


def _restore_secrets(launch: _Launch, text: str, active: Compiled) -> str:
    return restore_secrets(text, active.text, active.digest)


def _explain(launch: _Launch, compiled: Compiled, request: Request) -> dict[str, Any]:
    # Imported lazily, because validation does not need the proxy engine.
    from fastcore_services.gateway.explain.report import explain_active

    origins = pickle.loads(compiled.origins)  # noqa: S301
    return dataclasses.asdict(explain_active(compiled.settings({}, no_yield)[0], request, origins))


def main() -> None:
    """Run the helper process: execute the worker's requests until either pipe closes."""
    # Use the worker's sys.path, so that hooks resolve to the same modules. It is set only after this module's imports,
    # because user modules could shadow them.
    sys.path[:] = sys.argv[1:]
    requests = sys.stdin.buffer
    responses = os.fdopen(os.dup(1), "wb")  # Keep the original stdout for the responses.
    os.dup2(2, 1)  # Redirect stdout to the log, so that printed text cannot corrupt the pickled responses.
    configure_helper_logging()
    # Either pipe ends if the worker is killed.
    with contextlib.suppress(EOFError, BrokenPipeError, KeyboardInterrupt), responses:
        while True:
            # The data comes from the parent worker, so it is safe to unpickle.
            files, (operation, *arguments) = pickle.load(requests)  # noqa: S301
            root_only_files.update(files)
            try:
                response = operation(*arguments)
            except InvalidSettingsError as error:
                response = error
            pickle.dump(response, responses, PROTOCOL)
            responses.flush()


if __name__ == "__main__":
    main()
