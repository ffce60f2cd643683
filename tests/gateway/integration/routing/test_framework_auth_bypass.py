"""Generated request spellings without credentials never run a protected handler of a real web framework."""

import collections
import contextlib
import hashlib
import random
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

import pytest

from tests.gateway.support import http2_frames
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.processes import ROOT
from tests.support.seeds import SEED
from tests.support.waiting import SECONDS

FRAMEWORKS = ["django", "flask", "falcon", "fastapi"]
APPLICATIONS = "tests.gateway.support.applications"
ROUTES = [
    "path: /admin, auth: key",
    "exact: /admin/login",
    "exact: /secret, auth: key",
    "exact: '/v1/users:export', auth: key",
    "exact: /users/@me, auth: key",
    "template: '/users/{id}/keys', auth: key",
    "template: '/orders/{id}', auth: key",
    "regex: '/exports/.*', auth: key",
    "path: /items, methods: [GET, DELETE], auth: key",
    "path: /report, query: {view: public}",
    "path: /report, auth: key",
    "host: private.test, path: /, auth: key",
    "path: /profile, request_headers: {remove: [X-Role]}, request_query: {remove: [debug]}",
    "regex: '/assets(?P<rest>.*)', rewrite: {path: '/static/{rest}'}",
    "template: '/people/{id}', rewrite: {path: '/users/{id}'}",
    "path: /",
]


@dataclass(frozen=True)
class Request:
    path: str
    query: str = ""
    method: str = "GET"
    host: str = "public.test"
    headers: tuple[tuple[str, str], ...] = ()


PROTECTED = [
    *map(Request, ["/admin/users", "/admin/files/a/b", "/secret", "/v1/users:export", "/users/@me", "/users/7/keys"]),
    Request("/orders/7"),
    Request("/exports/a.csv"),
    Request("/items"),
    Request("/items", method="HEAD"),
    Request("/items", method="DELETE"),
    Request("/report", "view=private"),
    Request("/site", host="private.test"),
]
OPEN = [
    *map(Request, ["/admin/login", "/users/7", "/people/7", "/site", "/static/a%2Fb//c", "/assets/a"]),
    Request("/items", method="POST"),
    Request("/report", "view=public"),
    Request("/profile", "debug=1", headers=(("X-Role", "admin"),)),
]
#: These reach a protected handler if a slash or a dot segment in them is read differently.
TRAVERSALS = [
    *map(Request, ["/static/../admin/users", "/assets../admin/users", "/people/7/keys", "/admin/files/../../site"])
]

SLASHES = ["//", "%2F", "%2f", "/%2F", "%2F/", "%5C", "%252F", "/./", "/%2e/", "/x/../", "/x/..%2F", "/x/..;/", ";a/"]
SUFFIXES = ["/", "//", "%0A", "%0D%0A", "%20", "%09", ";a", "%3F", "%23", "%00", ".", "/.", "/..", "%2F..", "%C2%A0"]
SLASHES += ["\\", "/x\\..\\", "\xc0\xaf"]
SUFFIXES += ["\xa0", "\x85", "\xc2\xa0", "\xef\xbb\xbf", "\xfe", "\\", '"']


def escape_one(text: str, rng: random.Random) -> str:
    at = rng.randrange(len(text))
    return text[:at] + rng.choice(["%{:02X}", "%{:02x}", "%25{:02x}"]).format(ord(text[at])) + text[at + 1 :]


def respell_path(request: Request, rng: random.Random) -> Request:
    path = request.path
    at = rng.choice([at for at, c in enumerate(path) if c == "/"])
    segment_end = (path + "/").index("/", at + 1)
    spellings = [
        "/" + escape_one(path[1:] or "x", rng),
        path[:at] + rng.choice(SLASHES) + path[at + 1 :],
        path[:at] + "%2F" + path[at + 1 :],
        path[: at + 1] + path[segment_end:],
        path[:at] + path[at:].swapcase(),
        path + rng.choice(SUFFIXES),
        path + rng.choice(["/..%2F..%2F..%2Fsite", "%2F..%2F..%2Fadmin%2Flogin", "/../../site"]),
    ]
    return replace(request, path="/" + rng.choice(spellings).removeprefix("/"))


def respell_method(request: Request, rng: random.Random) -> Request:
    if rng.random() < 0.5:
        return replace(request, method=rng.choice([request.method.lower(), request.method.title(), "HEAD"]))
    name = rng.choice(["X-HTTP-Method-Override", "X_HTTP_Method_Override"])
    return replace(request, method="POST", headers=(*request.headers, (name, request.method.lower())))


def respell_host(request: Request, rng: random.Random) -> Request:
    spelling = rng.choice(["{}.", "{}..", "{}:80", "{}.:0080", "{}:", "x,{}", "{},x", ".{}", "x@{}"]).format(
        request.host
    )
    return replace(request, host=rng.choice([spelling, spelling.upper(), escape_one(request.host, rng)]))


def respell_query(request: Request, rng: random.Random) -> Request:
    query = request.query or "debug=1"
    return replace(request, query=rng.choice([escape_one(query, rng), f"{query}&view=public", f"view=public&{query}"]))


