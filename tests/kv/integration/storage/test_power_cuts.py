"""No acknowledged write is lost in a power cut, and every node restarts without repair.

FASTCORE_SOAK_RUNS sets the number of cuts.
"""

import contextlib
import itertools
import threading
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from fastcore_services.kv.cluster.replicas import LOG_GAP
from tests.kv.support.power_cluster import PowerCluster, PowerNode, Writer
from tests.support.endurance import seeds
from tests.support.power import FILE_SYSTEMS, Load
from tests.support.seeds import SEED

pytestmark = pytest.mark.full

WRITERS = 4
CLUSTER_CUTS = len(seeds(4))


def storage_files(nodes: list[PowerNode]) -> set[Path]:
    return {file for node in nodes for pattern in ("*.wal", "*.copy") for file in node.data.glob(pattern)}


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_standalone_node_keeps_acknowledged_writes_after_a_power_cut(tmp_path: Path, file_system: str) -> None:
    with contextlib.closing(PowerNode(tmp_path / "node", file_system)) as node:
        writers = [Writer(f"w{number}", lambda: [node], SEED + number) for number in range(WRITERS)]
        node.start()
        for replies in (1, *(Random(seed).randrange(100, 300) for seed in seeds(2))):
            load = Load(writer.write for writer in writers)
            load.cut_after(replies, [node.disk], node.kill)
            node.start()
            for writer in writers:
                writer.verify()
        assert any(node.data.glob("*.copy"))


@pytest.mark.timeout(300 + 60 * CLUSTER_CUTS)
def test_cluster_keeps_acknowledged_writes_when_all_nodes_lose_power(tmp_path: Path) -> None:
    """The cuts interrupt log rotation, snapshots, the replacement of nodes, and the recovery from earlier cuts."""
    random = Random(SEED)
    steps = Counter[str]()
    files = set[Path]()
    with contextlib.closing(PowerCluster(tmp_path)) as cluster:
        cluster.bootstrap()
        writers = [Writer(f"w{number}", lambda: cluster.nodes, SEED + number) for number in range(WRITERS)]
        for cut in itertools.count():
            if cut % 8 == 1:
                cluster.launch()
                threading.Event().wait(random.uniform(0.5, 3))  # Cut the power at a random point of the startup.
                Load([]).cut_after(0, [node.disk for node in cluster.nodes], cluster.kill)
                steps["restarting"] += 1
                continue
            cluster.launch()
            cluster.wait_until_ready()
            for writer in writers:
                writer.verify()
            assert not [line for node in cluster.nodes for line in node.log if LOG_GAP in line]
            if cut >= CLUSTER_CUTS and (cluster.replacements or steps["drain"]):
                break
            assert cut < CLUSTER_CUTS + 20, f"the membership change makes no progress: {steps}"
            steps[cluster.advance()] += 1
            clients = [writer.write for writer in writers]
            if cut % 8 == 6:  # Losing unsynced entries delays the next election, but must not harm the synced ones.
                clients.append(Writer("unsynced", lambda: cluster.nodes, cut).write_unsynced)
            Load(clients).cut_after(random.randrange(50, 600), [node.disk for node in cluster.nodes], cluster.kill)
            files |= storage_files(cluster.nodes)
            print(f"cut {cut + 1}: {dict(steps)}", flush=True)
    kinds = Counter(file.suffix for file in files)
    assert kinds[".copy"] and kinds[".wal"] > 4
    print(
        f"{cut} cuts, {cluster.replacements} nodes replaced, {kinds['.wal']} log segments, {kinds['.copy']} snapshots"
    )
    print(dict(sum((writer.counts for writer in writers), Counter[str]())))
