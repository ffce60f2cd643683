"""The pages: one frame, in which a script of `page/` shows each demo."""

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
FRAME, HOME = "frame.html", "home.html"


class Demo(NamedTuple):
    name: str
    about: str
    sets_styles: bool = False
    """Scripts of others set `style` attributes there."""


DEMOS = {
    "chat": Demo("Chat", "Rooms, who is there, and what was said while you were away."),
    "editor": Demo("Editor", "One text, many hands: you see where the others write.", True),
    "analytics": Demo("Analytics", "A shop's visitors, counted as they come."),
}


class Frame:
    """A demo's page. Its import map stands in the document, as it must, and has a number that is good once (CSP3)."""

    def __init__(self, settings: Settings, path: str):
        self._demo, self._connect = DEMOS[path], settings.connect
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
        changes = {
            "script_src": " ".join(("'self'", f"'nonce-{nonce}'", *self._scripts)),
            "style_src": f"'self' 'nonce-{nonce}'",
            "connect_src": " ".join(("'self'", *_origins(self._connect))),
        }
        if self._demo.sets_styles:
            changes["style_src_attr"] = "'unsafe-inline'"
        _answer(resp, self._text.substitute(self._values, nonce=nonce), pages.policy(**changes))


class Home:
    """What there is to try. Needs no script."""

    def __init__(self) -> None:
        cards = "".join(
            f'<li><a class="card demo" href="/{path}"><h2>{demo.name}</h2><p>{demo.about}</p></a></li>'
            for path, demo in DEMOS.items()
        )
        self._text = Template(_text(HOME)).substitute(cards=cards, links="".join(_link(name, False) for name in DEMOS))

    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        _answer(resp, self._text, pages.policy())


class Parts:
    """Scripts, styles and pictures, under `/page/`."""

    def __init__(self) -> None:
        self._files = {name: file.read_bytes() for name, file in pages.parts(PACKAGE).items()}

    def on_get(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        if name not in self._files:
            raise falcon.HTTPNotFound
        resp.content_type, resp.data = f"{pages.TYPES[pages.kind(name)]}; charset=utf-8", self._files[name]
        resp.cache_control = ["no-cache"]


def add_routes(app: "falcon.App[Any, Any]", settings: Settings) -> None:
    app.add_route("/", Home())
    app.add_route("/page/{name}", Parts())
    for path in DEMOS:
        app.add_route(f"/{path}", Frame(settings, path))
    if settings.modules is not None:
        app.add_static_route(modules.LOCAL.rstrip("/"), str(settings.modules.resolve()))


def _text(name: str) -> str:
    return pages.parts(PACKAGE)[name].read_text()


def _link(path: str, is_here: bool) -> str:
    return f'<a href="/{path}"{" aria-current=page" * is_here}>{DEMOS[path].name}</a>'


def _answer(resp: falcon.Response, text: str, policy: str) -> None:
    resp.content_type, resp.text = "text/html; charset=utf-8", text
    resp.set_header("Content-Security-Policy", policy)


def _origins(connect: str) -> tuple[str, ...]:
    """For requests and WebSocket connections."""
    if not connect:
        return ()
    place = urlsplit(connect)
    return f"{place.scheme}://{place.netloc}", f"{place.scheme.replace('http', 'ws')}://{place.netloc}"
