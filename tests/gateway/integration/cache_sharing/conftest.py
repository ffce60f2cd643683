"""One caching gateway per module, for tests of which requests may share a stored response."""

from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.cache_site import SHARED, Origin, Site
from tests.gateway.support.process import Gateway


@pytest.fixture(scope="module")
def shared_origin() -> Iterator[Origin]:
    shared_origin = Origin()
    yield shared_origin
    for server in shared_origin.servers.values():
        server.close()


@pytest.fixture(autouse=True)
def origin(shared_origin: Origin) -> Origin:
    shared_origin.headers = (SHARED,)
    shared_origin.handler = None
    return shared_origin


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], shared_origin: Origin) -> Gateway:
    return start_shared_gateway(shared_origin.settings())


@pytest.fixture
def site(gateway: Gateway) -> Site:
    return Site(gateway)
