"""The instances that the workers last used for each name, in shared memory."""

import contextlib

import msgspec

from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from fastcore_client._shared.units import Address
from fastcore_services.gateway.config.target_address import Service
from fastcore_services.gateway.upstreams.instances import Instance

CAPACITY_BYTES = 1 << 20
SPARE_SECONDS = 120.0  # Allows for a lookup in which every DNS server times out.


class Answer(msgspec.Struct, frozen=True):
    """The result of a lookup. Only services use the fields after `instances`. Times are from `time.monotonic`."""

    instances: list[Instance]
    asked_at: float = 0.0
    ttl: int = 0
    held_until: float = 0.0
    """Until this time, the instances outlast error replies."""
    problem: str = ""
    """Why the lookup has found no instances, or has kept the previous ones."""


class SharedAnswers:
    """Passes DNS answers on to other workers. An answer expires soon after the last worker stops using its name."""

    def __init__(self, region: Region):
        self._table = SharedCache(region, section="dns.answers", capacity=CAPACITY_BYTES, tag_slots=1, shards=1)

    def get(self, address: Address | Service) -> Answer:
        """Return the latest answer, which has no instances if there is none."""
        data = self._table.get(str(address).encode(), b"")
        if not data:
            return Answer([])
        return msgspec.msgpack.decode(data, type=Answer)

    def set(self, address: Address | Service, answer: Answer, interval: float) -> None:
        """Store an answer that will be stored again within `interval` seconds, plus the time of a lookup."""
        with contextlib.suppress(ValueError):  # The answer is too large, so each worker has only its own.
            self._table.set(str(address).encode(), msgspec.msgpack.encode(answer), ttl=interval + SPARE_SECONDS)
