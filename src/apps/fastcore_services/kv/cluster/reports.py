"""What the nodes have said of themselves: the latest word of each."""

from collections.abc import Mapping

from fastcore_services.kv.cluster.messages import Lead, Word
from fastcore_services.kv.cluster.metadata.state import META
from fastcore_services.kv.cluster.placement.planner import Report

FRESH = 5.0
"""Seconds after which a word says nothing any more."""


class Heard:
    def __init__(self) -> None:
        self._words: dict[int, tuple[Word, float]] = {}
        self._there: dict[int, float] = {}

    def hear(self, node: int, word: Word, now: float) -> None:
        self._words[node] = word, now
        if word.epoch:  # who has no document may have lost his disk, and is not back yet
            self._there[node] = now

    def words(self, now: float) -> Mapping[int, Word]:
        return {node: word for node, (word, at) in self._words.items() if now - at < FRESH}

    def silence(self, node: int, now: float) -> float:
        """Seconds since it last had its part in the cluster; infinite if this node has never heard of that."""
        return now - self._there.get(node, float("-inf"))

    def leaders(self, now: float) -> dict[int, tuple[int, Lead]]:
        """Who leads each group, and what it says of it. A leader that has been replaced may not know it yet: the later
        term is right."""
        found: dict[int, tuple[int, Lead]] = {}
        for node, word in self.words(now).items():
            for number, lead in word.leads.items():
                if number not in found or found[number][1].term < lead.term:
                    found[number] = node, lead
        return found

    def reports(self, now: float) -> dict[int, Report]:
        """For plan.decide."""
        return {
            number: Report(node, lead.term, lead.version, lead.up, lead.ready)
            for number, (node, lead) in self.leaders(now).items()
        }

    def chair(self, now: float) -> int:
        """The node that leads group 0; 0: nobody is known to."""
        return self.leaders(now).get(META, (0,))[0]
