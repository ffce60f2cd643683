"""A cookie that the gateway sets keeps a client on one target."""

import re
from collections.abc import Callable

from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.upstream import RawUpstream


def serve_own_port(wire: Wire) -> None:
    while True:
        wire.read_request()
        wire.send(build_response(b"%d" % wire.sock.getsockname()[1], "Cache-Control: max-age=60"))


def test_cookie_keeps_a_client_on_its_target_in_all_gateways_until_that_fails(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream]
) -> None:
    targets = {target.port: target for target in (make_upstream().serve(serve_own_port) for _ in range(3))}
    first, second = (
        start_gateway(
            f"trusted_proxies: [127.0.0.1]\nupstreams: {{u: {{targets: {addresses}, sticky_cookie: lb}}}}\n"
            "routes: [{path: /, upstream: u}, {path: /cached, upstream: u, cache: true}]"
        )
        for addresses in ([target.address for target in targets.values()][::step] for step in (1, -1))
    )
    login = first.request(get("/", "Cookie: lb=not-a-hex-number"))
    assert re.fullmatch(r"lb=[0-9a-f]{16}; Path=/; HttpOnly; SameSite=Lax", login["set-cookie"])
    request = get("/", f"Cookie: a=b; {login['set-cookie'].partition(';')[0]}")
    for response in [gateway.request(request) for gateway in (first, second) * 4]:
        assert response.body == login.body and not response["set-cookie"]

    assert first.request(get("/", "X-Forwarded-Proto: https"))["set-cookie"].endswith("; Secure")
    miss, hit = (first.request(get("/cached")) for _ in range(2))
    assert miss["set-cookie"] and hit["age"] and not hit["set-cookie"]

    targets[int(login.body)].close()
    moved = first.request(request)
    assert moved.status == 200 and moved["set-cookie"] not in (None, "", login["set-cookie"])
    request = get("/", f"Cookie: {moved['set-cookie'].partition(';')[0]}")
    assert {second.request(request).body for _ in range(4)} == {moved.body}
