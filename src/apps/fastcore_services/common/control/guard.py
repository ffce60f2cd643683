"""Access control for the admin ports of all services.

1. With a token configured, everything but the probes and the console's static files needs it (`Authorization: Bearer`).
   A scoped token, such as `metrics_token`, opens only its own endpoints, and not through another instance's console.
2. Without one, only peers on this machine are served, whatever address the server is bound to. If the data plane
   requires credentials, local peers cannot bypass them: everything but monitoring needs the data plane's password.
3. On a loopback address the Host header must name this machine. A page that rebinds its DNS name to 127.0.0.1 reaches
   us from the user's own browser, but sends its own name.
4. Browsers may not send changes on behalf of other origins. `openapi` also refuses requests that need no preflight.
5. A request that another instance's console forwards is local only if the console's own client is local too.
"""

import functools
import ipaddress
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

import falcon

from fastcore_client._shared.units import Address
from fastcore_services.common.config.credentials import is_accepted
from fastcore_services.common.config.tls import Tls
from fastcore_services.common.runtime.failed_logins import failed_logins

SECURITY_HEADERS = {
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-store",
}
DENY_ALL_POLICY = "default-src 'none'; frame-ancestors 'none'"
LOCAL_NAMES = frozenset({"localhost", "127.0.0.1", "::1"})
MONITORING_PATHS = frozenset(
    {"/metrics", "/status", "/problems", "/conditions", "/statistics", "/config", "/instances", "/openapi.json"}
)
"""Read-only endpoints that expose no client data or secrets, so local clients need no data plane password for them."""
CLIENT_HEADER = "Fastcore-Console-Client"
"""The address of the client for which a console forwards a request, or `unix`. Any peer can send this header, so it
only ever restricts access."""


@dataclass(frozen=True, slots=True)
class DataPlaneAuth:
    """Describes how a service's clients authenticate, so that its admin API can require credentials too."""

    passwords: Sequence[str]
    """The client passwords, which also protect the control plane if `control_token` is not set. Empty if clients
    authenticate only by other means, such as JWTs or certificates.
    """
    is_required: Callable[[str], bool] = lambda path: True
    """Returns whether a request for a path needs credentials at the moment. It may raise an HTTP error instead."""


@dataclass(frozen=True, slots=True)
class ScopedToken:
    """The accepted values of a token that authorizes only the requests for which `covers` returns true."""

    values: Sequence[str]
    covers: Callable[[falcon.Request], bool]


def is_scrape(req: falcon.Request) -> bool:
    """Return whether the request reads the metrics."""
    return req.path == "/metrics" and req.method in ("GET", "HEAD")


def data_plane_auth(passwords: Sequence[str], tls: Tls | None) -> DataPlaneAuth | None:
    """Return a DataPlaneAuth if clients need a password or a TLS certificate, or None if they need neither."""
    if passwords or (tls and tls.requires_client_certificate()):
        return DataPlaneAuth(passwords)
    return None


