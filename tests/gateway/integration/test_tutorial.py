"""Runs the commands of docs/gateway/tutorial.md."""

import urllib.request
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial
from tests.support.waiting import SECONDS

pytestmark = pytest.mark.full


def responds(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=SECONDS):  # noqa: S310
            return True
    except OSError:
        return False


def test_tutorial_commands_work_as_documented(tmp_path: Path) -> None:
    app_port, *ports = free_ports(3)
    listen, control = (f"127.0.0.1:{port}" for port in ports)
    addresses = {"9100": str(app_port), "127.0.0.1:8080": listen, "127.0.0.1:8081": control}
    settings = {"FASTCORE_GATEWAY_LISTEN": listen, "FASTCORE_GATEWAY_CONTROL": control}
    tutorial = Tutorial("docs/gateway/tutorial.md", tmp_path, addresses, settings)

    assert len(tutorial.commands()) == 12
    tutorial.run(
        {
            "python app.py": lambda: responds(f"http://127.0.0.1:{app_port}/"),
            "fastcore gateway": lambda: responds(f"http://{control}/readyz"),
        }
    )
