"""Reads the Compose projects in deploy/compose with the real `docker-compose`, which needs no container engine for that."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from tests.support import conda
from tests.support.processes import ROOT

COMPOSE = ROOT / "deploy/compose"
PROJECTS = ("single", "high-availability")


def create_secrets(directory: Path) -> dict[str, str]:
    """Create the file .env in `directory`, and return its variables."""
    subprocess.run([COMPOSE / "create-secrets"], cwd=directory, check=True, stdout=subprocess.DEVNULL)
    return dict(line.split("=") for line in (directory / ".env").read_text().splitlines())


def install_compose() -> str:
    """Return the path of docker-compose. The first call may download it."""
    return conda.program("docker-compose", "5.5.1")


def compose_config(file: Path, env_file: Path) -> subprocess.CompletedProcess[str]:
    """Validate a Compose file. The output is the project as JSON, with variables, anchors and paths resolved."""
    command = [install_compose(), "-f", file, "--env-file", env_file, "config", "--format=json"]
    return subprocess.run(command, capture_output=True, text=True, env={"PATH": os.environ["PATH"]})


def load(name: str, env_file: Path) -> dict[str, Any]:
    result = compose_config(COMPOSE / name / "compose.yaml", env_file)
    assert (result.returncode, result.stderr) == (0, "")
    project: dict[str, Any] = json.loads(result.stdout)
    return project
