"""Asks the broker how many children its queues need."""

import logging
import math
import threading
import time

from msgspec import Struct

from fastcore.tasks._internal.values import to_json
from fastcore.tasks._worker.stabilization import Size
from fastcore.tasks._worker.supervisor import Team
from fastcore.tasks.client import Client
from fastcore.tasks.commands import from_json
from fastcore.tasks.errors import Refused, Unavailable

log = logging.getLogger("fastcore.tasks.worker")

ASK_SECONDS = 1.0


class Scale(Struct):
    workers: int
    there: int = 0
    """Workers that fetch from these queues now, also on other machines."""

    def share(self, ours: int) -> int:
        """What is ours of them: machines that all started as many as are needed would start too many. Who has none yet
        offers one."""
        offered = max(1, ours)
        return math.ceil(self.workers * offered / max(offered, self.there - ours + offered))


class Scaler(threading.Thread):
    """Sets the size of a team. wait: seconds that 19 of 20 jobs may wait."""

    def __init__(self, team: Team, wait: float):
        super().__init__(name="scaler", daemon=True)
        self._team, self._wait = team, wait
        self._size = Size(team.group.least, team.group.most)

    def run(self) -> None:
        client: Client | None = None
        while True:
            time.sleep(ASK_SECONDS)
            if not self._team.brokers:  # no child has loaded the App yet
                continue
            client = client or Client(self._team.brokers)
            asked = {"queues": self._team.queues, "wait": self._wait, "slots": self._team.group.slots}
            try:
                answer = client.call("SCALE", to_json(asked))
            except Unavailable:
                continue  # children wait for the broker as well
            except Refused as refused:
                log.error("the broker does not say how many children %s needs: %s", self._team.name, refused)
                return
            wanted = from_json(answer or b"{}", type=Scale).share(self._team.working)
            size = self._size.settle(time.monotonic(), wanted)
            if size != self._team.size:
                log.info("%s: %d children instead of %d", self._team.name, size, self._team.size)
            self._team.size = size