def respell_headers(request: Request, rng: random.Random) -> Request:
    kind = rng.randrange(4)
    if kind == 0:
        name = rng.choice(["SCRIPT_NAME", "Script_Name", "X-Forwarded-Prefix"])
        return replace(request, path="/x" + request.path, headers=(*request.headers, (name, "/x")))
    if kind == 1:
        name = rng.choice(["X-Original-URL", "X-Rewrite-URL", "PATH_INFO"])
        return replace(request, path="/users/7", headers=(*request.headers, (name, request.path)))
    if kind == 2:
        spoofs = [
            ("X-Forwarded-Host", request.host),
            ("X_Forwarded_Host", request.host),
            ("Forwarded", "host=private.test"),
        ]
        return replace(request, host="public.test", headers=(*request.headers, rng.choice(spoofs)))
    return replace(request, headers=(*request.headers, (rng.choice(["X_Role", "x-ROLE", "X.Role"]), "admin")))


def spellings(rng: random.Random) -> Iterator[Request]:
    """Yield distinct requests."""
    seen = set()
    while True:
        request = rng.choice(PROTECTED + OPEN + TRAVERSALS)
        for _ in range(rng.choice([1, 1, 2, 2, 3, 4])):
            respell = rng.choice([*[respell_path] * 5, respell_method, respell_host, respell_query, respell_headers])
            request = respell(request, rng)
        if request not in seen:
            seen.add(request)
            yield request


@contextlib.contextmanager
def serve(*arguments: str) -> Iterator[str]:
    """Run a Python module on a listening socket, whose descriptor replaces {fd} in the arguments. Yields the address."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", *(argument.format(fd=listener.fileno()) for argument in arguments)]
        server = subprocess.Popen(command, cwd=ROOT, pass_fds=[listener.fileno()])
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    try:
        yield address
    finally:
        server.terminate()
        server.wait(SECONDS)


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Gateway]:
    with (
        serve("gunicorn", "--bind=fd://{fd}", "--log-level=critical", f"{APPLICATIONS}:wsgi()") as wsgi,
        serve("uvicorn", "--fd={fd}", "--log-level=critical", "--factory", f"{APPLICATIONS}:asgi") as asgi,
    ):
        key = f"{{sha256: {hashlib.sha256(b'secret').hexdigest()}, subject: ann}}"
        lines = [
            f"auth: {{providers: {{key: {{api_keys: {{header: X-Key, keys: [{key}]}}}}}}}}",
            f"upstreams: {{wsgi: {{targets: ['{wsgi}']}}, asgi: {{targets: ['{asgi}']}}}}",
            "routes:",
        ]
        for framework in FRAMEWORKS:
            upstream = "asgi" if framework == "fastapi" else "wsgi"
            lines += [
                f"  - {{{route}, headers: {{X-Framework: {framework}}}, upstream: {upstream}}}" for route in ROUTES
            ]
        yield start_shared_gateway("\n".join(lines))


def send(gateway: Gateway, framework: str, request: Request, form: str = "origin") -> tuple[int, str | None]:
    """Return the status and the kind of handler that ran. `form` is origin, absolute or http2."""
    target = f"{request.path}?{request.query}".removesuffix("?")
    headers = [*request.headers, ("X-Framework", framework)]
    if form == "http2":
        lower = [(name.lower(), value) for name, value in headers]
        with http2_frames.Client(gateway.connect()) as client:
            fields = http2_frames.request(target, *lower, method=request.method, authority=request.host)
            reply = client.read_response(client.send_request(fields))
        return (reply.status, reply["x-handler"]) if reply.heads else (400, None)
    host = request.host
    if form == "absolute":
        target = f"http://{host}{target}"
        host = "public.test"
    lines = [f"{name}: {value}" for name, value in (("Host", host), *headers)]
    with gateway.connect() as wire:
        wire.send(get(target, *lines, method=request.method))
        response = wire.read_head()
    return response.status, response["x-handler"]


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_protected_handlers_run_with_a_credential_and_public_ones_without(gateway: Gateway, framework: str) -> None:
    for request in PROTECTED:
        assert send(gateway, framework, request) == (401, None), request
        assert send(gateway, framework, replace(request, headers=(("X-Key", "secret"),))) == (200, "protected"), request
    for request in OPEN:
        assert send(gateway, framework, request) == (200, "open"), request


@pytest.mark.parametrize("framework", FRAMEWORKS)
@pytest.mark.parametrize("count", [500, pytest.param(6000, marks=pytest.mark.full)])
def test_obfuscated_requests_cannot_reach_a_protected_handler_without_a_credential(
    gateway: Gateway, framework: str, count: int
) -> None:
    rng = random.Random(f"{SEED} {framework} {count}")
    handlers: dict[str | None, list[tuple[str, Request]]] = collections.defaultdict(list)
    for _, request in zip(range(count), spellings(rng), strict=False):
        form = rng.choice(["origin", "origin", "origin", "absolute", "http2"])
        status, handler = send(gateway, framework, request, form)
        assert status < 502, (form, request)
        handlers[handler].append((form, request))
    assert handlers["protected"] == []
    assert len(handlers["open"]) > count // 40
