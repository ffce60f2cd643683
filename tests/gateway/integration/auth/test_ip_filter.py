"""Allow and deny lists of client addresses (G32)."""

import random
import socket
from collections.abc import Iterator
from ipaddress import ip_network
from pathlib import Path

import pytest

from fastcore_services.gateway.config import load_settings
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, get
from tests.support.seeds import SEED
from tests.support.upstream import RawUpstream

rng = random.Random(SEED)
ALLOW, DENY = (
    [ip_network((10 << 24 | rng.getrandbits(16), rng.randint(23, 32)), strict=False) for _ in range(500)]
    for _ in range(2)
)


class GatewayWithUnixSocket(Gateway):
    def text(self, settings: str) -> str:
        return super().text(settings).replace("listen: [", f"listen: ['unix:{self.socket_path}', ", 1)

    @property
    def socket_path(self) -> Path:
        return self.file.with_name("socket")


@pytest.fixture(scope="module")
def gateway(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateway]:
    upstream = RawUpstream().serve()
    gateway = GatewayWithUnixSocket(
        tmp_path_factory.mktemp("ip"),
        f"""
trusted_proxies: [127.0.0.1]
ip_filter: {{deny: [10.66.0.0/16]}}
upstreams: {{u: {{targets: ['{upstream.address}']}}}}
routes:
- path: /admin
  split: [u]
  ip_filter: {{allow: [10.0.0.0/8, 'fd00::/8', '::ffff:192.0.2.0/120', 127.0.0.3], deny: [10.9.0.0/16]}}
  cache: {{default_ttl: 1h}}
  cors: {{origins: ['https://a.test']}}
- {{path: /files, static: '{Path(__file__).parent}', ip_filter: {{allow: [10.0.0.1]}}}}
- {{path: /local, respond: ok, ip_filter: {{allow: [127.0.0.0/8, unix]}}}}
- {{path: /six, respond: ok, ip_filter: {{allow: ['::/0']}}}}
- {{path: /unix, respond: ok, ip_filter: {{allow: [unix]}}}}
- {{path: /long, respond: ok, ip_filter: {{allow: {list(map(str, ALLOW))}, deny: {list(map(str, DENY))}}}}}
- {{path: /, upstream: u}}
""",
    )
    yield gateway
    gateway.stop()
    upstream.close()


def status(gateway: Gateway, path: str, client: str, *lines: str, method: str = "GET") -> int:
    return gateway.request(get(path, f"X-Forwarded-For: {client}", *lines, method=method)).status


@pytest.mark.parametrize(
    ("path", "admitted", "denied"),
    [
        ("/admin", "10.0.0.0", "9.255.255.255"),
        ("/admin", "10.255.255.255", "11.0.0.0"),
        ("/admin", "::ffff:10.8.0.1", "::ffff:10.9.0.1"),
        ("/admin", "192.0.2.7", "::192.0.2.7"),
        ("/admin", "[fd00::1]:80", "fe00::"),
        ("/admin", "8.8.8.8, 10.0.0.1, 127.0.0.1", "10.0.0.1, 8.8.8.8"),
        ("/admin", "10.65.0.1", "10.66.0.1"),
        (f"/files/{Path(__file__).name}", "10.0.0.1", "10.0.0.2"),
        ("/", "8.8.8.8", "10.66.0.1"),
        ("/six", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff", "8.8.8.8"),
    ],
)
def test_denied_client_gets_403_even_if_response_is_cached(
    gateway: Gateway, path: str, admitted: str, denied: str
) -> None:
    before = gateway.metrics()["ip_denied_requests_total"]
    assert (status(gateway, path, admitted), status(gateway, path, denied)) == (200, 403)
    assert gateway.metrics()["ip_denied_requests_total"] == before + 1


def test_untrusted_peer_cannot_state_its_address(gateway: Gateway) -> None:
    for source, expected in ("127.0.0.2", 403), ("127.0.0.3", 200):
        with gateway.connect(source) as client:
            client.send(get("/admin", "X-Forwarded-For: 10.0.0.1"))
            assert client.read_response().status == expected


@pytest.mark.parametrize("client", ["unknown", "8.8.8.8,", "8.8.8.8,,127.0.0.1", "2001:db8::1:54321"])
def test_client_with_malformed_address_is_not_admitted_as_its_proxy(gateway: Gateway, client: str) -> None:
    assert (status(gateway, "/local", client), status(gateway, "/", client)) == (403, 200)
    assert gateway.request(get("/local")).status == 200


def test_unix_client_matches_only_the_entry_unix(gateway: GatewayWithUnixSocket) -> None:
    with Wire(socket.socket(socket.AF_UNIX)) as client:
        client.sock.connect(str(gateway.socket_path))
        client.send(get("/unix") + get("/six") + get("/"))
        assert [client.read_response().status for _ in range(3)] == [200, 403, 200]
    assert status(gateway, "/unix", "::") == 403


def test_preflight_is_filtered(gateway: Gateway) -> None:
    lines = "Origin: https://a.test", "Access-Control-Request-Method: GET"
    for client, expected in ("10.0.0.1", 204), ("8.8.8.8", 403), ("10.66.0.1", 403):
        assert status(gateway, "/admin", client, *lines, method="OPTIONS") == expected


@pytest.mark.parametrize("path", ["/admin%2Fx", "/x/..%2Fadmin", "//admin", "/ADMIN", "/admin;a/x"])
def test_other_spelling_does_not_bypass_filter(gateway: Gateway, path: str) -> None:
    assert status(gateway, path, "8.8.8.8") in (400, 403)


def test_overlapping_lists_agree_with_linear_search(gateway: Gateway) -> None:
    for network in ALLOW[:30] + DENY[:30]:
        for client in network[0] - 1, network[0], network[-1], network[-1] + 1:
            admitted = any(client in each for each in ALLOW) and not any(client in each for each in DENY)
            assert status(gateway, "/long", str(client)) == (200 if admitted else 403)


@pytest.mark.parametrize(
    "text", ["{}", "{allow: []}", "{allow: null, deny: []}", "{deny: [10.0.0.1/8]}", "{allow: ['fe80::1%lo']}"]
)
def test_empty_or_invalid_filter_is_rejected(text: str) -> None:
    (problem,) = load_settings("g.yaml", text=f"ip_filter: {text}", environ={}).problems
    assert "ip_filter" in str(problem)
