"""Unmodified clients in the environments that they meet in production: idle connections, nginx and a browser."""

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Error as PageError

from tests.gateway.support.nginx import running_nginx
from tests.realtime.support.client_variants import (
    JS,
    JS_DIRECT,
    JS_GATEWAY,
    PYTHON_INSTALLED,
    PYTHON_OLDER,
    STREAMS,
    Deployment,
    Variant,
)
from tests.realtime.support.process import ALLOWED, OPEN, RealtimeProcess
from tests.realtime.support.raw_sessions import encode_command, open_session
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support import node
from tests.support.browser import Browser
from tests.support.fragmenting import Pki
from tests.support.ports import free_ports

pytestmark = pytest.mark.full

# The defaults in the same order, with a ping interval of 1 s instead of 25 s.
GATEWAY_TIMEOUTS = """\
timeouts: {header: 4s, body: 4s, write: 4s, idle: 5s}
defaults: {timeouts: {first_byte: 4s, between_bytes: 4s}}
"""
SUBSCRIBE = """async ([transport, origin, channel]) => {
    const endpoint = `${origin}/connection/${transport}`;
    const client = new Centrifuge([{ transport, endpoint }], {
        emulationEndpoint: `${origin}/emulation`,
        timeout: 20000,
        // The library sends cookies only to the page's own origin, unless it is given these two wrappers.
        fetch: (url, init) => fetch(url, { ...init, credentials: "include" }),
        eventsource: class extends EventSource {
            constructor(url) { super(url, { withCredentials: true }); }
        },
    });
    const subscription = client.newSubscription(channel);
    const received = new Promise((resolve, reject) => {
        subscription.on("publication", resolve);
        client.on("error", (event) => reject(new Error(JSON.stringify(event))));
    });
    subscription.subscribe();
    client.connect();
    subscription.on("subscribed", () => subscription.publish(isProtobuf ? new TextEncoder().encode("[1]") : [1]));
    try {
        const { data, info } = await received;
        return [isProtobuf ? JSON.parse(new TextDecoder().decode(data)) : data, info.user];
    } finally {
        client.disconnect();
    }
}"""

AWAIT_DISCONNECT = """([transport, endpoint]) => new Promise((resolve, reject) => {
    const client = new Centrifuge([{ transport, endpoint }], { timeout: 20000 });
    client.on("disconnected", (event) => resolve(event.code));
    client.on("error", (event) => reject(new Error(JSON.stringify(event))));
    client.connect();
})"""


