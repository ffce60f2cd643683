"""The gateway settings of every deployment do what those of `fastcore up --production` do."""

from pathlib import Path

import pytest

from tests.support.processes import ROOT

DEPLOY = ROOT / "deploy"
FILES = sorted(file for file in DEPLOY.rglob("gateway.yaml") if "upstreams:" in file.read_text())


@pytest.mark.parametrize("file", FILES, ids=lambda file: str(file.parent.relative_to(DEPLOY)))
def test_gateway_has_the_internal_route_for_streams(file: Path) -> None:
    assert "exact: /_fastcore/stream, internal: true, upstream: realtime}" in file.read_text()


@pytest.mark.parametrize("file", FILES, ids=lambda file: str(file.parent.relative_to(DEPLOY)))
def test_gateway_compresses_as_it_does_under_up_in_production(file: Path) -> None:
    assert "upstream: app, compress: true" in file.read_text()
