"""Drives the machine's container engine, which is Docker or Podman, and builds our images with it."""

import functools
import json
import shutil
import subprocess
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.processes import ROOT

ENGINES = "docker", "podman"


class Images(NamedTuple):
    """The names of the images of one revision."""

    servers: str
    application: str


@functools.cache
def program() -> str:
    """Return the name of the first engine that works and has Compose. A client without its daemon does not count."""
    for name in filter(shutil.which, ENGINES):
        probes = [name, "info"], [name, "compose", "version"]
        if all(subprocess.run(probe, capture_output=True).returncode == 0 for probe in probes):
            return name
    raise AssertionError("these tests need Docker or Podman with Compose; `info` or `compose version` fails for both")


def run(*arguments: object, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
    """Run a command of the engine, and capture its output. `options` go to `subprocess.run`."""
    command = [program(), *map(str, arguments)]
    options.setdefault("input", "")
    result = subprocess.run(command, capture_output=True, text=True, **options)
    assert result.returncode == 0 or not check, f"{' '.join(command)} failed:\n{result.stdout}{result.stderr}"
    return result


def inspect(name: str, kind: str = "container") -> dict[str, Any]:
    (description,) = json.loads(run(kind, "inspect", name).stdout)
    return dict(description)


def logs(container: str) -> str:
    """Return a container's standard output, followed by its standard error."""
    result = run("logs", container)
    return result.stdout + result.stderr


def build(source: Path = ROOT, tag: str = "test") -> Images:
    """Build the Dockerfile of the clone at `source`, and this clone's example application with that clone's client.

    The tag is not `latest`, so the images of a deployment on the same machine are not replaced.
    """
    images = Images(f"fastcore:{tag}", f"orders:{tag}")
    run("build", "-t", images.servers, source)
    client = f"client={source / 'src/client'}"
    run("build", "-t", images.application, "--build-context", client, ROOT / "deploy/compose/example")
    return images
