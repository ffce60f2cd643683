"""Runs the tutorial in docs/tasks/tutorial.md."""

import subprocess
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial

pytestmark = pytest.mark.full


def test_tutorial_commands_produce_documented_output(tmp_path: Path) -> None:
    port, control = (f"127.0.0.1:{port}" for port in free_ports(2))
    settings = {
        "FASTCORE_TASKS_LISTEN": port,
        "FASTCORE_TASKS_CONTROL": control,
        "FASTCORE_TASKS_URL": f"tcp://{port}",
    }
    tutorial = Tutorial("docs/tasks/tutorial.md", tmp_path, {"127.0.0.1:7420": control}, settings)

    def ready() -> bytes:
        return subprocess.run(["curl", "-sf", f"{control}/readyz"], capture_output=True).stdout

    assert len(tutorial.commands()) == 6
    error = "ConnectionError: the courier is unreachable"
    tutorial.run({"fastcore tasks": ready, "fastcore worker": ready}, expected_error=error)
    assert error in next(tmp_path.glob("fastcore-worker-*.log")).read_text().splitlines()
