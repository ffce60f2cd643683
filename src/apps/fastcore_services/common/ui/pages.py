"""Pages in the browser, which run as they are: no build step.

Each has a folder of its own, `page`, with an `index.html`; what all of them are made of (looks, charts, dialogs) lies
in `page/`. They hold nothing secret, so they need no token; what they show they ask for with it. Only scripts and
styles of this address may run, and nothing is loaded from another.
"""

from importlib import resources
from importlib.resources.abc import Traversable

import falcon

from fastcore_services.common.control.openapi import Endpoint

POLICY = {
    "default-src": "'none'",
    "script-src": "'self'",
    "style-src": "'self'",
    "img-src": "'self'",
    "connect-src": "'self'",
    "base-uri": "'none'",
    "form-action": "'none'",
    "frame-ancestors": "'none'",
    "require-trusted-types-for": "'script'",
}
INDEX = "index.html"
TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}


def parts(package: str) -> dict[str, Traversable]:
    """Files by name: those of the package's folder `page`, and those all pages share."""
    folders = [resources.files(__package__) / "static", resources.files(package) / "page"]
    return {file.name: file for folder in folders for file in folder.iterdir() if kind(file.name) in TYPES}


def kind(name: str) -> str:
    return name.rpartition(".")[2]


def policy(**changes: str) -> str:
    """Content-Security-Policy. changes: by directive, with `_` for `-`; they replace ours."""
    rules = POLICY | {name.replace("_", "-"): value for name, value in changes.items()}
    return "; ".join(f"{name} {value}" for name, value in rules.items())


def endpoints(package: str) -> list[Endpoint]:
    """Of a control plane: its page at `/`, and the parts under `/page/`."""
    return [
        _endpoint("/", "The pages, which ask for the token themselves.", file)
        if name == INDEX
        else _endpoint(f"/page/{name}", "A part of the pages.", file)
        for name, file in sorted(parts(package).items())
    ]


def _endpoint(path: str, summary: str, file: Traversable) -> Endpoint:
    text, media_type = file.read_bytes(), TYPES[kind(file.name)]

    def answer(req: falcon.Request, resp: falcon.Response) -> None:
        resp.content_type, resp.data = f"{media_type}; charset=utf-8", text
        resp.set_header("Content-Security-Policy", policy())

    return Endpoint(path, summary, answer, media_type, {"type": "string"}, needs_token=False)
