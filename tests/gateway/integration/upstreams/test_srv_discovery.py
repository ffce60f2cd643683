"""Requests go to the instances that a service's SRV records list."""

import collections
import contextlib
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trustme

from tests.gateway.support.dns_server import DnsServer
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

NAME = "_http._tcp.web.test"


@pytest.fixture
def dns_server() -> Iterator[DnsServer]:
    with contextlib.closing(DnsServer()) as server:
        yield server


def echo_host(wire: Wire) -> None:
    while True:
        request = wire.read_request()
        wire.send(build_response(request["host"].encode()))


def list_targets(gateway: Gateway) -> list[dict]:
    return gateway.get("/upstreams")[1][0]["targets"]


def count_hosts(gateway: Gateway, requests: int) -> dict[str, int]:
    return collections.Counter(gateway.request(get("/")).body.decode() for _ in range(requests))


def test_traffic_follows_ports_weights_and_priorities(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream], dns_server: DnsServer
) -> None:
    gateway = start_gateway(f"""
upstreams: {{u: {{targets: ['srv://{dns_server.address}/{NAME}'], resolve_interval: 50ms}}}}
routes: [{{path: /, upstream: u, rewrite: {{host: upstream}}}}]
""")
    assert gateway.request(get("/")).status == 503

    light, heavy, backup, last_resort = (make_upstream().serve(echo_host) for _ in range(4))
    dns_server.publish(
        f"{NAME} 0 SRV 10 0 {light.port} node.test",
        f"{NAME} 0 SRV 10 3 {heavy.port} node.test",
        f"{NAME} 0 SRV 20 1 {backup.port} node.test",
        f"{NAME} 0 SRV 65535 65535 {last_resort.port} node.test",
        "node.test 0 A 127.0.0.1",
    )
    eventually(lambda: [target["priority"] for target in list_targets(gateway)] == [0, 0, 10, 65525])
    assert count_hosts(gateway, 8) == {f"web.test:{light.port}": 2, f"web.test:{heavy.port}": 6}

    heavy.close()
    assert count_hosts(gateway, 4) == {f"web.test:{light.port}": 4}
    light.close()
    assert count_hosts(gateway, 4) == {f"web.test:{backup.port}": 4}

    dns_server.publish()
    eventually(lambda: not list_targets(gateway))
    assert gateway.request(get("/")).status == 503


def test_requests_and_health_checks_verify_the_name_of_the_service_and_not_that_of_the_record(
    start_gateway: Callable[..., Gateway],
    make_upstream: Callable[..., RawUpstream],
    dns_server: DnsServer,
    tmp_path: Path,
) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")

    def serve_as(name: str) -> RawUpstream:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert(name).configure_cert(context)
        return make_upstream(tls=context).serve(echo_host)

    impostor = serve_as("node.test")
    backup = serve_as("web.test")
    dns_server.publish(
        f"{NAME} 0 SRV 0 1 {impostor.port} node.test",
        f"{NAME} 0 SRV 1 1 {backup.port} node.test",
        "node.test 0 A 127.0.0.1",
    )
    gateway = start_gateway(f"""
upstreams:
  u: {{targets: ['srv://{dns_server.address}/{NAME}'], tls: {{ca_file: {tmp_path}/ca.pem}}, health_check: {{path: /}}}}
routes: [{{path: /, upstream: u, rewrite: {{host: upstream}}}}]
""")
    eventually(lambda: [target["check"] for target in list_targets(gateway)] == ["unhealthy", "healthy"])
    assert count_hosts(gateway, 2) == {f"web.test:{backup.port}": 2}
