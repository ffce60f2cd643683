"""Reverse proxy engine for HTTP/1.1 and HTTP/2, running on a reactor.

Python code defines the upstreams, their endpoints and the routes (matched by a `proxy.router.Router`).
Requests are forwarded entirely in C (cext/proxy). The gateway is this engine plus a configuration file.

    proxy = Proxy(reactor)
    hello = proxy.upstream("hello")
    hello.set_endpoints([Endpoint(("127.0.0.1", 9100))])
    proxy.set_routes(router, source)
    proxy.listen(sock)
"""

from fastcore._internal.proxy._proxy import *  # noqa: F403
