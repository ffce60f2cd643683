"""Follows docs/tasks/celery.md."""

import subprocess
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial
from tests.tasks.support.celery.deployment import port_imports


@pytest.mark.full
def test_guide_commands_produce_documented_output(tmp_path: Path) -> None:
    port, control = (f"127.0.0.1:{port}" for port in free_ports(2))
    guide = Tutorial("docs/tasks/celery.md", tmp_path, {"127.0.0.1:7419": port, "127.0.0.1:7420": control}, {})

    def ready() -> bytes:
        return subprocess.run(["curl", "-sf", f"{control}/readyz"], capture_output=True).stdout

    guide.check(*guide.commands()[0])
    port_imports(tmp_path)
    assert "from celery" not in (tmp_path / "shop.py").read_text()
    guide.run({"fastcore tasks": ready, "python -m fastcore_client worker": ready})
