"""Autoscaling of child processes, based on the broker's SCALE recommendations."""

import logging
import math
import threading
import time

from msgspec import Struct, field

from fastcore_client._shared.requests import to_json
from fastcore_client._worker.process_group import ProcessGroup
from fastcore_client._worker.stabilization import Stabilizer
from fastcore_client.client import Client
from fastcore_client.commands import from_json
from fastcore_client.errors import RejectedError, UnavailableError

log = logging.getLogger("fastcore.tasks.worker")

POLL_SECONDS = 1.0


class ScaleReply(Struct):
    workers: int
    active: int = field(default=0, name="there")
    """The number of workers, on all machines, that currently fetch from these queues."""

    def share(self, local: int) -> int:
        """Return how many of the worker processes that the broker recommends should run on this machine.

        The recommendation covers all machines, so it is divided in proportion to their current process counts. `local`
        is this machine's count; 0 is treated as 1, so that an idle machine can scale up.
        """
        weight = max(1, local)
        on_other_machines = self.active - local
        total_weight = max(weight, on_other_machines + weight)
        return math.ceil(self.workers * weight / total_weight)


class Autoscaler(threading.Thread):
    """Periodically resizes a process group. `wait` is the target 95th percentile of queue wait time, in seconds."""

    def __init__(self, process_group: ProcessGroup, wait: float):
        super().__init__(name="scaler", daemon=True)
        self._process_group = process_group
        self._wait = wait
        self._stabilizer = Stabilizer(process_group.group.min_children, process_group.group.max_children)

    def run(self) -> None:
        """Ask the broker for its recommendation periodically, and set the size that the supervisor then applies."""
        process_group = self._process_group
        client: Client | None = None
        while True:
            time.sleep(POLL_SECONDS)
            # The broker addresses are unknown until a child process has loaded the App and reported them.
            if not process_group.brokers:
                continue
            client = client or Client(process_group.brokers)
            request = {"queues": process_group.queues, "wait": self._wait, "slots": process_group.group.slots}
            try:
                reply = client.call("SCALE", to_json(request))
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
            recommended = from_json(reply or b"{}", type=ScaleReply).share(process_group.working)
            size = self._stabilizer.update(time.monotonic(), recommended)
            if size != process_group.size:
                log.info("%s: scaling to %d child processes (was %d)", process_group.name, size, process_group.size)
            process_group.size = size
