"""Serves the static files of the web console, which needs no build step.

A UI consists of the shared `index.html`, the shared styles and components in `static`, and the scripts in its package's
`page` directory. The files contain no secrets and need no token; the API requests that they make do. The
Content-Security-Policy allows resources only from the same origin.
"""

import functools
from importlib import resources
from importlib.resources.abc import Traversable
from string import Template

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
TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}


def static_files(package: str) -> dict[str, Traversable]:
    """Return the shared static files and the files in the `page` directory of `package`, by name.

    The package is not imported, because a console also serves the pages of the other services.
    """
    root, *subpackages = package.split(".")
    directories = [resources.files(__package__) / "static", resources.files(root).joinpath(*subpackages, "page")]
    files = {}
    for directory in directories:
        for file in directory.iterdir():
            if extension(file.name) in TYPES:
                files[file.name] = file
    return files


def extension(name: str) -> str:
    """Return the extension of a file name, without the dot."""
    return name.rpartition(".")[2]


def policy(**overrides: str) -> str:
    """Return a Content-Security-Policy value. Keyword arguments override directives, with `_` in place of `-`."""
    rules = POLICY | {name.replace("_", "-"): value for name, value in overrides.items()}
    return "; ".join(f"{name} {value}" for name, value in rules.items())


def endpoints(service: str, prefix: str = "") -> list[Endpoint]:
    """Return the endpoints that serve the web console of `service`: the index at `/`, and other files under `/page/`.

    `prefix` is the path under which the caller serves these endpoints.
    """
    file = resources.files(__package__) / "index.html"
    html = Template(file.read_text()).substitute(service=service, prefix=prefix)
    index = _endpoint("/", "Get the web console, which prompts for the token.", html.encode(), TYPES["html"])
    return [index, *_files(service)]


@functools.cache
def _files(service: str) -> list[Endpoint]:
    endpoints = []
    files = static_files(f"fastcore_services.{service}.control")
    for name, file in sorted(files.items()):
        media_type = TYPES[extension(name)]
        endpoints.append(
            _endpoint(f"/page/{name}", "Get a static file of the web console.", file.read_bytes(), media_type)
        )
    return endpoints


def _endpoint(path: str, summary: str, text: bytes, media_type: str) -> Endpoint:
    def respond(req: falcon.Request, resp: falcon.Response) -> None:
        resp.content_type = f"{media_type}; charset=utf-8"
        resp.data = text
        resp.set_header("Content-Security-Policy", policy())

    return Endpoint(path, summary, respond, media_type, {"type": "string"}, needs_token=False)
