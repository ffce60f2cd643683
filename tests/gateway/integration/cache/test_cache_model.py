"""Random traffic through a gateway with the cache on, compared with the same gateway with the cache off.

The upstream's response depends on the URL as it sees it and on the headers that it names in Vary. It also reports when it
was generated, so a response that is older than a purge or a write that covers it is detected. Like real
frameworks, it validates some resources by a Last-Modified that all users share, and omits headers from its 304 responses.
"""

import collections
import contextlib
import gzip
import hashlib
import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from urllib.parse import unquote

import pytest

from tests.gateway.support.cache_users import ANN, AUTH, BOB
from tests.gateway.support.config_api import post
from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.seeds import SEED
from tests.support.upstream import RawUpstream

PROXY = "127.0.0.2"
CACHE = ", cache: {default_ttl: 10m}"
PER_USER_CACHE = ", cache: {default_ttl: 10m, per_user: true}"
ROUTES = {
    "plain": "upstream: a",
    "auth": "upstream: a, auth: {providers: users, required: false}",
    "set": 'upstream: a, auth: users, request_headers: {set: {X-Session: "{user}"}, remove: [Accept-Language]}',
    "query": 'upstream: a, auth: users, request_query: {set: {who: "{user}"}}, rewrite: {strip_prefix: /query}',
    "session": 'upstream: a, hooks: {on_request: "hook_functions:check_session", timeout: 1m}',
    "tenant": 'upstream: a, hooks: {on_request: "hook_functions:select_tenant", timeout: 1m}',
    "user": "upstream: a, auth: {providers: users, required: false}",
    "split": 'split: {shares: [a, b], by: "header:X-Tenant"}',
    "edited": 'upstream: a, auth: users, response_headers: {set: {X-For: "{user}"}}, cors: {origins: ["https://o.test"]}',
}
VARY = ("X-User", "X-Session", "Accept-Language", "Authorization")
#: The caching headers of each resource.
RESOURCES = {
    "shared": "Cache-Control: s-maxage=600",
    "fresh": "Cache-Control: max-age=600, stale-if-error=600",
    "validated": "Cache-Control: s-maxage=0",
    "stale": "Cache-Control: public, max-age=9, stale-if-error=600, stale-while-revalidate=600\r\nAge: 10",
    "replaced": "Cache-Control: public, max-age=9, stale-while-revalidate=600\r\nAge: 10",
    "private": "Cache-Control: private, max-age=600\r\nCDN-Cache-Control: max-age=600, &",
    "silent": "X-Nothing: 1",
    "dated": "Cache-Control: s-maxage=600",
    "expired": "Cache-Control: public, max-age=0",
    "uncertain": "Cache-Control: public, no-cache",
}
#: These depend on Cookie without naming it in Vary, and do not declare that they may be reused.
PERSONAL = ("private", "silent", "expired", "uncertain")
#: These have Last-Modified in place of an ETag.
DATED = ("dated", "expired")
#: The ETag of these is a version number, and so is the same for all users.
VERSIONED = ("uncertain",)
LAST_MODIFIED = "Mon, 01 Jan 2024 00:00:00 GMT"
TAGS = [f"tag-{number}" for number in range(20)]
COMPARED = ("Content-Encoding", "Content-Range", "ETag", "Last-Modified", "X-For", "Access-Control-Allow-Origin")


