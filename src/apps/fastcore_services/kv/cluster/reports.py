"""Tracks the latest status message from each node."""

from collections.abc import Mapping

from fastcore_services.kv.cluster.messages import Lead, Word
from fastcore_services.kv.cluster.metadata.state import META
from fastcore_services.kv.cluster.placement.planner import Report

FRESH = 5.0
"""Seconds after which a status message expires."""


class Heard:
    """The latest status of each node, and the group leaders that follow from them."""

    def __init__(self) -> None:
        self._statuses: dict[int, tuple[Word, float]] = {}
        self._last_seen: dict[int, float] = {}

    def hear(self, node: int, word: Word, now: float) -> None:
        """Store a status message that arrived at time `now`."""
        self._statuses[node] = word, now
        if word.epoch:  # A node without metadata may have lost its disk, so it does not count as a live member.
            self._last_seen[node] = now

    def words(self, now: float) -> Mapping[int, Word]:
        """Return the unexpired status of each node."""
        return {node: word for node, (word, at) in self._statuses.items() if now - at < FRESH}

    def silence(self, node: int, now: float) -> float:
        """Return the seconds since `node` last reported as a cluster member, or infinity if it never has."""
        return now - self._last_seen.get(node, float("-inf"))

    def leaders(self, now: float) -> dict[int, tuple[int, Lead]]:
        """Return each group's leader and its report. The highest term wins, because a deposed leader may still
        report.
        """
        found: dict[int, tuple[int, Lead]] = {}
        for node, word in self.words(now).items():
            for number, lead in word.leads.items():
                if number not in found or found[number][1].term < lead.term:
                    found[number] = node, lead
        return found

    def reports(self, now: float) -> dict[int, Report]:
        """Return the leaders' reports by group, as input for the planner."""
        return {
            number: Report(node, lead.term, lead.version, lead.up, lead.ready)
            for number, (node, lead) in self.leaders(now).items()
        }

    def chair(self, now: float) -> int:
        """Return the node that leads group 0, or 0 if it is unknown."""
        return self.leaders(now).get(META, (0,))[0]
