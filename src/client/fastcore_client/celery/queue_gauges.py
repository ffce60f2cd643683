"""The length and age of a queue, in the form in which status pages ask for them."""

import json
import time

from fastcore_client.celery.errors import raising_kombu_errors
from fastcore_client.client import Client
from fastcore_client.commands import from_json


class QueueGauges:
    """The `client` of our channel. Applications such as pretalx assume that it exists, and read two things from it."""

    def __init__(self, broker: Client):
        self._broker = broker

    def llen(self, queue: str) -> int:
        """Return the number of ready jobs in a queue."""
        with raising_kombu_errors():
            info = from_json(self._broker.call("INFO") or b"")
        return int(info["faktory"]["queues"].get(queue, 0))

    def lindex(self, queue: str, index: int) -> str | None:
        """Return JSON with the Unix time, `created`, since which the oldest job has been ready, or None if none is."""
        with raising_kombu_errors():
            latencies = from_json(self._broker.call("QUEUE", b"LATENCY *") or b"{}")
        seconds = latencies.get(queue)
        return json.dumps({"created": time.time() - seconds}) if seconds else None
