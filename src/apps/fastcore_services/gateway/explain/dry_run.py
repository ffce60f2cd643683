"""Passes a request through the real proxy engine without contacting any server.

The engine runs in this process. Its listener and its upstreams are Unix sockets in a private directory. Every
credential is accepted, and rate limits, hooks, JSON transforms and mirroring are left out.
"""

import contextlib
import dataclasses
import json
import os
import socket
import tempfile
import time
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

from fastcore._internal import proxy as engine
from fastcore.reactor import Reactor
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from fastcore_services.gateway.auth.authenticator import credential, demands_of, with_bearer_keys
from fastcore_services.gateway.auth.demands import Demands
from fastcore_services.gateway.config.auth import RouteAuth
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.route_table import router_of
from fastcore_services.gateway.config.target_address import Service
from fastcore_services.gateway.config.transforms import Respond
from fastcore_services.gateway.data.engine import create_proxy, table_options
from fastcore_services.gateway.data.routing import RouteSource
from fastcore_services.gateway.explain.request import Request
from fastcore_services.gateway.reload.compiled import no_yield

TIMEOUT_SECONDS = 20.0
ROUTE_ID_BYTES = 16
PROBE_STATUS = 202  # A status that the engine never generates itself.
USER_ID = b"<hash of claims>"  # The engine requires 16 bytes.


@dataclass(frozen=True)
class Outcome:
    """What the engine did with a request.

    Attributes:
        route: The name of the selected route.
        upstream: The name of the upstream that received the request, or None if the gateway responded itself.
        message: The start of the forwarded request, or of the gateway's response.
        cache_key: The text that was hashed with the route's settings to form the cache key, or b"" without a lookup.
    """

    route: str | None
    upstream: str | None
    message: bytes
    cache_key: bytes


