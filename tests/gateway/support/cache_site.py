"""Routes, upstreams and a client for tests of the response cache."""

import contextlib
import json
import threading
import uuid
from collections.abc import Callable, Iterator
from typing import Any

from tests.gateway.support.cache_users import AUTH
from tests.gateway.support.config_api import post
from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS

SHARED = "Cache-Control: s-maxage=600"
PROXY = "127.0.0.2"

ROUTES = """\
routes:
  - {path: /auth, upstream: a, cache: true, auth: {providers: users, required: false}}
  - {path: /link, upstream: a, cache: true, auth: links}
  - {path: /set, upstream: a, cache: true, auth: users, request_headers: {set: {X-Who: "{user}"}}}
  - {path: /query, upstream: a, cache: true, auth: users, request_query: {set: {who: "{user}"}}}
  - {path: /token, upstream: a, cache: true, request_headers: {set: {Authorization: "Bearer {header.X-Token}"}}}
  - {path: /copied, upstream: a, cache: true, request_headers: {set: {X-Who: "{header.X-Id}"}, remove: [X-Id]}}
  - {path: /exchange, upstream: a, cache: true, hooks: {on_request: "hook_functions:exchange_token", timeout: 1m}}
  - {path: /identify, upstream: a, cache: {heuristic_max: 1d}, hooks: {on_request: "hook_functions:identify_if_known", timeout: 1m}}
  - {path: /static, upstream: a, cache: {ignore_cookies: true}, request_headers: {remove: [Cookie]}}
  - {path: /renamed, upstream: a, cache: true, request_headers: {rename: {X-Tenant: X-Who}}}
  - {path: /site, upstream: a, cache: true, request_headers: {set: {X-Site: "{request.host}"}}}
  - {path: /whole, upstream: a, cache: true, request_headers: {remove: [Range]}}
  - {path: /version, headers: {X-Version: "2"}, upstream: b, cache: true, auth: users}
  - {path: /split, split: {shares: [a, b], by: "header:X-Group"}, cache: true}
  - {path: /session, upstream: a, cache: {default_ttl: 10m}, hooks: {on_request: "hook_functions:check_session", timeout: 1m}}
  - {path: /tenant, upstream: a, cache: {heuristic_max: 1d}, hooks: {on_request: "hook_functions:select_tenant", timeout: 1m}}
  - {path: /host, upstream: a, cache: true, rewrite: {host: upstream}}
  - {path: /ttl, upstream: a, cache: {default_ttl: 10m}}
  - {path: /forced, upstream: a, cache: {default_ttl: {2xx: 10m, 202: 0, 302: 1m}, override: true, session_cookies: s_*}}
  - {path: /heuristic, upstream: a, cache: {heuristic_max: 1d}}
  - {path: /assets, upstream: a, cache: {default_ttl: 10m, ignore_cookies: true}}
  - {path: /stale, upstream: a, cache: {stale_if_error: 1h}}
  - {path: /background, upstream: a, cache: {stale_while_revalidate: 1h}}
# constant: cache.RouteCache.WAIT_SECONDS = 3600
  - {path: /wait, upstream: a, cache: true}
  - {path: /id, upstream: a, cache: true, response_headers: {set: {X-Id: "{request.id}"}}}
  - {path: /written, methods: [POST], upstream: a}
  - {path: /, upstream: a, cache: {max_body: 8MB}}
"""


class Origin:
    """Two upstreams, which respond with their name and the request that they received unless `handler` is set."""

    def __init__(self) -> None:
        self.headers: tuple[str, ...] = (SHARED,)
        self.handler: Callable[[Message], bytes] | None = None
        self.servers = {name: self._start(name) for name in "ab"}

    def _start(self, name: str) -> RawUpstream:
        def serve(wire: Wire) -> None:
            while True:
                request = wire.read_request()
                seen = {"upstream": name, "target": request.target, **dict(request.fields)}
                wire.send(
                    self.handler(request) if self.handler else build_response(json.dumps(seen).encode(), *self.headers)
                )

        return RawUpstream().serve(serve)

    def settings(self, a: str = "a", routes: str = ROUTES) -> str:
        return (
            f"trusted_proxies: [{PROXY}]\nhooks: {{directory: '{HOOKS_DIRECTORY}'}}\n{AUTH}{routes}upstreams:\n"
            f"  a: {{targets: ['{self.servers[a].address}']}}\n  b: {{targets: ['{self.servers['b'].address}']}}\n"
        )


class Site:
    """A client that uses a host name of its own, so that tests do not share entries."""

    def __init__(self, gateway: Gateway):
        self.gateway = gateway
        self.host = f"{uuid.uuid4().hex}.test"

    def send(self, target: str, *lines: str, method: str = "GET", source: str = "") -> Wire:
        wire = self.gateway.connect(source, receive_buffer=1 << 16)
        wire.send(get(target, f"Host: {self.host}", *lines, method=method))
        return wire

    def request(self, target: str, *lines: str, method: str = "GET", source: str = "") -> Message:
        with self.send(target, *lines, method=method, source=source) as wire:
            return wire.read_response(method)

    def hits(self, target: str, *lines: str, source: str = "") -> bool:
        return is_hit(self.request(target, *lines, source=source))

    def fill(self, target: str, *lines: str, source: str = "") -> Any:
        """Cache the response, and return the request that the upstream received for it."""
        first, second = (self.request(target, *lines, source=source) for _ in range(2))
        assert is_hit(second), first.fields
        assert second.body == first.body
        return json.loads(first.body)

    def purge(self, **selector: Any) -> None:
        status, reply = post(self.gateway, "/cache/purge", **selector)
        assert status == 200, reply


def is_hit(response: Message) -> bool:
    return "; hit" in (response["Cache-Status"] or "")


@contextlib.contextmanager
def in_flight(site: Site, origin: Origin, response: bytes, target: str = "/x") -> Iterator[list[Message]]:
    """Hold the upstream's response for `target` during the block. The list then holds what the client got."""
    arrived = threading.Event()
    release = threading.Event()
    received: list[Message] = []

    def hold(request: Message) -> bytes:
        arrived.set()
        release.wait(SECONDS)
        return response

    origin.handler = hold
    with site.send(target) as wire:
        assert arrived.wait(SECONDS)
        yield received
        release.set()
        received.append(wire.read_response())
    origin.handler = None
