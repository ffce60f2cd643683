"""The supervisor's side of a template, the process that loads one release of the application and forks children."""

import contextlib
import functools
import json
import logging
import os
import socket
import subprocess
import sys
from pathlib import Path

import msgspec
from msgspec.structs import replace

from fastcore_client._internal.django_project import PATH_VARIABLE
from fastcore_client._shared import logformat
from fastcore_client._worker import messages, process_tree
from fastcore_client._worker.messages import Fork, TemplateConfig
from fastcore_client._worker.process_handle import STOPPED, ExitCause, ProcessHandle
from fastcore_client._worker.settings import GroupConfig, Settings

log = logging.getLogger("fastcore.tasks.worker")

MODULE = "fastcore_client._worker.template"
EXIT_SECONDS = 3.0  # Time for the application's `atexit` handlers.


@functools.cache
def _start_directories() -> list[tuple[Path, Path]]:
    """Return the working directory and its ancestors, each as $PWD names it and as it was resolved at start-up."""
    named = Path(os.environ.get("PWD", ""))
    if not named.is_absolute() or named.resolve() != Path.cwd():
        named = Path.cwd()
    return [(directory, directory.resolve()) for directory in (named, *named.parents)]


def _in_current_release(path: str) -> str:
    """Return where a path from start-up is now, if a symlink that led to the working directory has been changed."""
    for named, resolved in _start_directories():
        if Path(path).is_relative_to(resolved):
            return str(named.resolve() / Path(path).relative_to(resolved))
    return path


class TemplateHandle(ProcessHandle):
    def __init__(self, settings: Settings, group: GroupConfig):
        """Start the template process. If that fails, log the error and leave `pid` at 0."""
        super().__init__(group)
        self.manifest = ""
        """The JSON that lists the App's declared schedules. It is cleared once they are being announced."""
        self._kill_at: float | None = None
        control, stdout, stderr = self._child_fds
        # Broker URLs may contain passwords, so they are passed in the environment instead of on the command line.
        public_settings = replace(settings, broker=None, log_format=logformat.resolve_format(settings.log_format))
        config = msgspec.json.encode(TemplateConfig(public_settings, group, control, os.getpid())).decode()
        # gevent must patch the standard library before anything is imported.
        gevent_arguments = ["gevent.monkey", "--module"] if group.pool == "greenlets" else []
        environment = {**os.environ, process_tree.TAG_VARIABLE: self.tag}
        if settings.broker:
            environment[messages.BROKER_VARIABLE] = settings.broker
        if path := environment.get(PATH_VARIABLE):
            # A deploy may have switched a symlink to a new release, whose directories the new template must use.
            environment[PATH_VARIABLE] = json.dumps([_in_current_release(entry) for entry in json.loads(path)])
        try:
            working_directory, _ = _start_directories()[0]  # Unresolved, so that it follows a changed symlink.
            self._popen = subprocess.Popen(
                [_in_current_release(sys.executable), "-P", "-m", *gevent_arguments, MODULE, config],
                stdout=stdout,
                stderr=stderr,
                pass_fds=[control],
                start_new_session=True,
                cwd=working_directory,
                env=environment,
            )
            self.adopt(self._popen.pid)
        except OSError as error:
            log.error("cannot start a process for %s: %s", settings.app, error)
        for fd in self._child_fds:
            os.close(fd)

    def fork(self, request: Fork, fds: list[int]) -> None:
        """Request a child. If that fails, the child's control socket ends when the caller closes `fds`."""
        with contextlib.suppress(OSError):
            socket.send_fds(self.control, [msgspec.json.encode(request)], fds)

    def stop(self, now: float) -> None:
        """Ask the template to exit. Call it repeatedly: a template that takes too long is killed."""
        if self._kill_at is None:
            self._kill_at = now + EXIT_SECONDS
            self.control.shutdown(socket.SHUT_WR)
        elif now >= self._kill_at:
            self.kill(STOPPED)

    def wait(self) -> tuple[int, ExitCause]:
        status, cause = super().wait()
        if self.pid:
            self._popen.returncode = status
        return status, cause
