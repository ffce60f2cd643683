"""Runs the commands of docs/realtime/tutorial.md."""

import json
import urllib.request
from pathlib import Path
from typing import Any

from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial
from tests.support.waiting import SECONDS


def test_tutorial_commands_work_as_documented(tmp_path: Path) -> None:
    port, control = (f"127.0.0.1:{port}" for port in free_ports(2))
    settings = {"FASTCORE_REALTIME_LISTEN": port, "FASTCORE_REALTIME_CONTROL": control}
    tutorial = Tutorial(
        "docs/realtime/tutorial.md", tmp_path, {"127.0.0.1:8000": port, "127.0.0.1:8001": control}, settings
    )

    def get(path: str) -> Any:
        headers = {"Authorization": "Bearer the-key-of-your-backend"}
        request = urllib.request.Request(f"http://{control}{path}", headers=headers)
        try:
            with urllib.request.urlopen(request, timeout=SECONDS) as reply:  # noqa: S310
                return json.load(reply)
        except OSError:
            return None

    assert len(tutorial.commands()) == 5
    tutorial.run({"fastcore realtime": lambda: get("/readyz"), "python listen.py": lambda: get("/channels")})
