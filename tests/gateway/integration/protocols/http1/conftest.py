"""A shared gateway for tests that check HTTP/1 messages on the wire, at the client and at the upstream.

Each test accepts upstream connections itself, so that it controls the order of events.
"""

from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.support.fragmenting import OVER_TLS, Pki, fragmented
from tests.support.http1 import Wire
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream

SETTINGS = """
server_name: gw1
defaults: {{buffering: {{requests: false}}}}
access_log: "-"
trusted_proxies: [127.0.0.2]
forwarded: true
limits: {{header_bytes: 32KB}}
upstreams:
  once: {{targets: ['{address}'], keepalive: 0}}
  pool: {{targets: ['{pooled}']}}
  named: {{targets: ['localhost:{port}'], keepalive: 0}}
routes:
  - {{name: post-only, exact: /only-post, methods: [POST, PUT], upstream: once}}
  - {{name: strip, path: /strip, upstream: once, rewrite: {{strip_prefix: /strip, add_prefix: /new}}}}
  - {{name: bare, path: /bare, upstream: once, rewrite: {{strip_prefix: /bare}}}}
  - {{name: user, template: '/users/{{id}}/to/{{rest*}}', upstream: once, rewrite: {{path: '/u/{{rest}}/of/{{id}}'}}}}
  - {{name: fixed, path: /fixed, upstream: once, rewrite: {{host: 'fixed.test:81'}}}}
  - {{name: target, path: /target, upstream: named, rewrite: {{host: upstream}}}}
  - {{name: environment, path: /env, upstream: once, headers: {{X-Env: {{regex: 'pre.*'}}}}, query: {{v: {{regex: '[0-9]+'}}}},
     rewrite: {{path: /matched}}}}
  - {{name: absent, path: /env, upstream: once, headers: {{X-Env: {{present: false}}}}, rewrite: {{path: /without}}}}
  - {{name: small, path: /small, upstream: once, limits: {{body_bytes: 10}}}}
  - {{name: pooled, path: /pool, upstream: pool}}
  - {{name: rest, path: /, upstream: once, headers: {{X-Nothing-Else: {{present: false}}}}}}
"""


@pytest.fixture(scope="module")
def upstream() -> Iterator[RawUpstream]:
    upstream = RawUpstream()
    yield upstream
    upstream.close()


@pytest.fixture(scope="module")
def pooled() -> Iterator[RawUpstream]:
    upstream = RawUpstream()
    yield upstream
    upstream.close()


@pytest.fixture(scope="module", params=["plain", OVER_TLS])
def gateway(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    start_shared_gateway: Callable[..., Gateway],
    upstream: RawUpstream,
    pooled: RawUpstream,
) -> Iterator[Gateway]:
    settings = SETTINGS.format(address=upstream.address, pooled=pooled.address, port=upstream.port)
    pki = Pki(tmp_path_factory.mktemp("pki")) if request.param == "tls" else None
    [port] = free_ports(1)
    running = start_shared_gateway(f"{settings}tls: {pki.block(f'listen: 127.0.0.1:{port}')}\n" if pki else settings)
    with fragmented(running, pki, port=port):
        yield running


@pytest.fixture
def client(gateway: Gateway) -> Iterator[Wire]:
    with gateway.connect() as wire:
        yield wire


@pytest.fixture(autouse=True)
def check_no_stray_requests(gateway: Gateway, upstream: RawUpstream) -> Iterator[None]:
    yield
    assert upstream.no_pending_connection()
    gateway.wait_idle()
