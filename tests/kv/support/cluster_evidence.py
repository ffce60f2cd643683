"""Collects what an operator would see of an event in a sharded cluster: its log lines and its metrics."""

import contextlib
import re
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from fastcore_client._shared.exits import CommandError
from tests.kv.support.sharded_cluster import ShardedCluster, ShardedNode

SCRAPE_SECONDS = 1.0
SAMPLE = re.compile(r"^fastcore_kv_(\S+) (\S+)$", re.MULTILINE)
BUCKET = re.compile(r'(\w+)_bucket\{le="(.+)"\}')


@dataclass
class Evidence:
    offsets: dict[Path, int] = field(default_factory=dict)
    """The size of each node's log before the event."""
    risen: set[str] = field(default_factory=set)
    """The metrics that rose between two scrapes of a node. `NAME > BOUND` counts a histogram's larger values."""

    def is_logged(self, text: str) -> bool:
        """Return whether a node has logged `text` since the event began."""
        return any(text.encode() in log.read_bytes()[offset:] for log, offset in self.offsets.items())


def scrape(node: ShardedNode) -> dict[str, float]:
    with node.control.open("GET", "/metrics", None) as stream:
        samples = {name: float(value) for name, value in SAMPLE.findall(stream.read().decode())}
    for bucket in filter(None, map(BUCKET.fullmatch, list(samples))):
        histogram, bound = bucket.groups()
        samples[f"{histogram} > {bound}"] = samples[f"{histogram}_count"] - samples[bucket.group()]
    return samples


@contextlib.contextmanager
def collect_evidence(cluster: ShardedCluster) -> Iterator[Evidence]:
    """Watch the nodes during the block."""
    evidence = Evidence({node.log: node.log.stat().st_size for node in cluster.nodes})
    latest: dict[ShardedNode, dict[str, float]] = {}
    stop = threading.Event()

    def scrape_all() -> None:
        for node in list(cluster.nodes):
            evidence.offsets.setdefault(node.log, 0)
            with contextlib.suppress(CommandError, OSError):  # The node is down.
                samples = scrape(node)
                before = latest.get(node, samples)
                evidence.risen.update(name for name, value in samples.items() if value > before.get(name, 0))
                latest[node] = samples

    def watch() -> None:
        while not stop.wait(SCRAPE_SECONDS):
            scrape_all()

    scrape_all()
    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield evidence
    finally:
        stop.set()
        watcher.join()
    scrape_all()
