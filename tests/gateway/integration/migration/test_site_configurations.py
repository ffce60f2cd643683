"""The behaviour of public projects' nginx configurations is reproduced without hooks, and compared with nginx.

The configurations are our own. They have the functions of those that Frappe, BookWyrm, Mastodon and Zulip recommend.
"""

import collections
import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.gateway.support.nginx import running_nginx
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream

FILES = {
    "sites/a.test/public/files/logo.txt": "logo of a",
    "sites/b.test/public/files/logo.txt": "logo of b",
    "sites/a.test/private/files/invoice 1.txt": "invoice of a",
    "apps/shop/public/app.txt": "linked asset",
    "public/500.html": "back soon",
    "public/packs/app.txt": "pack",
    "public/help/index.html": "help",
    "public/help/search/index.html": "how to search",
}


@dataclass(frozen=True)
class Site:
    """Equivalent configurations, and requests with the status and body that both servers must return."""

    nginx: str
    gateway: str
    steps: list[tuple[bytes, int, str | None]]


PROTECTED_DOWNLOADS = Site(
    """
    root $ROOT/sites;
    location /assets/ { try_files $uri =404; }
    location /protected/ { internal; rewrite ^/protected/(.*) /$host/$1 break; }
    location / { try_files /$host/public$uri @app; }
    location @app { proxy_cookie_flags ~ secure; proxy_pass http://$APP; }
    """,
    """
routes:
  - {path: /assets, static: {directory: $ROOT/sites/assets, follow_symlinks: true}}
  - {path: /protected, internal: true, static: "$ROOT/sites/{host}"}
  - {path: /, static: "$ROOT/sites/{host}/public", upstream: app, response_cookies: {"*": {Secure: true}}}
    """,
    [
        (get("/assets/shop/app.txt"), 200, "linked asset"),
        (get("/files/logo.txt"), 200, "logo of a"),
        (get("/files/logo.txt", "Host: B.test:8080"), 200, "logo of b"),
        (get("/files/logo.txt", "Host: c.test"), 200, "/files/logo.txt #1"),
        (get("/login"), 200, "/login #1"),
        (get("/private/files/invoice%201.txt"), 403, "log in"),
        (get("/private/files/invoice%201.txt", "Cookie: sessionid=1"), 200, "invoice of a"),
        (get("/private/files/invoice%201.txt", "Cookie: sessionid=1", "Range: bytes=0-6"), 206, "invoice"),
        (get("/private/files/invoice%201.txt", "Cookie: sessionid=1", "Host: b.test"), 404, None),
        (get("/protected/private/files/invoice%201.txt"), 404, None),
    ],
)

PAGE_CACHE = Site(
    """
    location = /check { internal; proxy_pass http://$APP; }
    location / {
        auth_request /check;
        proxy_cache pages;
        proxy_cache_valid 200 1m;
        proxy_cache_valid 404 10s;
        proxy_ignore_headers Cache-Control Expires;
        proxy_cache_bypass $cookie_sessionid;
        proxy_no_cache $cookie_sessionid;
        proxy_pass http://$APP;
    }
    """,
    """
auth: {providers: {bots: {forward_auth: {url: "http://$APP/check"}}}}
routes:
  - path: /
    auth: bots
    cache: {default_ttl: {200: 1m, 404: 10s}, override: true, session_cookies: sessionid}
    upstream: app
    """,
    [
        (get("/book"), 403, None),
        (get("/book", "Cookie: human=1"), 200, "/book #1"),
        (get("/book", "Cookie: human=2; theme=dark"), 200, "/book #1"),
        (get("/book"), 403, None),
        (get("/book", "Cookie: human=1; sessionid=ann"), 200, "/book #2"),
        (get("/book", "Cookie: human=1; sessionid=ann"), 200, "/book #3"),
        (get("/book", "Cookie: human=1"), 200, "/book #1"),
        *[(get("/missing", "Cookie: human=1"), 404, "/missing #1")] * 2,
        *[(get("/gone", "Cookie: human=1"), 410, f"/gone #{number}") for number in (1, 2)],
    ],
)