class Origin:
    def __init__(self) -> None:
        self.step = 0
        self.failing = False

    def handler(self, name: str) -> Callable[[Wire], None]:
        def serve(wire: Wire) -> None:
            while True:
                request = wire.read_request()
                response = self._respond(name, request)
                wire.send(response[: response.index(b"\r\n\r\n") + 4] if request.start[:4] == "HEAD" else response)

        return serve

    def _respond(self, name: str, request: Message) -> bytes:
        if self.failing:
            return build_response(b"", status="503 Service Unavailable")
        resource = unquote(request.target.partition("?")[0]).rpartition("/")[2]
        used = ["Host", "X-Forwarded-Proto", "X-Forwarded-Host", *VARY]
        used += ["Cookie"] if resource in PERSONAL else []
        body = repr([name, request.target, *(request[header] for header in used)]).encode() * 30
        if resource in DATED:
            validator = "Last-Modified"
            condition = "If-Modified-Since"
            value = LAST_MODIFIED
        elif resource in VERSIONED:
            validator = "ETag"
            condition = "If-None-Match"
            value = '"1"'
        else:
            validator = "ETag"
            condition = "If-None-Match"
            value = f'"{hashlib.sha256(body).hexdigest()}"'
        # Per-user keys must separate the users without help from the upstream.
        vary = [header for header in VARY if header != "X-User" or not request.target.startswith("/user/")]
        lines = [RESOURCES[resource], f"Vary: {', '.join(vary)}", f"{validator}: {value}"]
        lines += ["Content-Type: text/plain", f"Cache-Tag: {','.join(TAGS)},{resource}"]
        if request[condition] == value and resource != "replaced":
            return self._not_modified(lines)
        return build_response(body, *lines, f"X-Step: {self.step}")

    def _not_modified(self, lines: list[str]) -> bytes:
        """Return a 304 in which each of the 200's headers is kept, omitted, or replaced by a middleware's default."""
        defaults = {"Vary": "Accept-Language", "Content-Type": "text/html", "Cache-Tag": "middleware"}
        rng = random.Random(SEED + self.step)
        head = ["HTTP/1.1 304 Not Modified"]
        for line in lines:
            name = line.partition(":")[0]
            head += rng.choice([[line], [], [f"{name}: {defaults[name]}" if name in defaults else line]])
        return "\r\n".join([*head, "", ""]).encode()


@dataclass(frozen=True)
class Request:
    method: str
    target: str
    lines: tuple[str, ...]
    source: str
    url: str
    """The public URL, in the spelling that purges use."""

    def send(self, gateway: Gateway) -> Wire:
        wire = gateway.connect(self.source)
        wire.send(get(self.target, *self.lines, method=self.method))
        return wire

    def response(self, gateway: Gateway) -> Message:
        with self.send(gateway) as wire:
            return wire.read_response(self.method)


def random_request(rng: random.Random, path: str, method: str) -> Request:
    def sometimes(*lines: str) -> list[str]:
        return [rng.choice(lines)] if rng.random() < 0.2 else []

    lines = ["Host: a.test", f"X-Tenant: {rng.choice('15')}"]
    lines += rng.choice([[], [ANN, "Cookie: session=ann"], [BOB, "Cookie: session=bob"]])
    lines += sometimes("Accept-Language: de", "Accept-Language: de\r\nConnection: Accept-Language")
    lines += sometimes("X-Version: 2", "X-User: ann", "X-Session: ann", "Authorization: Basic YTpi")
    lines += sometimes("Accept-Encoding: gzip") + sometimes("Origin: https://o.test", "Origin: https://evil.test")
    lines += sometimes("Cache-Control: no-cache", "Cache-Control: max-stale", "Range: bytes=0-199")
    source = ""
    origin = "http://a.test"
    if rng.random() < 0.25:
        scheme, host = rng.choice([("http", "a.test"), ("https", "a.test"), ("https", "b.test")])
        lines += [f"X-Forwarded-Proto: {scheme}", f"X-Forwarded-Host: {host}"]
        source, origin = rng.choice([(PROXY, f"{scheme}://{host}"), (PROXY, f"{scheme}://{host}"), (source, origin)])
    target = f"{path[:-1]}%{ord(path[-1]):x}" if rng.random() < 0.05 else path
    return Request(method, target, tuple(lines), source, origin + path)


def observed(response: Message) -> tuple[object, ...]:
    body = gzip.decompress(response.body) if response["Content-Encoding"] and response.body else response.body
    is_problem = response["Content-Type"] == "application/problem+json"  # These contain the request's id.
    return (
        response.status,
        response["Content-Type"],
        None if is_problem else body,
        *(response[name] for name in COMPARED),
    )


