"""The gateway settings of every deployment have the routes that the other services need."""

from pathlib import Path

import pytest

from tests.support.processes import ROOT

DEPLOY = ROOT / "deploy"
FILES = sorted(file for file in DEPLOY.rglob("gateway.yaml") if "upstreams:" in file.read_text())


@pytest.mark.parametrize("file", FILES, ids=lambda file: str(file.parent.relative_to(DEPLOY)))
def test_gateway_has_the_internal_route_for_streams(file: Path) -> None:
    assert "exact: /_fastcore/stream, internal: true, upstream: realtime}" in file.read_text()
