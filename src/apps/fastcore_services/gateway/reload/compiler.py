"""Validates, compares and explains settings in a helper process, because 5,000 routes would block a worker.

The helper starts on demand and is stopped when idle. It reads pickled requests from standard input and writes pickled
responses to standard output. It exits when its input closes, so it never outlives its worker.
"""

import contextlib
import os
import pickle
import sys
import time
from collections.abc import Callable
from typing import Any

import gevent
import gevent.event
import gevent.lock
from gevent import subprocess

from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.referenced_files import root_only_files
from fastcore_services.common.config.service_settings import Flags
from fastcore_services.common.process.helper_process import HelperProcess, configure_helper_logging
from fastcore_services.gateway.config.stored import Upload
from fastcore_services.gateway.explain.request import Request
from fastcore_services.gateway.reload import operations
from fastcore_services.gateway.reload.compiled import PROTOCOL, Compiled
from fastcore_services.gateway.reload.idle_priority import StarvedError, idle_priority
from fastcore_services.gateway.reload.operations import Comparison, Launch
from fastcore_services.gateway.reload.shared_directory import SharedDirectory
from fastcore_services.gateway.store.records import Version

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

    def compile(self, text: str) -> Compiled:
        """Validate and serialize the settings in `text`, the gateway's own config file.

        Raises:
            InvalidSettingsError: The settings are invalid.
            OSError: The helper process died or timed out.
        """
        compiled: Compiled = self._call(operations.compile_file, text)
        return compiled

    def overlay(self, own: Compiled, version: Version) -> Compiled:
        """Compile the settings of `version` together with the gateway's `own` ones. Raises like `compile`."""
        compiled: Compiled = self._call(operations.compile_version, own, version)
        return compiled

    def check_upload(self, own: Compiled, upload: Upload) -> tuple[Compiled, str]:
        """Compile an upload like a version, and also return the document for the store. Raises like `compile`."""
        checked: tuple[Compiled, str] = self._call(operations.check_upload, own, upload)
        return checked

    def describe(self, compiled: Compiled) -> dict[str, Any]:
        """Return the value and source of each setting, with secrets masked. Raises like `compile`."""
        description: dict[str, Any] = self._call(operations.describe, compiled)
        return description

    def compare(self, before: Compiled, after: Compiled) -> Comparison:
        """Return how the stored settings differ. Raises OSError if the helper process died or timed out."""
        comparison: Comparison = self._call(operations.compare, before, after)
        return comparison

    def find_exposures(self, directory: SharedDirectory, before: int, after: int) -> list[str]:
        """Return the routes that the file's configuration `after` opens to clients without credentials.

        Raises OSError if the helper process died or timed out.
        """
        exposures: list[str] = self._call(operations.find_new_exposures, directory, before, after)
        return exposures

    def explain(self, compiled: Compiled, request: Request) -> dict[str, Any]:
        """Return how `compiled` would handle `request`. Raises OSError if the helper process died or timed out."""
        explanation: dict[str, Any] = self._call(operations.explain, compiled, request)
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
                    response = self._execute((operation, Launch(self._file, self._flags), *arguments))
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
