"""Alert rules and dashboard of the gateway, and what its figures say."""

import re
import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trustme

from tests.support.contracts.monitoring import MonitoringContract
from tests.support.gateway.process import HOOKS_DIRECTORY, Gateway
from tests.support.http1 import get
from tests.support.issuers import ISSUER, Issuer
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import SECONDS

SETTINGS = """\
access_log: {log}
cache: {{memory: 16MB}}
hooks: {{directory: '{folder}'}}
tls: {{listen: ['127.0.0.1:{tls}'], certificates: [{{file: {pem}, key: {key}}}]}}
tracing: {{export: 'http://127.0.0.1:{none}/v1/traces', sample: 1}}
auth: {{providers: {{main: {{jwt: {{issuer: '{issuer}', audience: api, jwks_url: '{url}'}}}}}}}}
redis: {{url: 'redis://127.0.0.1:{none}/0'}}
rate_limits: {{few: {{rate: 1000, by: ip}}, everywhere: {{rate: 1000, shared: true}}}}
default_rate_limits: [few]
upstreams:
  u:
    targets: ['{address}']
    health_check: {{path: /, interval: 100ms, timeout: 100ms}}
    outlier: {{failures: 5}}
    breaker: {{failures: 5}}
    target_breaker: {{failures: 5}}
    retries: {{budget: {{percent: 20}}}}
routes:
  - {{name: kept, path: /kept, upstream: u, cache: true}}
  - {{name: asked, path: /asked, upstream: u, auth: main}}
  - {{name: hooked, path: /hooked, upstream: u, hooks: {{on_request: 'hook_functions:noop'}}}}
  - {{name: all, path: /, upstream: u}}
"""


@pytest.fixture
def exposition(start_gateway: Callable[..., Gateway], issuer: Issuer, tmp_path: Path) -> Iterator[str]:
    """What a gateway with everything says, once it had something to count."""
    target = RawUpstream().serve(respond_ok_forever)
    certificate = trustme.CA().issue_cert("a.test")
    certificate.private_key_and_cert_chain_pem.write_to_path(tmp_path / "a.pem")
    tls, none = free_ports(2)
    gateway = start_gateway(
        SETTINGS.format(
            log=tmp_path / "log",
            tls=tls,
            none=none,
            pem=tmp_path / "a.pem",
            key=tmp_path / "a.pem",
            issuer=ISSUER,
            url=issuer.url,
            address=target.address,
            folder=HOOKS_DIRECTORY,
        )
    )
    for path in ("/", "/kept", "/asked"):
        gateway.request(get(path))
    yield gateway.get("/metrics")[1]
    target.close()


class TestMonitoring(MonitoringContract):
    service = "gateway"


def test_statsd_gets_the_figures(start_gateway: Callable[..., Gateway]) -> None:
    """Of both workers together, from one of them."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as statsd:
        statsd.bind(("127.0.0.1", 0))
        statsd.settimeout(SECONDS)
        port = statsd.getsockname()[1]
        gateway = start_gateway(
            f"statsd: {{address: '127.0.0.1:{port}', prefix: edge, interval: 50ms}}\n"
            "routes: [{name: here, path: /, respond: here}]\n",
            workers=2,
        )
        statsd.recv(65536)  # what was counted before the first look is not sent
        for _ in range(20):
            assert gateway.request(get("/")).status == 200
        counted = 0
        until = time.monotonic() + SECONDS
        while counted < 20:
            assert time.monotonic() < until, f"{counted} came"
            for line in statsd.recv(65536).decode().splitlines():
                name, _, value = line.partition(":")
                if name == "edge.fastcore_gateway_requests.2xx.here":
                    counted += int(value.removesuffix("|c"))
        assert counted == 20


@pytest.mark.full
def test_histograms_are_by_route_and_by_upstream(exposition: str) -> None:
    for route in ("all", "kept", "asked"):
        assert f'fastcore_gateway_request_duration_seconds_count{{route="{route}"}} 1\n' in exposition
    assert re.search(r'fastcore_gateway_upstream_duration_seconds_count\{upstream="u"\} 2\n', exposition)
