"""The settings of the data plane's listeners, and of the redirect from HTTP to HTTPS."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Literal

from pydantic import BeforeValidator, Field, SerializerFunctionWrapHandler, model_serializer

from fastcore_client._shared.units import parse_address
from fastcore_services.common.config.base import Finding, Listed, Name, Section, TrueAsDefaults, did_you_mean
from fastcore_services.common.config.units import SocketAddress, Whole
from fastcore_services.gateway.config.switch import OrFalse

if TYPE_CHECKING:
    from fastcore_services.gateway.config.model import Gateway

HTTPS_PORT = 443


class Listener(Section):
    """An address of the data plane. A plain address is short for `{address: ADDRESS}`."""

    address: SocketAddress
    """`host:port`, `[ipv6]:port`, `:port` (all IPv4 interfaces), `[::]:port` (IPv4 and IPv6) or `unix:/path`."""
    name: Name | None = None
    """The name that routes match with `listeners`. Several listeners may have the same name."""
    proxy_protocol: bool = False
    """Require a PROXY protocol header (version 1 or 2) on each connection, and take the client's address from it. Only
    `trusted_proxies` may connect.
    """
    behind_tls: bool = False
    """Treat requests as HTTPS, because a load balancer that sends no trusted `X-Forwarded-Proto` has terminated TLS."""

    # A return annotation would replace this model in the JSON Schema, from which the reference is generated.
    @model_serializer(mode="wrap")
    def _shortest_form(self, serialize: SerializerFunctionWrapHandler):  # type: ignore[no-untyped-def]
        return str(self.address) if self.model_fields_set == {"address"} else serialize(self)


ListenerOrAddress = Annotated[
    Listener,
    BeforeValidator(
        lambda value: value if isinstance(value, dict) else {"address": parse_address(value)},
        json_schema_input_type=Listener | SocketAddress,
    ),
]
Listeners = Annotated[tuple[ListenerOrAddress, ...], Listed, Field(max_length=64)]


class HttpsRedirect(Section):
    """The redirect from HTTP to HTTPS."""

    port: Annotated[int, Field(ge=1, le=65535), Whole] | None = None
    """The port that clients use for HTTPS. The default is 443 if `tls.listen` has that port or none, and otherwise its
    first port.
    """
    status: Literal[301, 302, 307, 308] = 308
    """The status of the redirect. After 301 or 302, clients may change the method to GET."""


HttpsRedirectOrSwitch = Annotated[HttpsRedirect | Literal[False], OrFalse, TrueAsDefaults]


def https_redirect_of(settings: Gateway) -> tuple[int, int] | None:
    """Return the status and the port of the redirect to HTTPS, or None if it is disabled."""
    redirect = settings.https_redirect
    if not redirect:
        return None
    if redirect.port:
        return redirect.status, redirect.port
    ports = [listener.address.port for listener in settings.tls.listen if listener.address.port]
    if ports and HTTPS_PORT not in ports:
        return redirect.status, ports[0]
    return redirect.status, HTTPS_PORT


def schemes_by_listener(settings: Gateway) -> set[tuple[str | None, str]]:
    """Return each (listener name, scheme) with which a request can arrive."""
    pairs = {(listener.name, "https" if listener.behind_tls else "http") for listener in settings.listen}
    pairs |= {(listener.name, "https") for listener in settings.tls.listen}
    if settings.trusted_proxies:  # A trusted proxy can report either scheme.
        for name, _ in list(pairs):
            pairs |= {(name, "http"), (name, "https")}
    return pairs


def check_listeners(settings: Gateway) -> Iterator[Finding]:
    """Yield the errors in the listeners, in the routes' references to them, and in `https_redirect`."""
    for at, listeners in ((("listen",), settings.listen), (("tls", "listen"), settings.tls.listen)):
        for index, listener in enumerate(listeners):
            if listener.proxy_protocol and not listener.address.path and not settings.trusted_proxies:
                yield (*at, index, "proxy_protocol"), "trusted_proxies must list the load balancers that may connect"
    pairs = schemes_by_listener(settings)
    redirect = settings.https_redirect
    if redirect and redirect.port is None and all(scheme == "http" for _, scheme in pairs):
        yield (
            ("https_redirect",),
            "every request would be redirected: set tls.listen, or trusted_proxies if a load balancer terminates TLS, "
            "or https_redirect.port if another server handles HTTPS",
        )
    names = {name for name, _ in pairs if name}
    for index, route in enumerate(settings.routes):
        for name in sorted(set(route.listeners) - names):
            yield ("routes", index, "listeners"), f"unknown listener {name!r}{did_you_mean(name, names)}"
        schemes = {scheme for name, scheme in pairs if name in route.listeners or not route.listeners}
        if route.scheme and schemes and route.scheme not in schemes:
            yield (
                ("routes", index, "scheme"),
                f"unreachable: no listener of this route serves {route.scheme}, and trusted_proxies is empty",
            )
        elif route.listeners and not route.scheme and schemes == {"http"} and https_redirect_of(settings):
            yield (
                ("routes", index, "listeners"),
                "unreachable: https_redirect redirects every request to these listeners; add `scheme: http`",
            )
