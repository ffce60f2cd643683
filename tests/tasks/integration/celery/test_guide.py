"""Follows docs/tasks/celery.md."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial

PORTS = (7419, 7420, 6380, 6381)


@pytest.mark.full
def test_guide_commands_produce_documented_output(tmp_path: Path) -> None:
    addresses = {f"127.0.0.1:{old}": f"127.0.0.1:{new}" for old, new in zip(PORTS, free_ports(4), strict=True)}

    def ready(port: int) -> Callable[[], bytes]:
        url = addresses[f"127.0.0.1:{port}"] + "/readyz"
        return lambda: subprocess.run(["curl", "-sf", url], capture_output=True).stdout

    guide = Tutorial("docs/tasks/celery.md", tmp_path, addresses, {})
    guide.run({"fastcore tasks": ready(7420), "fastcore kv": ready(6381), "python -m fastcore_client": ready(7420)})