class Guard:
    """Falcon middleware for access control. `open_paths` need no token, so they must expose no secrets."""

    def __init__(
        self,
        tokens: Sequence[str],
        address: Address,
        hosts: Collection[str],
        open_paths: Collection[str],
        data_plane: DataPlaneAuth | None = None,
        scoped_tokens: Sequence[ScopedToken] = (),
    ):
        self._tokens = tokens
        self._data_plane = data_plane
        self._scoped_tokens = scoped_tokens
        self._local = address.is_loopback
        self._hosts = LOCAL_NAMES | {host.lower() for host in hosts}
        if address.host:
            self._hosts |= {address.host}
        self._open = frozenset(open_paths)

    def process_request(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Raise an HTTP error if the request names another host, comes from another origin, or lacks credentials."""
        # This prevents DNS rebinding, with which a web page could reach a control plane on loopback.
        if self._local and not self._is_allowed_host(req):
            raise falcon.HTTPError(
                421, description="the Host header does not name this control plane; see control_hosts"
            )
        is_read = req.method in ("GET", "HEAD")
        if not is_read and req.get_header("Sec-Fetch-Site") in ("cross-site", "same-site"):
            raise falcon.HTTPForbidden(
                description="cross-origin request rejected: web pages of other origins must not send state-changing "
                "requests to the control port"
            )
        if not self._tokens:
            self._check_without_token(req, is_read)
            return
        if req.path in self._open or self._has_scoped_token(req):
            return
        if not self.is_authorized(req):
            raise falcon.HTTPUnauthorized(
                description="send Authorization: Bearer <control_token>", challenges=["Bearer"]
            )

    def _check_without_token(self, req: falcon.Request, is_read: bool) -> None:
        """Admit only local clients, and ask them for the data plane's password where that is required."""
        if not is_local_peer(req.env.get("REMOTE_ADDR", "")):
            raise falcon.HTTPForbidden(description="the control port needs a control_token to serve remote clients")
        # A console names its own client in this header. "?" keeps an empty value from counting as a Unix socket.
        console_client = req.get_header(CLIENT_HEADER)
        if console_client not in (None, "unix") and not is_local_peer(console_client or "?"):
            raise falcon.HTTPForbidden(
                description="this instance has no control_token, so it does not serve a console's remote clients; "
                "give all instances the same control_token"
            )
        is_public = req.path in self._open or (is_read and req.path in MONITORING_PATHS)
        if self._data_plane and not is_public and self._data_plane.is_required(req.path):
            _require_password(req, self._data_plane.passwords)

    def process_response(self, req: falcon.Request, resp: falcon.Response, resource: object, succeeded: bool) -> None:
        resp.set_headers(SECURITY_HEADERS)
        if resp.get_header("Content-Security-Policy") is None:
            resp.set_header("Content-Security-Policy", DENY_ALL_POLICY)

    def is_authorized(self, req: falcon.Request) -> bool:
        """Return whether the request has the control token, or no token is configured."""
        return not self._tokens or _log_in(req, "control_token", self._tokens)

    def _has_scoped_token(self, req: falcon.Request) -> bool:
        if req.get_header(CLIENT_HEADER) is not None:
            return False
        return any(token.covers(req) and _has_bearer_token(req, token.values) for token in self._scoped_tokens)

    def _is_allowed_host(self, req: falcon.Request) -> bool:
        host = req.get_header("Host")
        # Browsers always send the header, but health checks such as haproxy's do not.
        return req.path in self._open if host is None else host_name(host) in self._hosts


def _require_password(req: falcon.Request, passwords: Sequence[str]) -> None:
    """Raise an HTTP error unless the request's bearer token is one of the data plane's `passwords`."""
    if not passwords:
        raise falcon.HTTPForbidden(
            description="clients must authenticate, so this endpoint requires a control_token; set one in the config"
        )
    if not _log_in(req, "password or api_key", passwords):
        raise falcon.HTTPUnauthorized(
            description="no control_token is set; send the service's password or API key as Authorization: Bearer",
            challenges=["Bearer"],
        )


def _log_in(req: falcon.Request, credential: str, tokens: Sequence[str]) -> bool:
    is_valid = _has_bearer_token(req, tokens)
    # A request without a token guesses nothing. Probes and the console's login page send such requests.
    if not is_valid and req.auth:
        failed_logins.record(credential, req.env.get("REMOTE_ADDR", ""))
    return is_valid


def _has_bearer_token(req: falcon.Request, tokens: Sequence[str]) -> bool:
    scheme, _, given = (req.auth or "").partition(" ")
    # WSGI decodes headers as Latin-1, so encoding the token as Latin-1 restores the bytes that the client sent.
    return scheme.lower() == "bearer" and is_accepted(given.encode("latin-1"), tokens)


def host_name(authority: str) -> str:
    """Return the host name in a Host header, in lower case and without the port or brackets."""
    if authority.startswith("["):
        return authority[1:].partition("]")[0].lower()
    return authority.rpartition(":")[0].lower() if ":" in authority else authority.lower()


# Without the cache, parsing the address takes about a tenth of the time of a simple request.
@functools.lru_cache(maxsize=256)
def is_local_peer(peer: str) -> bool:
    """Return whether `peer` is a loopback address or is empty, as it is for a Unix socket."""
    if not peer:
        return True
    try:
        address = ipaddress.ip_address(peer)
    except ValueError:
        return False
    # A dual-stack socket reports an IPv4 peer as an IPv6 address, such as ::ffff:127.0.0.1.
    mapped = getattr(address, "ipv4_mapped", None)
    return (mapped or address).is_loopback
