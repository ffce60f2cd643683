"""Fixtures for tests against real gateway processes."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.gateway.support.process import Gateway
from tests.support.upstream import RawUpstream


@pytest.fixture
def start_gateway(tmp_path: Path) -> Iterator[Callable[..., Gateway]]:
    """Yield a function that starts a gateway from YAML settings.

    The gateways are stopped after the test. A crash or a sanitizer report fails the test.
    """
    started: list[Gateway] = []

    def start(settings: str, **options: object) -> Gateway:
        started.append(Gateway(tmp_path, settings, **options))  # type: ignore[arg-type]
        return started[-1]

    yield start
    for gateway in started:
        gateway.stop()


@pytest.fixture(scope="module")
def start_shared_gateway(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., Gateway]]:
    """Yield a function like `start_gateway` whose gateways are shared by all tests of a module."""
    started: list[Gateway] = []

    def start(settings: str, **options: object) -> Gateway:
        started.append(Gateway(tmp_path_factory.mktemp("gateway"), settings, **options))  # type: ignore[arg-type]
        return started[-1]

    yield start
    for gateway in started:
        gateway.stop()


@pytest.fixture
def make_upstream() -> Iterator[Callable[..., RawUpstream]]:
    """Yield a factory for `RawUpstream` servers, which are closed after the test."""
    upstreams: list[RawUpstream] = []

    def make(*arguments: object, **options: object) -> RawUpstream:
        upstreams.append(RawUpstream(*arguments, **options))  # type: ignore[arg-type]
        return upstreams[-1]

    yield make
    for upstream in upstreams:
        upstream.close()


@pytest.fixture
def issuer() -> Iterator[Any]:
    """Yield a token issuer (`tests.support.issuers.Issuer`)."""
    from tests.support.issuers import Issuer

    issuer = Issuer()
    yield issuer
    issuer.close()


@pytest.fixture
def upstream(make_upstream: Callable[..., RawUpstream]) -> RawUpstream:
    """Return an upstream that responds "ok" to every request."""
    return make_upstream().serve()