class Model:
    def __init__(self, cached: Gateway, uncached: Gateway, origin: Origin):
        self.cached = cached
        self.uncached = uncached
        self.origin = origin
        self.purged: dict[str, int] = {}
        """The last step at which each URL, prefix and tag was purged."""
        self.outcomes: collections.Counter[str] = collections.Counter()

    def read(self, requests: list[Request], failing: bool) -> None:
        """Send the requests concurrently, so that some are coalesced."""
        self.origin.failing = failing
        with contextlib.ExitStack() as stack:
            wires = [stack.enter_context(request.send(self.cached)) for request in requests]
            responses = [wire.read_response(request.method) for request, wire in zip(requests, wires, strict=True)]
        self.origin.failing = False
        for request, response in zip(requests, responses, strict=True):
            if not (failing and response.status == 503):
                self._check(request, response)

    def _check(self, request: Request, response: Message) -> None:
        expected = request.response(self.uncached)
        if response.status == 206:  # The upstream ignores Range, as it may.
            whole = gzip.decompress(expected.body) if expected["Content-Encoding"] else expected.body
            assert (expected.status, response.body) == (200, whole[:200]), request
        else:
            assert observed(response) == observed(expected), request
        if step := response["X-Step"]:
            url = request.url
            names = [url, url.rpartition("/")[0] + "/", url.rpartition("/")[2], *TAGS]
            assert int(step) > max(self.purged.get(name, 0) for name in names), request
        status = response["Cache-Status"] or ""
        self.outcomes.update(text for text in ("fwd-status=304", "stale-if-error") if text in status)
        self.outcomes[request.target.split("/")[1]] += "; hit" in status

    def refresh(self, request: Request, others: list[Request]) -> None:
        """Store a response, revalidate it during and after an outage, and then send other clients' requests for it."""
        self.read([request], failing=False)
        for failing in (True, False):
            self.read([replace(request, lines=(*request.lines, "Cache-Control: no-cache"))], failing)
        self.read(others, failing=False)

    def write(self, request: Request) -> None:
        if request.response(self.cached).status == 200:
            self.purged[request.url] = self.origin.step

    def purge(self, kind: str, name: str) -> None:
        assert post(self.cached, "/cache/purge", **{kind: name})[0] == 200
        self.purged[name] = self.origin.step


@pytest.mark.parametrize("steps", [500, pytest.param(4000, marks=[pytest.mark.full, pytest.mark.timeout(600)])])
def test_responses_through_the_cache_are_indistinguishable_from_upstream_responses(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream], steps: int
) -> None:
    rng = random.Random(SEED + steps)
    origin = Origin()
    a, b = (make_upstream().serve(origin.handler(name)).address for name in "ab")
    settings = (
        f"trusted_proxies: [{PROXY}]\nhooks: {{directory: '{HOOKS_DIRECTORY}'}}\ndefaults: {{compress: true}}\n{AUTH}"
        f"upstreams: {{a: {{targets: ['{a}']}}, b: {{targets: ['{b}']}}}}\nroutes:\n"
        f"  - {{path: /plain, headers: {{X-Version: '2'}}, upstream: b, auth: users{CACHE}}}\n"
    ) + "".join(
        f"  - {{path: /{name}, {route}{PER_USER_CACHE if name == 'user' else CACHE}}}\n"
        for name, route in ROUTES.items()
    )
    model = Model(
        start_gateway(settings, workers=2),
        start_gateway(settings.replace(CACHE, "").replace(PER_USER_CACHE, "")),
        origin,
    )
    paths = [f"/{route}/1/2/3/4/5/6/7/{resource}" for route in ROUTES for resource in RESOURCES]
    for _ in range(steps):
        origin.step += 1
        path = rng.choice(paths)
        action = rng.random()
        if action < 0.7:
            methods = rng.choices(["GET", "HEAD"], [9, 1], k=rng.randint(1, 5))
            model.read([random_request(rng, path, method) for method in methods], failing=action < 0.1)
        elif action < 0.9:
            model.refresh(random_request(rng, path, "GET"), [random_request(rng, path, "GET") for _ in range(2)])
        elif action < 0.94:
            model.write(random_request(rng, path, "DELETE"))
        elif action < 0.99:
            url = random_request(rng, path, "GET").url
            model.purge(*rng.choice([("url", url), ("url", url), ("prefix", url.rpartition("/")[0] + "/")]))
        else:
            model.purge("tag", rng.choice([*RESOURCES, TAGS[-1]]))
    for outcome in (*ROUTES, "fwd-status=304", "stale-if-error"):
        assert model.outcomes[outcome] > 0, model.outcomes
    assert model.cached.metrics()["cache_refreshes_total"] > 0
