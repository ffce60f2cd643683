"""Reports publications that a former Redis primary acknowledged after its replacement had taken over.

Workers learn of a failover at different times. One may still publish to the old primary while the subscribers of
another have already reloaded their state and follow a new epoch, which has no gap for the lost publication. When the
first worker reaches the new primary, it therefore ends that epoch too, and the subscribers reload their state again.
"""

import time
from collections.abc import Iterator

import gevent
import gevent.event

from fastcore_services.common.runtime import background
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.topics import RETRY_SECONDS, Command, Topics

CHANNELS_MAX = (
    10_000  # The latest publications of at least this many channels are remembered, and of at most twice that.
)

Acknowledgements = dict[str, tuple[str, float]]
"""The epoch of each channel's latest publication, and the monotonic time at which Redis acknowledged it."""


class LostWriteDetector:
    """Remembers a worker's latest publications, and checks them against Redis after each change of servers."""

    def __init__(self, topics: Topics):
        self._topics = topics
        self._recent: Acknowledgements = {}
        self._older: Acknowledgements = {}
        self._unchecked: Acknowledgements = {}
        self._is_check_due = gevent.event.Event()
        topics.on_change.append(self._schedule_check)
        self._greenlet = background.spawn(self._check)

    def stop(self) -> None:
        self._greenlet.kill()

    def record(self, channel: str, epoch: str) -> None:
        self._remember(channel, (epoch, time.monotonic()))

    def _remember(self, channel: str, acknowledgement: tuple[str, float]) -> None:
        self._recent[channel] = acknowledgement
        if len(self._recent) > CHANNELS_MAX:
            self._older = self._recent
            self._recent = {}

    def _schedule_check(self) -> None:
        """Mark all remembered publications as unchecked after a change of servers, and wake `_check`."""
        # Only the latest publication of each channel is remembered. Set these aside at once, before publications on
        # the new primary replace them.
        pending = self._older | self._recent
        # An unchecked publication from another epoch takes precedence, because it may be the lost one.
        for channel, (epoch, acknowledged_at) in self._unchecked.items():
            if channel not in pending or pending[channel][0] != epoch:
                pending[channel] = epoch, acknowledged_at
        unchecked_max = 2 * CHANNELS_MAX  # `_older` and `_recent` together can hold this many.
        self._unchecked = dict(list(pending.items())[-unchecked_max:])
        self._older = {}
        self._recent = {}
        self._is_check_due.set()

    def _check(self) -> None:
        """Compare the epochs of the unchecked publications with Redis after each change of servers, forever."""
        while True:
            self._is_check_due.wait(RETRY_SECONDS if self._unchecked else None)
            self._is_check_due.clear()
            replies = self._topics.execute_all(self._commands(self._unchecked))
            if self._is_check_due.is_set():  # The servers have changed again, so the replies may be outdated.
                continue
            for channel, is_same_epoch in replies:
                if is_same_epoch is None:  # The command has failed, so the channel stays unchecked.
                    continue
                acknowledgement = self._unchecked.pop(channel)
                # An unchanged epoch may have been reported by a primary that is being replaced. Remember the
                # publication, so that it is checked again after the next change, unless the channel has a newer one.
                if is_same_epoch and channel not in self._recent and channel not in self._older:
                    self._remember(channel, acknowledgement)

    def _commands(self, acknowledgements: Acknowledgements) -> Iterator[Command]:
        topics = self._topics
        for channel, (epoch, acknowledged_at) in acknowledgements.items():
            age = int((time.monotonic() - acknowledged_at) * 1000)
            arguments = topics.servers.publish, topics.key(channel), epoch, age
            yield channel, scripts.END_OVERLAPPING_EPOCH.call([topics.key(channel, ":meta")], *arguments)
