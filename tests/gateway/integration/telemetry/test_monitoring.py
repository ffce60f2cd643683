"""The gateway's metrics, alert rules and dashboard."""

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trustme

from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.contracts.monitoring import MonitoringContract
from tests.support.http1 import get
from tests.support.issuers import ISSUER, Issuer
from tests.support.ports import free_ports
from tests.support.redis_server import RedisServer
from tests.support.upstream import RawUpstream, respond_ok_forever

SETTINGS = """\
access_log: {log}
cache: {{memory: 16MB}}
hooks: {{directory: '{directory}'}}
tls:
  listen: ['127.0.0.1:{tls}']
  certificates: [{{file: {pem}, key: {key}}}]
  acme: {{domains: b.test, agree_to_terms: true, storage: {storage}, directory_url: 'https://127.0.0.1:{closed_port}'}}
tracing: {{export: 'http://127.0.0.1:{closed_port}/v1/traces', sample: 1}}
auth: {{providers: {{main: {{jwt: {{issuer: '{issuer}', audience: api, jwks_url: '{url}'}}}}}}}}
redis: {redis}
store: {store}
rate_limits: {{few: {{rate: 1000, by: ip}}, everywhere: {{rate: 1000, shared: true}}}}
defaults:
  rate_limits: [few]
upstreams:
  calls: {{targets: ['127.0.0.1:{closed_port}'], http2: true, grpc: true}}
  u:
    targets: ['{address}']
    health_check: {{path: /, interval: 100ms, timeout: 100ms}}
    outlier: {{failures: 5}}
    breaker: {{failures: 5}}
routes:
  - {{name: cached, path: /cached, upstream: u, cache: true}}
  - {{name: protected, path: /protected, upstream: u, auth: main}}
  - {{name: hooked, path: /hooked, upstream: u, hooks: {{on_request: 'hook_functions:noop'}}}}
  - {{name: all, path: /, upstream: u}}
"""


@pytest.fixture
def exposition(start_gateway: Callable[..., Gateway], issuer: Issuer, tmp_path: Path) -> Iterator[str]:
    """Yield the /metrics output of a gateway that has every feature enabled and has served some requests."""
    target = RawUpstream().serve(respond_ok_forever)
    certificate = trustme.CA().issue_cert("a.test")
    certificate.private_key_and_cert_chain_pem.write_to_path(tmp_path / "a.pem")
    redis = RedisServer(tmp_path)
    tls, closed_port = free_ports(2)
    gateway = start_gateway(
        SETTINGS.format(
            log=tmp_path / "log",
            store=tmp_path / "gateway.db",
            redis=redis.url,
            tls=tls,
            storage=tmp_path / "acme",
            closed_port=closed_port,
            pem=tmp_path / "a.pem",
            key=tmp_path / "a.pem",
            issuer=ISSUER,
            url=issuer.url,
            address=target.address,
            directory=HOOKS_DIRECTORY,
        )
    )
    for path in ("/", "/cached", "/protected"):
        gateway.request(get(path))
    yield gateway.get("/metrics")[1]
    target.close()
    redis.close()


class TestMonitoring(MonitoringContract):
    service = "gateway"

    @pytest.mark.full
    def test_dashboard_shows_every_spool_metric(self, exposition: str) -> None:
        name = re.compile(r"fastcore_gateway_spool_\w+")
        assert set(name.findall(" ".join(self.expressions()))) == set(name.findall(exposition)) != set()


@pytest.mark.full
def test_histograms_are_labeled_by_route_and_by_upstream(exposition: str) -> None:
    for route in ("all", "cached", "protected"):
        assert f'fastcore_gateway_request_duration_seconds_count{{route="{route}"}} 1\n' in exposition
    assert re.search(r'fastcore_gateway_upstream_duration_seconds_count\{upstream="u"\} 2\n', exposition)