class DryRun(contextlib.ExitStack):
    """A context manager that holds a proxy engine for sending one `request` repeatedly."""

    def __init__(self, settings: Gateway, request: Request):
        super().__init__()
        self._settings = settings
        self._request = request
        directory = os.open(self.enter_context(tempfile.TemporaryDirectory()), os.O_PATH)
        self.callback(os.close, directory)
        # Refer to the directory by its descriptor, because its real path may exceed the 107 bytes of a socket address.
        self._directory = Path(f"/proc/self/fd/{directory}")
        self._reactor = Reactor()
        without_access_log = settings.model_copy(update={"access_log": Gateway().access_log})
        self._proxy = create_proxy(self._reactor, without_access_log)
        region = Region()
        responses, credentials = (SharedCache(region, section=name, capacity=1 << 20) for name in ("cache", "auth"))
        self._proxy.use_cache(responses, record_keys=True)
        self._authenticator = engine.Authenticator(self._reactor, credentials, credentials, lambda: None)
        self._proxy.use_auth(self._authenticator)
        if settings.tls.acme:
            self._proxy.serve_acme_challenges(settings.tls.acme.domains, "<thumbprint>")
        self._backend = self._listen("upstream")
        self._upstreams: dict[str, engine.Upstream] = {}
        self._proxy.listen(
            self._listen("gateway"),
            name=request.listener,
            https=request.https,
            proxy_protocol=request.client is not None,  # A PROXY header makes the request come from that address.
        )
        self.callback(self._proxy.stop)

    def run(self) -> Outcome:
        """Send the request with the configured routes. Call this only once, before `matches`."""
        routes = tuple(map(_for_dry_run, self._settings.routes))
        self._set_routes(self._settings, routes)
        log = self._directory / "access.log"
        self._proxy.open_log(str(log))
        message = self._send()
        self._proxy.close_log()
        entry = json.loads(log.read_bytes())
        # A status line means that the gateway responded itself. The log has "UPSTREAM/TARGET" otherwise.
        upstream = None if message.startswith(b"HTTP/") else entry["upstream"].partition("/")[0]
        cache_key_without_route_id = self._proxy.last_cache_key[ROUTE_ID_BYTES:]
        return Outcome(entry.get("route"), upstream, message, cache_key_without_route_id)

    def matches(self, route: Route) -> bool:
        """Return whether the request would match `route` if that were the only one."""
        alone = {"routes": (route,), "https_redirect": None, "ip_filter": None}
        probe = Route(respond=Respond(status=PROBE_STATUS))
        self._set_routes(self._settings.model_copy(update=alone), (probe,))
        return self._send().startswith(b"HTTP/1.1 %d" % PROBE_STATUS)

    def _set_routes(self, settings: Gateway, routes: tuple[Route, ...]) -> None:
        """Select among the routes of `settings`, and handle the request with the one of `routes` at the same index."""
        source = RouteSource(settings.model_copy(update={"routes": routes}), self._upstream, self._auth)
        self._proxy.set_routes(router_of(settings, no_yield).build(), source, **table_options(settings))
        self._proxy.sweep()

    def _listen(self, name: str) -> socket.socket:
        sock = self.enter_context(socket.create_server(str(self._directory / name), family=socket.AF_UNIX))
        sock.setblocking(False)
        return sock

    def _upstream(self, name: str) -> engine.Upstream:
        if name not in self._upstreams:
            address = self._settings.upstreams[name].targets[0].address
            if isinstance(address, Service):
                host = address.host  # The port is unknown without a lookup.
            elif address.path:
                host = ""
            else:
                host = str(address)
            self._upstreams[name] = self._proxy.upstream(name)
            self._upstreams[name].set_endpoints([engine.Endpoint(self._backend.getsockname(), host=host)])
        return self._upstreams[name]

    def _auth(self, auth: RouteAuth) -> engine.RouteAuth:
        """Convert a route's `auth` for the engine. Forward auth loses its service, so that no server is contacted."""
        providers = self._settings.auth.providers
        sources = []
        for name in auth.providers:
            number = list(providers).index(name)
            source = credential(number, name, providers[name], Demands())
            sources.append(dataclasses.replace(source, service=None))
        if auth.required:
            # This source needs no credential, so a request without one is treated as a user of the first provider.
            sources.append(engine.Credential(sources[0].id, sources[0].fingerprint, "request"))
        return engine.RouteAuth(with_bearer_keys(sources), auth.required)

    def _accept_credentials(self) -> None:
        """Complete each pending authentication with a user whose claims and headers are placeholders."""
        while queued := self._authenticator.take():
            provider_number, key, _ = queued
            provider = list(self._settings.auth.providers.values())[provider_number]
            header_lines = "".join(
                f"{name}: <{provider.headers.get(name, name)}>\r\n" for name in provider.identity_headers
            )
            claims = "".join(f"{path}\t<{path}>\n" for path in demands_of(self._settings).claims).encode()
            auth_result = engine.pack_auth_result(
                "ok", subject=b"<user>", claims=claims, fields=header_lines.encode(), user_id=USER_ID
            )
            self._authenticator.complete(key, auth_result)

    def _send(self) -> bytes:
        """Send the request, and return the start of the forwarded request or else of the response."""
        head = self._request.head
        if self._request.client is not None:
            address = ip_address(self._request.client.packed)  # The PROXY protocol has no IPv6 zones.
            # The PROXY header sets the client's address. The destination and the two ports are dummies.
            head = f"PROXY TCP{address.version} {address} {address} 1 1\r\n".encode() + head
        with contextlib.ExitStack() as sockets:
            client = sockets.enter_context(socket.socket(socket.AF_UNIX))
            source = client  # The message is read from this socket.
            client.connect(str(self._directory / "gateway"))
            client.sendall(head)
            message = b""
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while b"\r\n\r\n" not in message:
                self._step(deadline)
                with contextlib.suppress(BlockingIOError):
                    # If the engine connects to the upstream, read the forwarded request instead of the response.
                    source = sockets.enter_context(self._backend.accept()[0])
                with contextlib.suppress(BlockingIOError):
                    message += source.recv(1 << 17, socket.MSG_DONTWAIT)
        # Let the engine finish the request, now that its sockets are closed.
        while self._proxy.active:
            self._step(deadline)
        return message

    def _step(self, deadline: float) -> None:
        if time.monotonic() > deadline:
            raise TimeoutError(f"the proxy engine did not handle the request within {TIMEOUT_SECONDS:g} seconds")
        self._reactor.run_once(0.001)
        self._accept_credentials()


def _for_dry_run(route: Route) -> Route:
    """Return a copy of `route` that sends one request to one upstream at once, and always logs it."""
    # The request has no body, so the engine must not wait for one.
    buffering = route.buffering.model_copy(update={"requests": False})
    return route.model_copy(
        update={
            "buffering": buffering,
            "mirror": None,
            "retries": False,
            "access_log": True,
            "ignore_client_abort": False,
        }
    )
