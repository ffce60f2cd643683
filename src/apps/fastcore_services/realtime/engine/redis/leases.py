"""Records in Redis which workers may be delivering publications, so that a command can wait for exactly those.

A worker holds a lease on each server that it is connected to. It renews the lease with every probe, and drops a
connection whose probes are not answered before the lease can expire. A worker without any lease therefore receives no
publications, and it executes the commands that it has missed before it does again. See Gray and Cheriton, "Leases"
(SOSP 1989).

Redis's count of subscribers would not do. It includes a lost machine for minutes, and it omits a worker that has lost
only the shard with the commands.
"""

from contextlib import suppress

from fastcore_services.realtime.engine.base import CONTROL_CHANNEL, LEASE_SECONDS, EngineError
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.link import Link
from fastcore_services.realtime.engine.redis.topics import Topics

# The names from which one is picked for each shard. A shard that owns none of them has only very few slots.
CHANNELS = [CONTROL_CHANNEL, *(f"{CONTROL_CHANNEL}{number}" for number in range(1023))]
KIND = ":leases"


class Leases:
    """The leases of the worker with the ID `worker`."""

    def __init__(self, topics: Topics, worker: str):
        self._topics = topics
        self._worker = worker

    def start(self) -> None:
        self._topics.before_probe = self._renew
        # On a new connection, the lease must precede the reading of the command log and all subscriptions.
        self._topics.on_change.append(self._renew_all)
        self._renew_all()

    def stop(self) -> None:
        """Give up the leases, so that no command waits for them to expire. The worker must have no clients."""
        self._topics.before_probe = bool
        self._topics.on_change.remove(self._renew_all)
        for link, channel in self._channels().items():
            with suppress(EngineError):
                link.send("ZREM", self._topics.key(channel, KIND), self._worker)

    def verify(self) -> None:
        """Raise EngineError if Redis refuses the lease."""
        self._topics.execute(CONTROL_CHANNEL, *self._renewal(CONTROL_CHANNEL, is_held=True))

    def holders(self) -> frozenset[str]:
        """Return the IDs of the workers that have a lease on any server. Raises EngineError."""
        others = set(self._channels().values()) - {CONTROL_CHANNEL}
        channels = [CONTROL_CHANNEL, *others]
        reads = [(channel, scripts.READ_LEASES.call([self._topics.key(channel, KIND)])) for channel in channels]
        # A server that is down has no leases that matter: its workers renew those on the others.
        replies = [reply for _, reply in self._topics.execute_all(reads)]
        control_reply = replies[0]
        if control_reply is None:
            raise EngineError("cannot read from Redis which workers must confirm the request")
        holders: set[str] = set()
        for reply in replies:
            holders.update(worker.decode() for worker in reply or ())
        # If this worker's own lease is missing, Redis has lost the leases. The placeholder, which never confirms a
        # request, then stands for the workers that cannot be listed.
        if self._worker.encode() not in control_reply:
            holders.add(scripts.UNKNOWN_WORKERS)
        return frozenset(holders)

    def _channels(self) -> dict[Link, str]:
        """Return for each primary the channel under whose name it keeps the leases."""
        shards = len(self._topics.servers.primaries())
        channels: dict[Link, str] = {}
        # A name's hash decides its shard, so try the candidate names until each primary owns one.
        for channel in CHANNELS:
            channels.setdefault(self._topics.link(channel), channel)
            if len(channels) == shards:
                break
        return channels

    def _renew_all(self) -> None:
        for link, channel in self._channels().items():
            with suppress(EngineError):
                link.send(*self._renewal(channel, is_held=False))

    def _renew(self, link: Link) -> None:
        if channel := self._channels().get(link):
            link.send(*self._renewal(channel, is_held=True))

    def _renewal(self, channel: str, is_held: bool) -> tuple[object, ...]:
        key = self._topics.key(channel, KIND)
        return scripts.RENEW_LEASE.call([key], self._worker, int(LEASE_SECONDS * 1000), int(is_held))
