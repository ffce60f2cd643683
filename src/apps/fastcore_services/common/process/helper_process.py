"""Starts and stops the Python processes that assist a worker, such as the span exporter and the gRPC server."""

import contextlib
import json
import logging
import os
import sys
from pathlib import Path
from typing import Any

from gevent import subprocess

from fastcore._internal import logformat, logstream
from fastcore_services import INITIAL_SYS_PATH
from fastcore_services.common.process import process_log

PACKAGE_ROOT = Path(__file__).parents[3]
LOG_LEVEL_VARIABLE = "FASTCORE_HELPER_LOG_LEVEL"


class HelperProcess(subprocess.Popen):  # type: ignore[type-arg]
    """A Python subprocess that runs `module` on behalf of a worker.

    The module must exit when its standard input closes, so that it does not outlive the worker. `options` are passed to
    `Popen`. If standard error is a pipe, the subprocess logs in JSON, which `forward_log` parses.
    """

    stdin: Any
    stdout: Any
    stderr: Any

    def __init__(self, module: str, *arguments: str, **options: Any):
        uses_json = logformat.FORMATTER.is_json or options.get("stderr") == subprocess.PIPE
        environment = helper_environment() | {
            logformat.FORMAT_VARIABLE: "json" if uses_json else "console",
            LOG_LEVEL_VARIABLE: str(logging.root.level),
        }
        super().__init__(helper_command(module, *arguments), env=environment, stdin=subprocess.PIPE, **options)

    def send_settings(self, settings: object) -> None:
        """Write `settings` to the helper's stdin as a JSON line. Unlike arguments, stdin is hidden from other users."""
        self.stdin.write(json.dumps(settings).encode() + b"\n")
        self.stdin.flush()

    def forward_log(self) -> None:
        """Copy the helper's standard error to this process's log until the helper exits."""
        while line := self.stderr.readline(logstream.BUFFER_BYTES):
            try:
                record = json.loads(line)
                text = "\n".join(record[key] for key in ("message", "exception") if key in record)
                logging.getLogger(record["logger"]).log(logging.getLevelNamesMapping()[record["level"]], "%s", text)
            except ValueError, KeyError, TypeError:
                # The line is not a JSON log record. It may be plain text from a C library.
                process_log.log.error("%s", line.decode(errors="replace").rstrip())

    def stop(self, grace_seconds: float = 0) -> None:
        """Close the helper's input, and kill it unless it exits within `grace_seconds`."""
        if not grace_seconds:
            self.kill()
        with contextlib.suppress(BrokenPipeError):
            self.stdin.close()
        try:
            self.wait(grace_seconds or None)  # A helper that has been killed is awaited without a timeout.
        except subprocess.TimeoutExpired:
            self.kill()


def configure_helper_logging() -> None:
    """Set up logging in a helper subprocess, with the log level and format of the worker that started it."""
    process_log.install()
    logstream.install(helper=True)
    logformat.configure()
    logging.root.setLevel(int(os.environ.get(LOG_LEVEL_VARIABLE, logging.INFO)))


def helper_command(module: str, *arguments: str) -> list[str]:
    """Return the command line that runs the Python module `module` in a subprocess.

    It uses Python's -P option, so that files in the working directory cannot shadow imported modules.
    """
    return [sys.executable, "-P", "-m", module, *arguments]


def helper_environment() -> dict[str, str]:
    """Return environment variables that let a helper subprocess import the same packages as this process.

    This includes packages found through gunicorn's --pythonpath. The working directory, which gunicorn adds to
    `sys.path`, is included only if fastcore itself is installed there.
    """
    path = list(INITIAL_SYS_PATH)
    if not _is_working_directory(PACKAGE_ROOT):
        path = [entry for entry in path if not _is_working_directory(Path(entry))]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(path)}


def _is_working_directory(path: Path) -> bool:
    # Unlike resolve(), samefile() also works after the working directory has been deleted.
    try:
        return path.samefile(".")
    except OSError:
        return False
