"""Supervises the gRPC server, which runs in a child process because gRPC's threads are incompatible with gevent.

The child reaches the broker through a Unix socket in a private directory, so it needs no certificate. It detects the
broker's exit through a pipe. Workers' leases survive a restart, and their streams reconnect.
"""

import logging
import os
import shutil
import socket
from typing import Any

import gevent
from gevent import subprocess

from fastcore.metrics import Metrics
from fastcore_services.common.config.credentials import accepted_values
from fastcore_services.common.config.referenced_files import root_only_files
from fastcore_services.common.process.helper_process import HelperProcess
from fastcore_services.common.process.process_directory import create_process_directory
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.failed_logins import failed_logins
from fastcore_services.tasks.config import Tasks

log = logging.getLogger("fastcore.tasks")

BACKLOG = 1024
# Seconds between checks of whether this gunicorn worker has been elected to run the gRPC server.
LEADER_POLL_SECONDS = 1.0
RESTART_SECONDS = 2.0  # Delay before a gRPC server that exited is restarted.
STOP_SECONDS = 5.0  # Time allowed for the child to exit before it is killed.


class GrpcProcess:
    """Runs and restarts the gRPC server process. Only the gunicorn worker that is elected leader starts it."""

    def __init__(self, settings: Tasks, metrics: Metrics):
        """Create the Unix socket through which the gRPC process reaches the broker, and start supervising it."""
        self._settings = settings
        self._metrics = metrics
        self._directory = create_process_directory("fastcore-tasks-")
        # Unix socket paths are limited to 107 bytes, and TMPDIR can be longer. Both processes therefore address the
        # directory through /proc/self/fd.
        self._directory_fd = os.open(self._directory, os.O_PATH)
        self.socket = socket.socket(socket.AF_UNIX)
        """An additional listener for the broker, to which the gRPC server connects."""
        self.socket.bind(f"/proc/self/fd/{self._directory_fd}/broker")
        self.socket.listen(BACKLOG)
        self._process: Any = None
        self._greenlet = background.spawn_critical(self._supervise)

    def stop(self) -> None:
        """Stop the gRPC server process.

        The caller must stop the broker first. A running broker would see the gRPC workers disconnect, and would requeue
        their jobs.
        """
        self._greenlet.kill()
        self.socket.close()
        os.close(self._directory_fd)
        shutil.rmtree(self._directory, ignore_errors=True)
        if self._process is not None:
            self._process.stop(STOP_SECONDS)

    def _supervise(self) -> None:
        """Run the gRPC server whenever this process is the leader, and restart it after it exits."""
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
        self._process.send_settings(server_settings(self._settings, self.socket.getsockname()))
        tls = self._settings.grpc.tls
        # The child has no privileges, so it is sent the contents of the TLS files that only root can read.
        files = root_only_files.keys() & (tls.files() if tls else ())
        self._process.send_settings({file: root_only_files[file].hex() for file in files})
        background.spawn(_record_failed_logins, self._process.stdout)
        self._process.forward_log()
        return self._process.wait()


def _record_failed_logins(pipe: Any) -> None:
    for line in pipe:
        failed_logins.record("password", line.decode().strip())


def server_settings(settings: Tasks, path: str) -> dict[str, Any]:
    """Return the fields of `ServerSettings` for a broker that listens on the Unix socket `path`."""
    return {
        **settings.grpc.model_dump(mode="json"),
        "broker_path": path,
        "passwords": accepted_values(settings, "password"),
        "line_bytes": settings.limits.line_bytes,
        "calls": settings.limits.connections,
    }