FILES_AND_ERROR_PAGES = Site(
    """
    root $ROOT/public;
    error_page 500 502 503 504 /500.html;
    location /help { try_files $uri $uri/index.html =404; }
    location /streaming { proxy_pass http://$DOWN; }
    location / { try_files $uri @app; }
    location @app { proxy_cache pages; proxy_cache_valid 200 7d; proxy_pass http://$APP; }
    """,
    """
routes:
  - {path: /help, static: {directory: $ROOT/public/help, try_files: ["{path}", "{path}/index.html"]}}
  - {path: /streaming, upstream: down, error_pages: {5xx: /500.html}}
  - {path: /, static: $ROOT/public, upstream: app, cache: {default_ttl: 7d}, error_pages: {5xx: /500.html}}
    """,
    [
        (get("/packs/app.txt"), 200, "pack"),
        *[(get(path), 200, "help") for path in ("/help", "/help/")],
        *[(get(path), 200, "how to search") for path in ("/help/search", "/help/search/")],
        (get("/help/other"), 404, None),
        (get("/streaming"), 502, "back soon"),
        (get("/streaming", "Content-Length: 0", method="POST"), 502, "back soon"),
        *[(get("/about"), 200, "/about #1")] * 2,
        *[(get("/missing"), 404, f"/missing #{number}") for number in (1, 2)],
        *[(get("/book"), 200, f"/book #{number}") for number in (1, 2)],
        (get("/broken"), 500, "/broken #1"),
    ],
)


def application() -> Callable[[Wire], None]:
    """Return a site whose pages show how often they were requested."""
    counts: collections.Counter[str] = collections.Counter()
    statuses = {"/missing": "404 Not Found", "/gone": "410 Gone", "/broken": "500 Internal Server Error"}
    headers = {"/book": ["Cache-Control: private, no-cache"], "/login": ["Set-Cookie: sessionid=1; HttpOnly"]}

    def respond(request: Message) -> bytes:
        path = request.target
        cookies = request["cookie"] or ""
        if path == "/check":
            return build_response(b"", status="200 OK" if "human" in cookies else "403 Forbidden")
        if path.startswith("/private/") and "sessionid" not in cookies:
            return build_response(b"log in", status="403 Forbidden")
        if path.startswith("/private/"):
            return build_response(b"", f"X-Accel-Redirect: /protected{path}", "Content-Disposition: attachment")
        counts[path] += 1
        body = f"{path} #{counts[path]}".encode()
        return build_response(body, *headers.get(path, ()), status=statuses.get(path, "200 OK"))

    def serve(wire: Wire) -> None:
        while True:
            wire.send(respond(wire.read_request()))

    return serve


@pytest.fixture
def fill(tmp_path: Path) -> Iterator[Callable[[str], str]]:
    """Yield a function that starts an application for a configuration, and fills in its placeholders."""
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "sites/assets").mkdir()
    (tmp_path / "sites/assets/shop").symlink_to(tmp_path / "apps/shop/public")
    with contextlib.ExitStack() as stack:

        def fill(text: str) -> str:
            app = stack.enter_context(contextlib.closing(RawUpstream().serve(application())))
            down = f"127.0.0.1:{free_ports(1)[0]}"
            return text.replace("$ROOT", str(tmp_path)).replace("$APP", app.address).replace("$DOWN", down)

        yield fill


@pytest.mark.parametrize(
    "site", [PROTECTED_DOWNLOADS, PAGE_CACHE, FILES_AND_ERROR_PAGES], ids=["downloads", "page cache", "error pages"]
)
def test_gateway_responds_like_nginx(
    site: Site, start_gateway: Callable[..., Gateway], fill: Callable[[str], str], tmp_path: Path
) -> None:
    gateway = start_gateway(
        fill("upstreams: {app: {targets: '$APP'}, down: {targets: '$DOWN'}}" + site.gateway.rstrip())
    )
    with running_nginx(tmp_path, fill(site.nginx), "proxy_cache_path cache keys_zone=pages:1m;") as nginx:
        for request, status, body in site.steps:
            theirs = nginx.request(request)
            ours = gateway.request(request)
            assert (theirs.status, ours.status) == (status, status), request
            if body is not None:
                assert (theirs.body.decode(), ours.body.decode()) == (body, body), request
                for name in "content-disposition", "set-cookie", "x-accel-redirect":
                    assert ours[name] == theirs[name], request
