"""Runs the tutorial in docs/kv/tutorial.md."""

import subprocess
from pathlib import Path

import pytest

from fastcore_services.cli.main import main
from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial

pytestmark = pytest.mark.full


def test_tutorial_commands_produce_documented_output(tmp_path: Path) -> None:
    port, control = free_ports(2)
    replacements = {
        "6380": str(port),
        # Environment variables would also apply to the cluster's nodes, so the addresses are passed as flags.
        "--data data": f"--data data --listen 127.0.0.1:{port} --control 127.0.0.1:{control}",
        # The test waits for a healthy cluster, but on a busy machine an election can follow at any time.
        "The cluster is healthy.": "The cluster is ...",
    }
    tutorial = Tutorial("docs/kv/tutorial.md", tmp_path, replacements, {})
    settings = tmp_path / "nodes/node-01.yaml"

    def node_is_ready() -> bool:
        return subprocess.run(["curl", "-sf", f"127.0.0.1:{control}/readyz"], capture_output=True).returncode == 0

    def cluster_is_healthy() -> bool:
        return settings.exists() and main(["kv", "status", "-c", str(settings)]) == 0

    assert len(tutorial.commands()) == 10
    tutorial.run({"fastcore kv --data": node_is_ready, "fastcore kv cluster": cluster_is_healthy})
