"""Rewriting of Location and Refresh (G32), compared with nginx's proxy_redirect."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.gateway.support.nginx import running_nginx
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.upstream import RawUpstream

TRUSTED = "127.0.0.2"


def redirect(wire: Wire) -> None:
    """Respond with the header line that the request has in X-Reply."""
    while True:
        line = wire.read_request()["x-reply"] or ""
        wire.send(build_response(b"", line, "Cache-Control: max-age=600", status="301 Moved Permanently"))


@pytest.fixture(scope="module")
def app() -> Iterator[RawUpstream]:
    with contextlib.closing(RawUpstream().serve(redirect)) as upstream:
        yield upstream


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], app: RawUpstream) -> Gateway:
    return start_shared_gateway(f"""
trusted_proxies: [{TRUSTED}]
upstreams: {{app: {{targets: ['{app.address}']}}}}
routes:
  - {{path: /, upstream: app}}
  - {{path: /strip, upstream: app, rewrite: {{strip_prefix: /strip}}}}
  - {{path: /swap, split: [app], rewrite: {{strip_prefix: /swap, add_prefix: /inner}}}}
  - {{path: /off, upstream: app, rewrite: {{location: false}}}}
  - {{path: /named, upstream: app, cache: true, rewrite: {{host: app.internal, strip_prefix: /named}}}}
  - {{path: /set, upstream: app, response_headers: {{set: {{Location: /fixed}}}}}}
  - {{path: /files, static: {Path(__file__).parent}}}
  - path: /rules
    upstream: app
    rewrite: {{location: [{{from: 'http://old.test/', to: 'https://new.test/x/'}}, {{from: /, to: /rules/}}]}}
""")


def test_location_equals_that_of_nginx(gateway: Gateway, app: RawUpstream, tmp_path: Path) -> None:
    own = f"http://{app.address}"
    server = f"""
        port_in_redirect off;
        location / {{ proxy_pass {own}; }}
        location /strip/ {{ proxy_pass {own}/; }}
        location /swap/ {{ proxy_pass {own}/inner/; }}
        location /off/ {{ proxy_pass {own}; proxy_redirect off; }}
        location /rules/ {{
            proxy_pass {own};
            proxy_redirect http://old.test/ https://new.test/x/; proxy_redirect / /rules/; proxy_redirect default;
        }}"""
    urls = [own + rest for rest in ("/", "/a?b=/c#d", "/inner/a", "/innermost", "//evil.test", "0/", "@evil.test/")]
    urls += [
        "/a",
        "a",
        "?a",
        "http://a.test/a",
        "http://old.test/a",
        "http://old.test.evil/",
        f"https://{app.address}/",
    ]
    with running_nginx(tmp_path, server) as nginx:
        for path in ("/", "/strip/", "/swap/", "/off/", "/rules/"):
            for url in urls:
                request = get(path, f"X-Reply: Location: {url}")
                assert gateway.request(request)["location"] == nginx.request(request)["location"], (path, url)


@pytest.mark.parametrize(
    ("path", "name", "value", "expected"),
    [
        ("/named/1", "location", "HTTP://App.Internal:80/a", "http://a.test:81/named/a"),
        ("/named/2", "Location", "//app.internal?a", "http://a.test:81/named?a"),
        ("/named/3", "Location", "http://app.internal:8/a", "http://app.internal:8/a"),
        ("/named/4", "Location", "ftp://app.internal/a", "ftp://app.internal/a"),
        ("/named/5", "Refresh", "5; URL=http://app.internal/a", "5; URL=http://a.test:81/named/a"),
        ("/named/6", "Refresh", "0;url = 'http://app.internal'", "0;url = 'http://a.test:81/named'"),
        ("/rules", "Refresh", "5", "5"),
        ("/rules", "Refresh", "5;url='", "5;url='"),
        ("/rules", "Location", "", ""),
        ("/rules", "Location", "//cdn.test/a", "//cdn.test/a"),
        ("/set", "Location", "http://APP/a", "/fixed"),
        ("/", "Location", "http://APP", "http://a.test:81/"),
    ],
)
def test_only_urls_of_the_upstream_are_rewritten(
    gateway: Gateway, app: RawUpstream, path: str, name: str, value: str, expected: str
) -> None:
    request = get(path, "Host: a.test:81", f"X-Reply: {name}: {value.replace('APP', app.address)}")
    assert gateway.request(request)[name] == expected


def test_public_url_is_unchanged_if_the_route_sends_the_public_host(gateway: Gateway) -> None:
    url = "http://app.internal/named/login"
    assert gateway.request(get("/named/own", "Host: app.internal", f"X-Reply: Location: {url}"))["location"] == url


def test_cache_hits_get_the_origin_of_their_own_client(gateway: Gateway) -> None:
    forwarded = ("X-Forwarded-Host: b.test", "X-Forwarded-Proto: https")
    clients = [
        ("", ("Host: evil.test",), "http://evil.test"),
        ("", forwarded, "http://a.test"),
        (TRUSTED, forwarded, "https://b.test"),
        (TRUSTED, ("X-Forwarded-Host: a.test@evil.test",), "http://a.test"),
    ]
    for hit in (False, True):
        for source, lines, origin in clients:
            with gateway.connect(source) as client:
                client.send(get("/named/cached", "X-Reply: Location: http://app.internal/a", *lines))
                response = client.read_response()
            assert response["location"] == f"{origin}/named/a"
            assert ("; hit" in (response["cache-status"] or "")) == hit


@pytest.mark.parametrize(
    ("source", "prefix", "path", "url", "expected"),
    [
        (TRUSTED, "/edge/", "/named/7", "http://app.internal/a", "http://a.test/edge/named/a"),
        (TRUSTED, "/edge", "/rules", "/edge/a", "http://a.test/edge/rules/a"),
        (TRUSTED, "/edge", "/rules", "http://old.test/edge", "https://new.test/x/edge"),
        (TRUSTED, "/edge", "/files", "", "/edge/files/"),
        ("", "/edge", "/rules", "/a", "http://a.test/rules/a"),
        *(
            (TRUSTED, prefix, "/files", "", "/files/")
            for prefix in ("/", "//evil.test", "/\\evil.test", "/\t/evil.test", "@evil.test", "/a?", "/a" * 200)
        ),
    ],
)
def test_redirects_get_a_valid_forwarded_prefix_of_a_trusted_proxy(
    gateway: Gateway, source: str, prefix: str, path: str, url: str, expected: str
) -> None:
    with gateway.connect(source) as client:
        client.send(get(path, f"X-Forwarded-Prefix: {prefix}", f"X-Reply: Location: {url}"))
        assert client.read_response()["location"] == expected


def test_post_invalidates_the_rewritten_location(gateway: Gateway) -> None:
    gateway.request(get("/named/item", "X-Reply: X-Version: 1"))
    with gateway.connect(TRUSTED) as client:
        lines = ("X-Reply: Location: http://app.internal/item", "X-Forwarded-Prefix: /edge")
        client.send(get("/named/new", *lines, method="POST"))
        client.read_response()
    assert gateway.request(get("/named/item", "X-Reply: X-Version: 2"))["x-version"] == "2"


def test_longer_location_fits_at_a_buffer_boundary(gateway: Gateway) -> None:
    host = ".".join(["h" * 60] * 4)
    for size in range(2800, 4200, 50):
        response = gateway.request(get("/rules", f"Host: {host}", f"X-Reply: Location: /{'a' * size}"))
        assert response["location"] == f"http://{host}/rules/{'a' * size}"
