"""One address or provider cannot use up a worker's pending verifications."""

import contextlib
import json
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest

from tests.gateway.support import http2_frames as h2
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.issuers import bearer, make_token
from tests.support.tokens import jwk, raw, rsa_key
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

PATHS = "/introspection", "/jwt", "/forward"
STREAMS = 128
FLOOD = 17 * STREAMS  # More than Auth.PENDING_MAX.


@dataclass
class Site:
    """A gateway whose auth server holds forged tokens and repeated JWKS fetches until `released` is set."""

    gateway: Gateway
    released: threading.Event

    def send(self, stack: contextlib.ExitStack, path: str, addresses: list[str]) -> list[tuple[h2.Client, int]]:
        """Send a different forged token on behalf of each address, and return the streams."""
        streams = []
        for number, address in enumerate(addresses):
            if number % STREAMS == 0:
                client = stack.enter_context(h2.Client(self.gateway.connect()))
            token = raw(b'{"alg":"RS256","kid":"b"}', b"%d" % number).decode() if path == "/jwt" else f"forged{number}"
            fields = h2.request(path, ("authorization", f"Bearer {token}"), ("x-forwarded-for", address))
            streams.append((client, client.send_request(fields)))
        counters = "auth_parked_total", "auth_refused_total"
        eventually(lambda: sum(map(self.gateway.metrics().__getitem__, counters)) >= len(addresses))
        return streams

    def status_of_valid_token(self, path: str) -> int:
        return self.gateway.request(get(path, bearer(make_token()), "X-Forwarded-For: 192.0.2.9")).status


@pytest.fixture
def site(start_gateway: Callable[..., Gateway]) -> Iterator[Site]:
    released = threading.Event()
    has_sent_keys = threading.Event()
    reply = json.dumps({"active": True, "sub": "ann", "keys": [jwk(rsa_key(0), kid="a")]}).encode()

    def serve(wire: Wire) -> None:
        while request := wire.read_request():
            if "forged" in f"{request.fields}{request.body!r}" or (
                request.target == "/keys" and has_sent_keys.is_set()
            ):
                released.wait()
            has_sent_keys.set()
            wire.send(build_response(reply))

    with contextlib.closing(RawUpstream().serve(serve)) as server:
        url = f"http://{server.address}"
        gateway = start_gateway(f"""
access_log: "off"
trusted_proxies: [127.0.0.1]
auth:
  providers:
    jwt: {{jwt: {{issuer: [], audience: api, jwks_url: '{url}/keys', jwks_refresh: 60ms, jwks_timeout: 5m}}}}
    introspection: {{introspection: {{url: '{url}', client_id: a, client_secret: '${{PATH}}', timeout: 5m}}}}
    forward: {{forward_auth: {{url: '{url}', timeout: 5m}}}}
routes: {json.dumps([{"path": path, "auth": path[1:], "respond": "ok"} for path in PATHS])}
""")
        eventually(has_sent_keys.is_set)
        yield Site(gateway, released)
        released.set()


@pytest.mark.sampled
@pytest.mark.parametrize("resets", [True, False])
@pytest.mark.parametrize("path", PATHS)
def test_flood_from_one_network_does_not_refuse_or_block_another(site: Site, path: str, resets: bool) -> None:
    with contextlib.ExitStack() as stack:
        streams = site.send(stack, path, [f"2001:db8::{number:x}" for number in range(FLOOD)])
        if path != "/forward":  # Those requests wait for the client's share of upstream connections instead.
            assert site.gateway.metrics()["auth_refused_total"]
        for client, stream in streams if resets else ():
            client.send(h2.RST_STREAM, 0, stream, bytes(4))
        assert [site.status_of_valid_token(each) for each in PATHS] == [200] * 3


def test_stalled_provider_with_many_clients_does_not_affect_other_providers(site: Site) -> None:
    with contextlib.ExitStack() as stack:
        site.send(stack, "/introspection", [f"2001:db8:{number:x}::1" for number in range(FLOOD)])
        assert [site.status_of_valid_token(path) for path in PATHS] == [503, 200, 200]


@pytest.mark.full
def test_burst_of_a_thousand_requests_from_one_address_succeeds(site: Site) -> None:
    with contextlib.ExitStack() as stack:
        streams = site.send(stack, "/forward", ["192.0.2.1"] * 1000)
        site.released.set()
        assert {client.read_response(stream).status for client, stream in streams} == {200}
