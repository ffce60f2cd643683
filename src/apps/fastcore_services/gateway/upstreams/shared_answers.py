"""The addresses that the workers last used for each host name, in shared memory."""

import contextlib

import msgspec

from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from fastcore_client._shared.units import Address

Answer = list[tuple[str, int]]
"""The IP addresses of a name, each with the port."""

CAPACITY_BYTES = 1 << 20
SPARE_SECONDS = 120.0  # Allows for a lookup in which every DNS server times out.


class SharedAnswers:
    """Passes DNS answers on to later workers. An answer expires soon after the last worker stops using its name."""

    def __init__(self, region: Region):
        self._table = SharedCache(region, section="dns", capacity=CAPACITY_BYTES, tag_slots=1, shards=1)

    def get(self, address: Address) -> Answer:
        """Return the latest answer, which is empty if there is none."""
        data = self._table.get(str(address).encode(), b"[]")
        return msgspec.json.decode(data, type=Answer)

    def set(self, address: Address, answer: Answer, interval: float) -> None:
        """Store an answer that will be stored again within `interval` seconds, plus the time of a lookup."""
        with contextlib.suppress(ValueError):  # The answer is too large, so each worker has only its own.
            self._table.set(str(address).encode(), msgspec.json.encode(answer), ttl=interval + SPARE_SECONDS)
