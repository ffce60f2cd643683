"""A removed replica leaves no log records behind, because they are unusable without its snapshot."""

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore._internal.kvserver import Node
from fastcore.reactor import Reactor
from fastcore_services.kv.config import load_settings
from fastcore_services.kv.service import open_node
from tests.kv.support import damage
from tests.kv.support.cluster import KvCluster


@contextlib.contextmanager
def started_node(file: Path) -> Iterator[Node]:
    """Start a node whose event loop never runs, so that deferred work does not reach the disk."""
    settings = load_settings(str(file)).settings
    assert settings is not None
    node = open_node(settings, print)
    node.start(Reactor())
    try:
        yield node
    finally:
        node.stop()


@pytest.mark.parametrize("is_open", [True, False], ids=["open group", "removal resumed after a restart"])
def test_raft_replica_deleted_from_a_node_does_not_reappear_after_a_crash(tmp_path: Path, is_open: bool) -> None:
    cluster = KvCluster(tmp_path, 1, "limits: {request: 1MB}\n")
    process = cluster.nodes[1]
    try:
        cluster.retry("SET", "key", "value")
        damage.take_snapshot(process, b"value")
    finally:
        cluster.stop()

    with started_node(process.file) as node:
        assert node.stored_groups == [0, 1]
        if is_open:
            node.open_group(1)
        node.drop_group(1)
        assert node.stored_groups == [0]
        crash_image = shutil.copytree(process.data, tmp_path / "crash", ignore=shutil.ignore_patterns("*.tmp"))
    shutil.rmtree(process.data)
    crash_image.rename(process.data)
    with started_node(process.file) as node:
        assert node.stored_groups == [0]
