"""The reverse proxy engine: an HTTP/1.1 server on a reactor whose application is other servers.

Python describes what is wanted - upstreams with endpoints, routes over a `fastcore.proxy.router.Router` - and the exchange of
requests stays in C (cext/proxy). The gateway is this engine with a configuration file around it.

    proxy = Proxy(reactor)
    hello = proxy.upstream("hello")
    hello.set_endpoints([Endpoint(("127.0.0.1", 9100))])
    proxy.set_routes(router, [Route(name="all", upstream=hello)])
    proxy.listen(sock)
"""

from fastcore.proxy._proxy import (
    BALANCE,
    CELLS,
    HEALTH_SECTION,
    REASONS,
    VALUE_PARTS,
    Adaptive,
    Authenticator,
    CachePolicy,
    Coding,
    Cors,
    Credential,
    Edit,
    Endpoint,
    Fixed,
    HookCall,
    Hooks,
    Http2,
    Literal,
    Mirror,
    Parameter,
    Part,
    Proxy,
    Route,
    RouteAuth,
    RouteHooks,
    Split,
    Tail,
    Upstream,
    pack_verdict,
)

__all__ = [
    "BALANCE",
    "CELLS",
    "HEALTH_SECTION",
    "REASONS",
    "VALUE_PARTS",
    "Adaptive",
    "Authenticator",
    "CachePolicy",
    "Coding",
    "Cors",
    "Credential",
    "Edit",
    "Endpoint",
    "Fixed",
    "HookCall",
    "Hooks",
    "Http2",
    "Literal",
    "Mirror",
    "Parameter",
    "Part",
    "Proxy",
    "Route",
    "RouteAuth",
    "RouteHooks",
    "Split",
    "Tail",
    "Upstream",
    "pack_verdict",
]
