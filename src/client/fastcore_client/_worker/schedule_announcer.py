"""Announces the App's declared schedules to the broker for as long as the worker runs.

This runs in the supervisor, so that the announcements continue while children are busy, restarting or scaled to zero.
"""

import contextlib
import logging
import threading
from collections.abc import Iterable
from typing import Any

from fastcore_client._shared.broker_address import Brokers
from fastcore_client.client import Client
from fastcore_client.commands import from_json
from fastcore_client.errors import RejectedError, UnavailableError

log = logging.getLogger("fastcore.tasks.worker")

ANNOUNCE_SECONDS = 2.0  # The interval that PROTOCOL.md requires.
TIMEOUT_SECONDS = 5.0  # A shorter timeout would make the whole worker leave a broker that is merely slow.


class ScheduleAnnouncer:
    """Sends CRON DECLARE periodically from a thread. `entry` is the import path of the App."""

    def __init__(self, entry: str):
        self._entry = entry
        self._client: Client | None = None
        self._manifest: dict[str, Any] = {}
        self._stopped = threading.Event()

    def update(self, brokers: Brokers, manifest: str, queues: Iterable[str]) -> None:
        """Announce `manifest`, the JSON from the child that loaded the App last, for a worker that serves `queues`."""
        self._manifest = from_json(manifest) | {"entry": self._entry, "queues": sorted(set(queues))}
        previous = self._client
        self._client = Client(brokers, timeout=TIMEOUT_SECONDS)
        if previous is None:
            threading.Thread(target=self._run, name="schedules", daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()

    def _run(self) -> None:
        """Announce the schedules periodically until stopped. A repeated rejection is logged only once."""
        client = self._client
        last_error = ""
        while client is not None and not self._stopped.is_set():
            try:
                with contextlib.suppress(UnavailableError):  # The supervisor logs outages.
                    client.declare_schedules(self._manifest)
                    last_error = ""
            except RejectedError as error:
                if str(error) != last_error:
                    log.error("the broker rejected the application's schedules: %s", error)
                last_error = str(error)
            self._stopped.wait(ANNOUNCE_SECONDS)
            if client is not self._client:  # `update` has replaced the client.
                client.close()
                client = self._client
