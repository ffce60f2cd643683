"""Several gateways that share one Redis and one store, in front of an upstream whose every response is different."""

import contextlib
import itertools
import json
import threading
import time
import uuid
from pathlib import Path
from typing import Any

from tests.gateway.support.process import Gateway
from tests.gateway.support.rate_limits import post_control
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.tokens import AUDIENCE, ISSUER, token
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

SECRET = b"0123456789abcdef" * 4


class Fleet(contextlib.ExitStack):
    """Starts gateways, and stops them on exit.

    The upstream copies each X-Reply request header into its response, pads the body to X-Size bytes, and holds the
    response to a request with X-Hold until `release` is set. X-Unmodified gives a 304, and X-Status any status.
    It tags each response with its path.
    """

    def __init__(self, directory: Path):
        super().__init__()
        self.directory = directory
        (directory / "secret").write_bytes(SECRET)
        self.holding = threading.Event()
        self.release = threading.Event()
        self._serial = itertools.count()
        self._upstream = RawUpstream().serve(self._respond)
        self.callback(self._upstream.close)

    def _respond(self, wire: Wire) -> None:
        while True:
            request = wire.read_request()
            body = (b"%d" % next(self._serial)).ljust(int(request["X-Size"] or 0))
            if request["X-Hold"]:
                self.holding.set()
                self.release.wait(SECONDS)
            status = f"{request['X-Status'] or 200} OK"
            if request["X-Unmodified"]:
                status = "304 Not Modified"
                body = b""
            reply = build_response(body, f"Cache-Tag: {request.target}", *request.fields.all("X-Reply"), status=status)
            wire.send(reply.removesuffix(body) if request.start.startswith("HEAD") else reply)

    def settings(self, redis: dict[str, Any], *, shared: bool = True) -> str:
        keys = f"[{{alg: HS256, key: '${{file:{self.directory}/secret}}'}}]"
        return f"""
access_log: "off"
store: {self.directory}/gateway.db
redis: {json.dumps({"timeout": "10s", **redis})}
# constant: redis.Redis.RETRY_SECONDS = 0.05
cache: {{shared: {json.dumps(shared)}}}
rate_limits:
  two: {{rate: 2, period: 1h, shared: true}}
  many: {{rate: 100000, shared: true}}
auth: {{providers: {{jwt: {{jwt: {{issuer: '{ISSUER}', audience: {AUDIENCE}, keys: {keys}}}}}}}}}
upstreams: {{u: {{targets: ['{self._upstream.address}']}}}}
routes:
- {{path: /limited, upstream: u, rate_limits: [two]}}
- {{path: /me, upstream: u, auth: jwt, rate_limits: [many], cache: {{per_user: true, default_ttl: 1h}}}}
- {{path: /clean, upstream: u, request_query: {{remove: [fbclid]}}, cache: {{default_ttl: 1h}}}}
- {{template: '/titled/{{id}}/{{title}}', upstream: u, rewrite: {{path: '/item/{{id}}'}}, cache: {{default_ttl: 1h}}}}
- {{path: /, upstream: u, cache: {{default_ttl: 1h, max_body: 4MB}}}}
"""

    def start(self, redis: dict[str, Any], workers: int = 1, *, ready: bool = True, **options: Any) -> Gateway:
        gateway = Gateway(self.directory, self.settings(redis, **options), workers=workers, ready=ready)
        self.callback(lambda: gateway.process.returncode is None and gateway.stop())
        gateway.wait_log("Listening at")
        gateway.get("/healthz")  # The reply shows that a worker has started.
        return gateway


def new_path() -> str:
    return f"/{uuid.uuid4().hex}/page"


def new_token(**claims: Any) -> str:
    return token("HS256", SECRET, **{"exp": time.time() + 3600, "sub": uuid.uuid4().hex, **claims}).decode()


def fetch(gateway: Gateway, path: str, *lines: str) -> Message:
    response = gateway.request(get(path, *lines))
    assert response.status == 200, response
    return response


def accepts(gateway: Gateway, credential: str) -> bool:
    return {200: True, 401: False}[gateway.request(get("/me", f"Authorization: Bearer {credential}")).status]


def operations(gateway: Gateway, result: str) -> float:
    return gateway.metrics()[f'shared_cache_total{{result="{result}"}}']


def store(gateway: Gateway, path: str, *lines: str) -> bytes:
    """Fetch an uncached response, wait until it is in Redis, and return its body."""
    before = operations(gateway, "stored")
    body = fetch(gateway, path, *lines).body
    eventually(lambda: operations(gateway, "stored") > before, "the response is in Redis")
    return body


def purge(gateway: Gateway, *, shared: bool = True, **selector: Any) -> None:
    status, reply = post_control(gateway, "/cache/purge", selector)
    assert (status, reply["shared"]) == (200 if shared else 202, shared), reply


def revoke(gateway: Gateway, **selector: str) -> None:
    status, reply = post_control(gateway, "/tokens/revoke", selector)
    assert status == 200, reply


def settle(*gateways: Gateway) -> None:
    """Wait until the gateways use Redis, and each has applied the purges of all."""
    for gateway in gateways * 2:
        eventually(lambda g=gateway: post_control(g, "/cache/purge", {"tag": "unused"})[0] == 200, "an exchange")
        eventually(lambda g=gateway: "GatewayRedisUnavailable" not in str(g.get("/conditions")), "Redis is available")


def check_sharing(one: Gateway, other: Gateway) -> None:
    """Assert that an entry, a purge and a revocation get from `one` to `other`."""
    settle(one, other)
    path = new_path()
    credential = new_token()
    body = store(one, path)
    assert fetch(other, path).body == body
    assert accepts(other, credential)
    purge(one, tag=path)
    revoke(one, token=credential)
    eventually(lambda: fetch(other, path).body != body, "the purge")
    eventually(lambda: not accepts(other, credential), "the revocation")
