"""Tells a gunicorn whose workers are all busy from one that is frozen. Neither answers the watchdog's probe."""

import contextlib
import time
from pathlib import Path

from fastcore_services.cli import process_group
from fastcore_services.cli.up import tcp_table

HEARTBEAT_FILE = "/wgunicorn-"  # Each worker has an open file whose name starts like this, and touches it regularly.
HEARTBEAT_SECONDS = 5.0


class BusyGunicorn:
    """Judges one period of silence of the process group `group`, which listens on `port`."""

    def __init__(self, group: int, port: int):
        self._group = group
        self._port = port
        self._connections = tcp_table.connections(port)
        """The requests that have caused the silence are on some of these connections."""

    def explains_silence(self) -> bool:
        """Return whether the group is a gunicorn that may yet answer by itself.

        A synchronous worker has no heartbeat during a request, and gunicorn replaces it after its own `timeout`. A
        worker with threads keeps its heartbeat even if all of them are blocked forever. It counts as busy for as long
        as the gateway waits for one of the earlier requests, or receives its response.
        """
        if process_group.has_stopped_member(self._group):
            return False
        ages = self._heartbeat_ages()
        if not ages:
            return False
        if max(ages) > HEARTBEAT_SECONDS:
            return True
        return bool(self._connections & tcp_table.connections(self._port))

    def _heartbeat_ages(self) -> list[float]:
        ages = []
        for name, link in process_group.open_files(self._group):
            if HEARTBEAT_FILE in name:
                with contextlib.suppress(OSError):
                    ages.append(time.time() - Path(link).stat().st_ctime)
        return ages
