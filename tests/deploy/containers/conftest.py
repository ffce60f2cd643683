"""Fixtures for the tests that need a container engine. `make test-containers` runs them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.deploy.support import engine
from tests.deploy.support.compose import project
from tests.deploy.support.compose.deployment import Deployment
from tests.deploy.support.engine import Images

SECONDS = 1800
"""The time limit of a test, which may be the one that builds the images."""


def pytest_itemcollected(item: pytest.Item) -> None:
    item.add_marker(pytest.mark.timeout(SECONDS))  # A test's own limit comes first, and so takes precedence.


@pytest.fixture(scope="session")
def images() -> Images:
    return engine.build()


@pytest.fixture(params=project.PROJECTS)
def deployment(request: pytest.FixtureRequest, tmp_path: Path, images: Images) -> Iterator[Deployment]:
    """Yield each Compose project in turn. The test calls `up`, so that it can change the services first."""
    with Deployment(request.param, tmp_path, images) as deployment:
        yield deployment
