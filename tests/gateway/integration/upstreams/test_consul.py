"""Services that are registered in a real Consul get traffic through its DNS interface."""

import collections
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.gateway.support.consul import Consul
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

pytestmark = pytest.mark.full  # Consul comes from conda-forge, which `make test` does not require.


@pytest.fixture
def consul(tmp_path: Path) -> Iterator[Consul]:
    agent = Consul(tmp_path)
    yield agent
    agent.stop()


def settings(consul: Consul, name: str = "web.service.consul") -> str:
    return f"""
access_log: "-"
upstreams: {{web: {{targets: ["srv://{consul.dns}/{name}"]}}}}
routes: [{{path: /, upstream: web}}]
"""


def weights(gateway: Gateway) -> dict[str, int]:
    return {target["address"]: target["weight"] for target in gateway.get("/upstreams")[1][0]["targets"]}


@pytest.mark.parametrize("name", ["web.service.consul", "_web._tcp.service.consul"])
def test_newly_registered_service_gets_traffic(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream], consul: Consul, name: str
) -> None:
    consul.start()
    gateway = start_gateway(settings(consul, name), workers=2)
    assert gateway.request(get("/")).status == 503
    instances = [make_upstream().serve(), make_upstream().serve()]
    for instance in instances:
        registered = time.monotonic()
        consul.register("web", instance.port)
        eventually(lambda new=instance: gateway.request(get("/")) and new.wires, "traffic for the new instance")
        print(f"{instance.address} got traffic after {time.monotonic() - registered:.2f} s")
    for instance in instances:
        consul.deregister("web", instance.port)
    eventually(lambda: gateway.request(get("/")).status == 503)


def test_every_instance_of_a_large_service_gets_its_share(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream], consul: Consul
) -> None:
    """Over UDP, Consul silently omits all but 3 records, or all but about 20 with the usual size of EDNS."""
    consul.start()
    expected = {}
    (port,) = free_ports(1)
    for number in range(1, 61):
        host = f"127.0.1.{number}"
        instance = make_upstream(host, port=port).serve()
        expected[instance.address] = number % 3 + 1
        consul.register("web", instance.port, host, expected[instance.address])
    gateway = start_gateway(settings(consul))
    eventually(lambda: weights(gateway) == expected)
    requests = sum(expected.values())
    for _ in range(requests):
        assert gateway.request(get("/")).status == 200
    served = collections.Counter(gateway.next_access()["upstream"].removeprefix("web/") for _ in range(requests))
    assert served == expected


def test_gateway_may_start_before_consul_and_keeps_the_instances_after_it(
    start_gateway: Callable[..., Gateway], upstream: RawUpstream, consul: Consul
) -> None:
    gateway = start_gateway(settings(consul))
    consul.start()
    consul.register("web", upstream.port, "localhost")
    consul.register("web", 1, "::1", weight=65535)
    eventually(lambda: weights(gateway).items() >= {upstream.address: 1, "[::1]:1": 65535}.items())
    gateway.log.clear()
    consul.stop()
    gateway.wait_log("does not reply")
    assert gateway.request(get("/")).status == 200
