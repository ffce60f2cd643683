"""A group's access checks apply to every request under its prefix, and a reload that opens routes says so."""

import contextlib
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.gateway.support.config_api import put
from tests.gateway.support.echo import echo_requests, echoed
from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.http1 import Message, get
from tests.support.issuers import DIGEST, KEY
from tests.support.upstream import RawUpstream

OFFICE = "127.9.0.1"
STAFF = f"X-API-Key: {KEY}"
EXPOSED = "makes more reachable without credentials: "
ROUTES = """
- {path: /office, upstream: app, ip_filter: {allow: 127.9.0.0/16}, routes: [{path: /users}]}
- {path: /admin, upstream: app, auth: staff, routes: [{path: /users, methods: GET}, {exact: /open, auth: false}]}
- {path: /empty, upstream: app, auth: staff, routes: []}
- {path: /unincluded, upstream: app, auth: staff, include: none-*.yaml}
- {path: /scoped, upstream: app, auth: staff, routes: [{path: /inner, auth: {scopes: root}, routes: []}, {path: /}]}
- {path: /other, upstream: other, auth: staff, routes: [{template: "/{id}", methods: [GET, POST]}]}
- {path: /hidden, upstream: app, internal: true, routes: [{path: /files}]}
- {host: staff.test, upstream: app, auth: staff, routes: [{path: /users}]}
- {auth: staff, upstream: app, routes: [{path: /bundled}]}
- path: /hooked
  upstream: app
  hooks: {on_request: "hook_functions:require_pass", on_response: "hook_functions:sign", request_body: 1KB}
  request_headers: {remove: X-Forged-Pass}
  routes:
  - {exact: /report, redirect: "/files/report?signature=secret"}
  - {exact: /text, respond: secret}
  - {exact: /open, respond: open, hooks: false}
- {path: /, upstream: app}
"""


def settings(upstream: RawUpstream, routes: str) -> str:
    return f"""
hooks: {{directory: {HOOKS_DIRECTORY}}}
auth: {{providers: {{staff: {{api_keys: {{keys: [{{sha256: '{DIGEST}', subject: ann}}]}}}}}}}}
upstreams: {{app: {{targets: '{upstream.address}'}}, other: {{targets: '{upstream.address}'}}}}
routes: {routes}
"""


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Gateway]:
    with contextlib.closing(RawUpstream().serve(echo_requests)) as upstream:
        yield start_shared_gateway(settings(upstream, ROUTES))


def send(gateway: Gateway, request: bytes, source: str = "") -> Message:
    with gateway.connect(source) as client:
        client.send(request)
        return client.read_response()


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (get("/office/export"), 403),
        (get("/office"), 403),
        (get("/admin/export"), 401),
        (get("/%61dmin//export"), 401),
        (get("/ADMIN/export"), 400),
        (get("/admin/users", method="DELETE"), 401),
        (get("/empty/users"), 401),
        (get("/unincluded/users"), 401),
        (get("/scoped/inner/x", STAFF), 403),
        (get("/other/1/2"), 401),
        (get("/hidden/x"), 404),
        (get("/export", "Host: staff.test"), 401),
        (get("/hooked/x"), 403),
    ],
)
def test_request_that_matches_no_member_must_pass_the_checks_of_the_group(
    gateway: Gateway, request_: bytes, status: int
) -> None:
    assert send(gateway, request_).status == status


def test_admitted_request_is_forwarded_if_an_enclosing_route_leads_to_the_same_upstream(gateway: Gateway) -> None:
    assert echoed(send(gateway, get("/office/export"), OFFICE)).target == "/office/export"
    forwarded = echoed(send(gateway, get("/admin/export", STAFF)))
    assert forwarded.target == "/admin/export" and forwarded["x-api-key"] is None


def test_admitted_request_does_not_reach_an_upstream_that_only_the_members_expose(gateway: Gateway) -> None:
    assert send(gateway, get("/other/1/2", STAFF)).status == 404
    refused = send(gateway, get("/other/1", STAFF, method="DELETE"))
    assert refused.status == 405 and refused["allow"] == "GET, HEAD, POST"


def test_rest_of_a_prefix_does_not_allow_an_overridden_method(gateway: Gateway) -> None:
    assert send(gateway, get("/other/1", STAFF, "X-HTTP-Method-Override: DELETE")).status == 400


def test_member_still_accepts_an_encoded_slash_in_a_parameter(gateway: Gateway) -> None:
    assert send(gateway, get("/other/a%2Fb", STAFF)).status == 200


@pytest.mark.parametrize("path", ["/admin/open", "/administration", "/elsewhere", "/hooked/open"])
def test_open_members_and_paths_outside_the_prefixes_stay_public(gateway: Gateway, path: str) -> None:
    assert send(gateway, get(path)).status == 200


@pytest.mark.parametrize(("path", "status"), [("/hooked/report", 302), ("/hooked/text", 200)])
def test_inherited_request_hook_runs_before_a_direct_response(gateway: Gateway, path: str, status: int) -> None:
    assert send(gateway, get(path)).status == 403
    assert send(gateway, get(path, "X-Forged-Pass: 1")).status == 403, "the hook sees the edited request"
    assert send(gateway, get(path, "X-Pass: 1")).status == status
    assert send(gateway, get(path, "X-Pass: 1", "Content-Length: 2", method="POST") + b"ab").status == status


def test_prefix_stays_protected_when_its_included_file_is_removed(
    start_gateway: Callable[..., Gateway], upstream: RawUpstream, tmp_path: Path
) -> None:
    (tmp_path / "admin.d").mkdir()
    (tmp_path / "admin.d/a.yaml").write_text("- {path: /, name: all}\n")
    routes = "[{path: /admin, auth: staff, upstream: app, include: admin.d/*.yaml}, {path: /, upstream: app}]"
    gateway = start_gateway(settings(upstream, routes))
    assert send(gateway, get("/admin/users")).status == 401
    (tmp_path / "admin.d/a.yaml").unlink()
    gateway.wait_log("configuration 2 is active")
    assert send(gateway, get("/admin/users")).status == 401


def test_each_kind_of_reload_warns_once_about_the_routes_that_it_opens(
    start_gateway: Callable[..., Gateway], upstream: RawUpstream
) -> None:
    def with_open(*names: str, more: str = "") -> str:
        entries = [
            f"{{name: {name}, path: /{name}, upstream: app, auth: {'false' if name in names else 'staff'}}}"
            for name in ("edited", "put", "signalled")
        ]
        return settings(upstream, f"[{', '.join(entries)}]") + more

    gateway = start_gateway(with_open(), workers=2, token=True)
    gateway.write(with_open("edited"))
    gateway.wait_log(f"{EXPOSED}edited (path /edited)")
    unwatched = "watch_files: false\n"
    gateway.write(with_open("edited", more=unwatched))
    gateway.wait_log("reload complete")
    gateway.write(with_open("edited", "signalled", more=unwatched))
    gateway.process.send_signal(signal.SIGHUP)
    gateway.wait_log(f"{EXPOSED}signalled (path /signalled)")
    gateway.wait_log("reload complete", times=2)
    assert put(gateway, with_open("edited", "put", "signalled"))[0] == 200
    gateway.wait_log(f"{EXPOSED}put (path /put)")
    assert sum(EXPOSED in line for line in gateway.log) == 3
