"""The gRPC server beside the broker's worker, in a process of its own: gRPC's threads and gevent's loop do not mix.

It reaches the broker and the control plane through Unix sockets in a directory that only this user can enter, so it
needs no certificate. A pipe tells it when the broker ends. Workers' leases survive a restart, and their streams
reconnect.
"""

import json
import logging
import os
import shutil
import socket
from typing import Any
from urllib.parse import quote

import gevent
from gevent import subprocess

from fastcore.metrics import Metrics
from fastcore.wsgi import WSGIServer
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.helper_process import helper_command, helper_environment
from fastcore_services.common.runtime.process_directory import create_process_directory
from fastcore_services.tasks.config import Tasks

log = logging.getLogger("fastcore.tasks")

BACKLOG = 1024
LOG_LINE_BYTES = 8192
LEAD_SECONDS = 1.0  # between looks whether this worker leads
AGAIN_SECONDS = 2.0  # before a server that ended by itself is started anew
STOP_SECONDS = 5.0  # it has nothing to wait for


class GrpcProcess:
    """One a machine: it belongs to the worker that leads."""

    def __init__(self, settings: Tasks, metrics: Metrics, control: WSGIServer):
        """control: A server for the control plane that has no listener yet."""
        self._settings, self._metrics = settings, metrics
        self._folder = create_process_directory("fastcore-tasks-")
        # TMPDIR can be longer than the 107 bytes of a socket's path, so both processes go through a descriptor.
        self._folder_fd = os.open(self._folder, os.O_PATH)
        short_path = f"/proc/self/fd/{self._folder_fd}"
        self.socket = socket.socket(socket.AF_UNIX)
        """Where the broker is to listen as well."""
        self.socket.bind(f"{short_path}/broker")
        self.socket.listen(BACKLOG)
        self._control, self._control_socket = control, socket.socket(socket.AF_UNIX)
        self._control_socket.bind(f"{short_path}/http")
        self._control_socket.listen(BACKLOG)
        control.listen(self._control_socket, admin=True)
        self._process: Any = None
        self._greenlet = background.spawn_critical(self._look_after)

    def stop(self) -> None:
        """After the broker: what its workers have stays theirs then."""
        self._greenlet.kill()
        self._control.stop()
        self._control_socket.close()
        self.socket.close()
        os.close(self._folder_fd)
        shutil.rmtree(self._folder, ignore_errors=True)
        if self._process is not None:
            self._process.stdin.close()
            try:
                self._process.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                self._process.kill()

    def _look_after(self) -> None:
        while True:
            while not self._metrics.leads():
                gevent.sleep(LEAD_SECONDS)
            try:
                status = self._run()
            except OSError as error:
                status = str(error)
            log.error("the gRPC server ended (%s); another starts in %g s", status, AGAIN_SECONDS)
            gevent.sleep(AGAIN_SECONDS)

    def _run(self) -> object:
        """One server, from its start to its end."""
        command = helper_command("fastcore_services.tasks.rpc")
        self._process = subprocess.Popen(
            command, env=helper_environment(), stdin=subprocess.PIPE, stderr=subprocess.PIPE, pass_fds=[self._folder_fd]
        )
        told = server_settings(self._settings, self.socket.getsockname(), self._control_socket.getsockname())
        self._process.stdin.write(json.dumps(told).encode() + b"\n")
        self._process.stdin.flush()
        while line := self._process.stderr.readline(LOG_LINE_BYTES):
            _forward(line.decode(errors="replace").rstrip())
        return self._process.wait()


def _forward(line: str) -> None:
    """Copy a line of the server's output to our log. The server starts its log records with their level."""
    name, _, message = line.partition(" ")
    if level := logging.getLevelNamesMapping().get(name):
        log.log(level, "%s", message)
    else:
        log.error("%s", line)


def server_settings(settings: Tasks, path: str, control_path: str) -> dict[str, Any]:
    """Return the values of ServerSettings, given the Unix sockets of the broker and of the control plane."""
    password = f":{quote(settings.password.get_secret_value(), safe='')}@" if settings.password else ""
    return {
        **settings.grpc.model_dump(mode="json"),
        "broker": f"unix://{password}{quote(path)}",
        "control": f"unix:{control_path}",
        "control_token": settings.control_token.get_secret_value() if settings.control_token else None,
        "line_bytes": settings.limits.line_bytes,
    }
