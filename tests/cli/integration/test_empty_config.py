"""No way of starting a service accepts an empty config file."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.stock_gunicorn import gunicorn_command
from tests.support.waiting import SECONDS

FASTCORE = [sys.executable, "-m", "fastcore_services.cli.main"]
SERVICES = ["gateway", "tasks", "realtime", "kv"]


@pytest.mark.full
@pytest.mark.parametrize(
    "command",
    [
        *(pytest.param([*FASTCORE, name, "-c", "empty.yaml"], id=name) for name in [*SERVICES, "up"]),
        *(pytest.param(gunicorn_command(name), id=f"gunicorn_{name}") for name in SERVICES),
        pytest.param([*FASTCORE, "kv"], id="environment"),
    ],
)
def test_start_with_an_empty_config_fails_and_creates_nothing(tmp_path: Path, command: list[str]) -> None:
    (tmp_path / "empty.yaml").touch()
    variables = {} if "-c" in command else {f"FASTCORE_{name.upper()}_CONFIG": "empty.yaml" for name in SERVICES}
    if "gunicorn" in command[0]:
        command = [*command, "--bind", "127.0.0.1:0"]
    result = subprocess.run(
        command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True, timeout=SECONDS
    )
    assert result.returncode != 0 and "empty.yaml: the file must not be empty" in result.stderr, result.stderr
    assert [file.name for file in tmp_path.iterdir()] == ["empty.yaml"]
