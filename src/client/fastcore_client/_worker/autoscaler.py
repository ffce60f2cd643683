"""Autoscaling of child processes, by the number of running and ready jobs."""

import logging
import math
import threading
import time

from msgspec import Struct

from fastcore_client._shared.requests import to_json
from fastcore_client._worker.process_group import ProcessGroup
from fastcore_client._worker.stabilization import Stabilizer
from fastcore_client.client import Client
from fastcore_client.commands import from_json
from fastcore_client.errors import RejectedError, UnavailableError

log = logging.getLogger("fastcore.tasks.worker")

POLL_SECONDS = 1.0


class ScaleReply(Struct):
    startable: int | None = None
    """The number of jobs that only wait for a worker. A broker of 0.1.0 does not tell it."""


class Autoscaler(threading.Thread):
    """Periodically resizes a process group, so that it has a slot for each of its own jobs and each waiting job.

    Every worker provides for all waiting jobs, because it cannot know whether the others have room. The processes that
    get no job are stopped again.
    """

    def __init__(self, process_group: ProcessGroup):
        super().__init__(name="scaler", daemon=True)
        self._process_group = process_group
        self._stabilizer = Stabilizer(process_group.group.min_children, process_group.group.max_children)

    def run(self) -> None:
        """Ask the broker for the backlog periodically, and set the size that the supervisor then applies."""
        process_group = self._process_group
        client: Client | None = None
        while True:
            time.sleep(POLL_SECONDS)
            # The broker addresses are unknown until a child process has loaded the App and reported them.
            if not process_group.brokers:
                continue
            client = client or Client(process_group.brokers)
            # Own jobs are counted first. One that is fetched in between is then missed until the next poll. In the
            # other order it would count twice, and the surplus process would stay until the group may scale down.
            busy_slots = process_group.busy_slots
            try:
                reply = client.call("SCALE", to_json({"queues": process_group.queues}))
            except UnavailableError:
                continue  # Leave the number of child processes unchanged while the broker is unreachable.
            except RejectedError as error:
                log.error(
                    "autoscaling of process group %s is disabled because the broker rejected the autoscaler's SCALE "
                    "command: %s",
                    process_group.name,
                    error,
                )
                return
            startable = from_json(reply or b"{}", type=ScaleReply).startable
            if startable is None:
                continue
            recommended = math.ceil((busy_slots + startable) / process_group.group.slots)
            size = self._stabilizer.update(time.monotonic(), recommended)
            if size != process_group.size:
                log.info("%s: scaling to %d child processes (was %d)", process_group.name, size, process_group.size)
            process_group.size = size
