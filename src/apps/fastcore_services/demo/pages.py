"""The HTML pages of the demos. Each uses the same template and its own script from `page/`."""

import html
import json
import secrets
from string import Template
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import falcon

from fastcore_services.common.ui import pages
from fastcore_services.demo import modules
from fastcore_services.demo.settings import Settings

PACKAGE = "fastcore_services.demo"
FRAME = "frame.html"
HOME = "home.html"


class Demo(NamedTuple):
    """The title and description of one demo."""

    name: str
    description: str
    sets_styles: bool = False
    """Whether third-party scripts set inline `style` attributes on the page."""


DEMOS = {
    "chat": Demo("Chat", "Chat rooms with presence and recovery of missed messages. Send /top for a ranking."),
    "editor": Demo("Editor", "A collaborative text editor with live cursors.", True),
    "analytics": Demo("Analytics", "Live traffic statistics for a simulated shop."),
    "answer": Demo("Answer", "A job streams its answer word by word, through reloads and retries."),
}


class DemoPage:
    """Serves the HTML page of one demo.

    The page has an inline script, its import map. The Content-Security-Policy permits that script through a nonce,
    which is generated for each response.
    """

    def __init__(self, settings: Settings, path: str):
        self._demo = DEMOS[path]
        self._connect = settings.connect
        imports, self._scripts = modules.import_map(settings.modules)
        self._text = Template(_text(FRAME))
        self._values = {
            "title": self._demo.name,
            "script": f"/page/{path}.js",
            "links": "".join(_link(name, name == path) for name in DEMOS),
            "connect": html.escape(self._connect),
            "imports": json.dumps(imports),
        }

    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        nonce = secrets.token_urlsafe(16)
        overrides = {
            "script_src": " ".join(("'self'", f"'nonce-{nonce}'", *self._scripts)),
            "style_src": f"'self' 'nonce-{nonce}'",
            "connect_src": " ".join(("'self'", *_origins(self._connect))),
        }
        if self._demo.sets_styles:
            overrides["style_src_attr"] = "'unsafe-inline'"
        _send_html(resp, self._text.substitute(self._values, nonce=nonce), pages.policy(**overrides))


class Home:
    """Serves the home page, which lists the demos and needs no JavaScript."""

    def __init__(self) -> None:
        cards = "".join(
            f'<li><a class="card demo" href="/{path}"><h2>{demo.name}</h2><p>{demo.description}</p></a></li>'
            for path, demo in DEMOS.items()
        )
        self._text = Template(_text(HOME)).substitute(cards=cards, links="".join(_link(name, False) for name in DEMOS))

    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        _send_html(resp, self._text, pages.policy())


class StaticFiles:
    """Serves the scripts, styles and images under `/page/`."""

    def __init__(self) -> None:
        self._files = {name: file.read_bytes() for name, file in pages.static_files(PACKAGE).items()}

    def on_get(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        if name not in self._files:
            raise falcon.HTTPNotFound
        resp.content_type = f"{pages.TYPES[pages.extension(name)]}; charset=utf-8"
        resp.data = self._files[name]
        resp.cache_control = ["no-cache"]


def add_routes(app: falcon.App[Any, Any], settings: Settings) -> None:
    """Register the routes of the pages and their static files."""
    app.add_route("/", Home())
    app.add_route("/page/{name}", StaticFiles())
    for path in DEMOS:
        app.add_route(f"/{path}", DemoPage(settings, path))
    if settings.modules is not None:
        app.add_static_route(modules.LOCAL.rstrip("/"), str(settings.modules.resolve()))


def _text(name: str) -> str:
    return pages.static_files(PACKAGE)[name].read_text()


def _link(path: str, is_current: bool) -> str:
    return f'<a href="/{path}"{" aria-current=page" * is_current}>{DEMOS[path].name}</a>'


def _send_html(resp: falcon.Response, text: str, policy: str) -> None:
    resp.content_type = "text/html; charset=utf-8"
    resp.text = text
    resp.set_header("Content-Security-Policy", policy)


def _origins(connect: str) -> tuple[str, ...]:
    """Return the HTTP and WebSocket origins of the URL `connect`."""
    if not connect:
        return ()
    url = urlsplit(connect)
    return f"{url.scheme}://{url.netloc}", f"{url.scheme.replace('http', 'ws')}://{url.netloc}"
