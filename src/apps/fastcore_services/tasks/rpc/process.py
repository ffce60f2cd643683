"""Supervises the gRPC server, which runs in a child process because gRPC's threads are incompatible with gevent.

The child reaches the broker and the control plane through Unix sockets in a private directory, so it needs no
certificate. It detects the broker's exit through a pipe. Workers' leases survive a restart, and their streams
reconnect.
"""

import logging
import os
import shutil
import socket
from typing import Any
from urllib.parse import quote

import gevent
from gevent import subprocess

from fastcore._internal.wsgi import WSGIServer
from fastcore.metrics import Metrics
from fastcore_services.common.config.referenced_files import root_only_files
from fastcore_services.common.process.helper_process import HelperProcess
from fastcore_services.common.process.process_directory import create_process_directory
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.failed_logins import failed_logins
from fastcore_services.tasks.config import Tasks

log = logging.getLogger("fastcore.tasks")

SECRETS = "control_token", "control_token_alternate", "password_alternate"
BACKLOG = 1024
# Seconds between checks of whether this gunicorn worker has been elected to run the gRPC server.
LEADER_POLL_SECONDS = 1.0
RESTART_SECONDS = 2.0  # Delay before a gRPC server that exited is restarted.
STOP_SECONDS = 5.0  # Time allowed for the child to exit before it is killed.


class GrpcProcess:
    """Runs and restarts the gRPC server process. Only the gunicorn worker that is elected leader starts it."""

    def __init__(self, settings: Tasks, metrics: Metrics, control: WSGIServer):
        """Create the Unix sockets through which the gRPC process reaches the broker, and start supervising it.

        `control` is a server for the broker's HTTP API. It must not be listening yet, as its socket is created here.
        """
        self._settings, self._metrics = settings, metrics
        self._directory = create_process_directory("fastcore-tasks-")
        # Unix socket paths are limited to 107 bytes, and TMPDIR can be longer. Both processes therefore address the
        # directory through /proc/self/fd.
        self._directory_fd = os.open(self._directory, os.O_PATH)
        short_path = f"/proc/self/fd/{self._directory_fd}"
        self.socket = socket.socket(socket.AF_UNIX)
        """An additional listener for the broker, to which the gRPC server connects."""
        self.socket.bind(f"{short_path}/broker")
        self.socket.listen(BACKLOG)
        self._control, self._control_socket = control, socket.socket(socket.AF_UNIX)
        self._control_socket.bind(f"{short_path}/http")
        self._control_socket.listen(BACKLOG)
        control.listen(self._control_socket, admin=True)
        self._process: Any = None
        self._greenlet = background.spawn_critical(self._supervise)

    def stop(self) -> None:
        """Stop the gRPC server process.

        The caller must stop the broker first. A running broker would see the gRPC workers disconnect, and would requeue
        their jobs.
        """
        self._greenlet.kill()
        self._control.stop()
        self._control_socket.close()
        self.socket.close()
        os.close(self._directory_fd)
        shutil.rmtree(self._directory, ignore_errors=True)
        if self._process is not None:
            self._process.stop(STOP_SECONDS)

    def _supervise(self) -> None:
        while True:
            while not self._metrics.is_leader():
                gevent.sleep(LEADER_POLL_SECONDS)
            try:
                status = self._run()
            except OSError as error:
                status = str(error)
            log.error("the gRPC server exited (%s); restarting it in %g s", status, RESTART_SECONDS)
            gevent.sleep(RESTART_SECONDS)

    def _run(self) -> object:
        """Run the gRPC server until it exits, and return its exit status."""
        self._process = HelperProcess(
            "fastcore_services.tasks.rpc", stdout=subprocess.PIPE, stderr=subprocess.PIPE, pass_fds=[self._directory_fd]
        )
        settings = server_settings(self._settings, self.socket.getsockname(), self._control_socket.getsockname())
        self._process.send_settings(settings)
        tls = self._settings.grpc.tls
        files = root_only_files.keys() & (tls.files() if tls else ())
        self._process.send_settings({file: root_only_files[file].hex() for file in files})
        background.spawn(_record_failed_logins, self._process.stdout)
        self._process.forward_log()
        return self._process.wait()


def _record_failed_logins(pipe: Any) -> None:
    for line in pipe:
        credential, _, address = line.decode().strip().partition(" ")
        failed_logins.record(credential, address)


def server_settings(settings: Tasks, path: str, control_path: str) -> dict[str, Any]:
    """Return the settings for the gRPC child process, as the fields of `ServerSettings`.

    `path` and `control_path` are the Unix sockets on which the broker serves its job protocol and its HTTP API.
    """
    password = f":{quote(settings.password.get_secret_value(), safe='')}@" if settings.password else ""
    return {
        **settings.grpc.model_dump(mode="json"),
        "broker": f"unix://{password}{quote(path)}",
        "control": f"unix:{control_path}",
        **{name: value.get_secret_value() for name in SECRETS if (value := getattr(settings, name))},
        "line_bytes": settings.limits.line_bytes,
    }