def test_pings_keep_idle_connections_open(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        server = RealtimeProcess(tmp_path, OPEN + "timeouts: {ping: 1s, pong: 3s, connect: 3s}\n")
        stack.callback(server.stop)
        deployment = stack.enter_context(contextlib.closing(Deployment(server, tmp_path, GATEWAY_TIMEOUTS)))
        variants = [*PYTHON_OLDER, *PYTHON_INSTALLED, *JS_GATEWAY, *JS_DIRECT]
        clients = {variant: deployment.client(variant, maxServerPingDelay=3000) for variant in variants}
        # A client that ignores pings serves as the clock. Two of them outlast every timeout.
        for transport, encoding in (("sse", "json"), ("http_stream", "protobuf")):
            with open_session(server.port, transport, encoding, encode_command(encoding, 1, "connect")) as silent:
                _, ping, *_, last = silent.replies
                assert (ping, last["push"]["disconnect"]["code"]) == ({}, 3012)
        for variant, client in clients.items():
            client.subscribe("alive")
            assert client.count("connected") == 1, variant


@pytest.fixture(scope="module")
def backend() -> Iterator[WebhookBackend]:
    with contextlib.closing(WebhookBackend()) as running:
        running.responses["/connect"] = {"result": {"user": "ann"}}
        yield running


@pytest.fixture(scope="module")
def page_origins(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """The origins, by route, of a site with one page for each build of centrifuge-js. The pages set a session cookie.

    A browser sends that cookie to another port only if the scheme is the same, so the site also listens with TLS.
    """
    root = tmp_path_factory.mktemp("site")
    builds = Path(node.environment()["NODE_PATH"]) / "centrifuge/dist"
    for encoding, script in (("json", "centrifuge.js"), ("protobuf", "centrifuge.protobuf.js")):
        shutil.copy(builds / script, root)
        flag = f"const isProtobuf = {str(encoding == 'protobuf').lower()}"
        (root / f"{encoding}.html").write_text(f'<script src="{script}"></script><script>{flag}</script>')
    [tls_port] = free_ports(1)
    pem = Pki(root).pem
    tls = f"listen 127.0.0.1:{tls_port} ssl; ssl_certificate {pem}; ssl_certificate_key {pem};"
    with running_nginx(root, f'{tls} root {root}; add_header Set-Cookie "session=secret; HttpOnly";') as site:
        yield {"direct": f"http://127.0.0.1:{site.port}", "http2": f"https://127.0.0.1:{tls_port}"}


@pytest.fixture(scope="module")
def deployment(
    backend: WebhookBackend, page_origins: dict[str, str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Deployment]:
    settings = f"""\
channels: {{{ALLOWED}}}
origins: {list(page_origins.values())}
webhooks: {{connect: {{url: "{backend.url}/connect", timeout: 4s}}}}
"""
    directory = tmp_path_factory.mktemp("realtime")
    server = RealtimeProcess(directory, settings)
    with contextlib.closing(Deployment(server, directory)) as running:
        yield running
    server.stop()


def test_browser_streams_from_another_origin_with_cookies(
    deployment: Deployment, backend: WebhookBackend, page_origins: dict[str, str], tmp_path: Path
) -> None:
    """Chromium uses HTTP/1.1 for the direct connection, and HTTP/2 for the gateway."""
    with contextlib.closing(Browser(tmp_path, ["ignore-certificate-errors"])) as browser:
        for transport, encoding in STREAMS:
            for route, page_origin in page_origins.items():
                browser.open(f"{page_origin}/{encoding}.html")
                origin = deployment.emulation_url(Variant(JS, transport, encoding, route)).removesuffix("/emulation")
                backend.requests.clear()
                assert browser.page.evaluate(SUBSCRIBE, [transport, origin, "browser"]) == [[1], "ann"]
                cookies = [headers.get("Cookie") for _, _, headers in backend.requests]
                assert cookies == ["session=secret"], (transport, route)
        assert not browser.errors

        # The same pages under another name have an origin that the server does not allow.
        backend.requests.clear()
        for transport, encoding in STREAMS:
            browser.open(f"{page_origins['direct'].replace('127.0.0.1', 'localhost')}/{encoding}.html")
            with pytest.raises(PageError, match="transport"):
                browser.page.evaluate(SUBSCRIBE, [transport, f"http://127.0.0.1:{deployment.server.port}", "browser"])
        # Unless a stream sends cookies, the page can read the close code, and the client gives up.
        for transport, encoding in (*STREAMS, ("websocket", "json"), ("websocket", "protobuf")):
            browser.open(f"{page_origins['direct'].replace('127.0.0.1', 'localhost')}/{encoding}.html")
            scheme = "ws" if transport == "websocket" else "http"
            endpoint = f"{scheme}://127.0.0.1:{deployment.server.port}/connection/{transport}"
            assert browser.page.evaluate(AWAIT_DISCONNECT, [transport, endpoint]) == 3507
        assert not backend.requests


def test_streams_pass_through_nginx_with_default_settings(deployment: Deployment, tmp_path: Path) -> None:
    """By default, nginx buffers responses and speaks HTTP/1.0 to the server."""
    server = deployment.server
    with running_nginx(tmp_path, f"location / {{ proxy_pass http://127.0.0.1:{server.port}; }}") as nginx:
        for transport, encoding in STREAMS:
            emulation = f"http://127.0.0.1:{nginx.port}/emulation"
            client = deployment.client(Variant(JS, transport, encoding), nginx.port, emulationEndpoint=emulation)
            subscription = client.subscribe("nginx")
            for data in ("small", "large" * 10_000, "small again"):
                subscription.call("publish", data)
                assert subscription.data(1) == [data]
            server.api("disconnect", user="ann")
            assert client.wait("disconnected")["code"] == 3503
