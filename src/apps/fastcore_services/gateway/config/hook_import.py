"""Imports the user's hook functions. Config validation tests these imports in a separate process.

A separate process is used for two reasons. First, an import can hang, crash or exit. Second, if the gunicorn master
imported a hook, all future workers would inherit that version of the module, and a reload could not update it.
"""

import contextlib
import importlib
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable
from typing import Any

from fastcore._internal import logstream
from fastcore_client._shared.memory_file import create_memory_file
from fastcore_services.common.process.helper_process import helper_environment

# Time limit for importing the hook modules. It is below the 30 s that gunicorn gives a worker to start.
IMPORT_SECONDS = 20

_importable: set[tuple[str, str | None]] = set()
"""The (hook name, directory) pairs that imported successfully, cached so that each slow import is tested only once."""


def import_hook(name: str, directory: str | None) -> Callable[[Any], Any]:
    """Import and return the hook `name`, which has the form `module:function`.

    `directory` is added to the front of the module search path. Raises ValueError if the import fails or the module has
    no such function.
    """
    module, _, attribute = name.partition(":")
    if directory is not None and directory not in sys.path:
        sys.path.insert(0, directory)
    try:
        function = getattr(importlib.import_module(module), attribute, None)
    except ImportError as error:
        raise ValueError(f"{name}: {error}") from None
    except (Exception, SystemExit) as error:
        raise ValueError(
            f"cannot load hook {name}: importing {module} raised {type(error).__name__}: {error}"
        ) from error
    if not callable(function):
        raise ValueError(f"cannot load hook {name}: {module} has no function {attribute}")
    return function  # type: ignore[no-any-return]


def find_import_errors(names: Iterable[str], directory: str | None) -> dict[str, str]:
    """Import the hooks `names` in a subprocess, and return {hook name: error message} for those that fail.

    If an import hangs or crashes, the remaining hooks are not tried.
    """
    untried = [name for name in dict.fromkeys(names) if (name, directory) not in _importable]
    if not untried:
        return {}
    search_path = [str(entry) for entry in sys.path]
    request = json.dumps([untried, directory, search_path]).encode()
    try:
        output, failure = _run_helper(request)
    except OSError as error:
        output = b""
        failure = f"cannot start a process to try the import: {error.strerror}"
    # The helper prints one message per hook, which is empty on success. If it dies, the later ones are missing.
    messages = dict(zip(untried, map(json.loads, output.splitlines()), strict=False))
    first_unanswered = next((name for name in untried if name not in messages), None)
    if first_unanswered:
        messages[first_unanswered] = f"{first_unanswered}: {failure}"
    _importable.update((name, directory) for name, message in messages.items() if not message)
    return {name: message for name, message in messages.items() if message}


def forget_imports() -> None:
    """Clear the cached results of importing hooks, so that the next config validation sees changed modules."""
    _importable.clear()


def _run_helper(request: bytes) -> tuple[bytes, str]:
    """Run this module in a subprocess with `request` as its input, and then kill any processes that it started.

    Returns its output, and the error message to use if that output is incomplete.
    """
    # Collect the output in a memory file. A pipe would not reach EOF while a process forked by an import is running.
    with os.fdopen(create_memory_file(b"hook-imports"), "rb") as output:
        helper = subprocess.Popen(
            # Run this module with -c. With -m, Python would warn that its parent package has already imported it.
            [sys.executable, "-P", "-c", f"from {__name__} import main; main()"],
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=subprocess.DEVNULL if sys.__stderr__ is None else None,  # Inherit stderr, if there is one.
            env=helper_environment(),
            start_new_session=True,
        )
        try:
            helper.communicate(request, IMPORT_SECONDS)
            failure = f"the import ended the process with status {helper.returncode}"
        except subprocess.TimeoutExpired:
            failure = f"the import must finish within {IMPORT_SECONDS} s"
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(helper.pid, signal.SIGKILL)
            helper.wait()
        output.seek(0)
        return output.read(), failure


def main() -> None:
    """Import each hook named on standard input, and print its error message as a JSON line ("" on success)."""
    signal.alarm(2 * IMPORT_SECONDS)  # Exit eventually even if the parent process is killed.
    try:
        names, directory, sys.path[:] = json.load(sys.stdin)
    except json.JSONDecodeError:
        return  # The parent was killed before it had sent the whole request, for example during a shutdown.
    with os.fdopen(os.dup(1), "w") as results:
        # Redirect stdout to stderr, so that text printed by a hook module cannot corrupt the JSON results.
        os.dup2(2, 1)
        logstream.install(helper=True)
        for name in names:
            message = ""
            try:
                import_hook(name, directory)
            except ValueError as error:
                message = str(error)
            print(json.dumps(message), file=results, flush=True)
    logstream.drain()
    os._exit(0)  # Do not wait for threads that an imported module may have started.
