"""`check` refuses a route outside a group that would serve the group's requests without its access checks."""

from pathlib import Path

import pytest

from fastcore_services.gateway.config import load_settings
from tests.gateway.support.group_files import ENVIRONMENT, HEAD, errors, load

GROUP = "{path: /g, auth: a, upstream: u, routes: [{path: /users}]}"
SITE = "{host: a.test, auth: a, upstream: u, routes: [{path: /}]}"
OPEN_HOST = "{host: a.test, path: /, upstream: u}"


@pytest.mark.parametrize(
    "other",
    [
        "path: /g",
        "template: '/{rest*}'",
        "regex: '/.*\\.json'",
        "regex: '/[a-z/]+\\.csv'",
        "regex: '/[^/]+/[0-9]{4}/(export|print)'",
        "regex: '(?i)/(G|H)/\\d+'",
        "regex: '/[[:alpha:]/]+\\.csv\\z'",
        "regex: '/(?i:G)/[\\x80-\\xff]+'",
        "regex: '/\\pL/\\Q+\\E'",
        "template: '/{a}/{b}'",
        "path: /, priority: 1",
        "path: /, priority: 1, headers: {Cookie: {regex: '.*beta=1.*'}}",
        "path: /, host: a.test",
        "path: /, host: a.test, auth: b",
        "regex: '.*\\.json', auth: b",
    ],
)
def test_open_route_that_would_take_requests_from_a_protected_group_is_an_error(other: str) -> None:
    (found,) = errors(f"routes: [{{path: /g, auth: a, upstream: u, routes: []}}, {{upstream: u, {other}}}]")
    assert "4:10: routes[0]: " in found and "routes[1]" in found and "access checks" in found


@pytest.mark.parametrize("other", ["regex: '.*\\.(css|js)'", "path: /, host: a.test"])
def test_open_route_is_also_an_error_if_a_member_serves_the_whole_prefix(other: str) -> None:
    (found,) = errors(f"routes: [{{path: /g, auth: a, upstream: u, routes: [{{path: /}}]}}, {{upstream: u, {other}}}]")
    assert "routes[0]" in found and "routes[1]" in found and "access checks" in found


@pytest.mark.parametrize("other", ["regex: '/(en|de)/.*'", "regex: '/[a-z]+\\.csv'", "path: /, host: a.test, auth: a"])
def test_route_that_cannot_bypass_a_protected_group_is_accepted(other: str) -> None:
    loaded = load(f"routes: [{{path: /g, auth: a, upstream: u, routes: []}}, {{upstream: u, {other}}}]")
    assert not loaded.problems


@pytest.mark.parametrize("members", ["[]", "[{path: /}]"])
@pytest.mark.parametrize(
    ("own", "other"),
    [("upstream: u", "split: [u, v]"), ("split: [v, u]", "upstream: u"), ("upstream: u", "upstream: alias")],
)
def test_route_that_reaches_the_same_server_in_another_way_is_an_error(members: str, own: str, other: str) -> None:
    head = HEAD.replace("upstreams: {", "upstreams: {alias: {targets: [c:1, a:1]}, ")
    text = f"routes: [{{path: /g, auth: a, {own}, routes: {members}}}, {{host: a.test, path: /, {other}}}]"
    (problem,) = load_settings("g.yaml", text=head + text, environ=ENVIRONMENT).problems
    assert "access checks" in str(problem)


def test_open_regex_is_an_exception_within_a_group_for_the_whole_site() -> None:
    loaded = load("routes: [{path: /, auth: a, upstream: u, routes: [{path: /}]}, {regex: '.*\\.css', upstream: u}]")
    assert not loaded.problems and not loaded.warnings


@pytest.mark.parametrize(
    "routes",
    [
        # A third route takes only some of the requests.
        ["{path: /g, auth: a, upstream: u, routes: [{template: '/{id}'}]}", "{regex: '.*\\.css', upstream: u}"],
        [GROUP, "{host: '*.a.test', path: /, upstream: u}", "{host: www.a.test, path: /, upstream: v}"],
        [GROUP, OPEN_HOST, "{host: a.test, scheme: http, path: /, redirect: 'https://a.test/'}"],
        [GROUP, OPEN_HOST, "{host: a.test, path: /, methods: GET, upstream: v}"],
        [GROUP, "{host: [a.test, b.test], path: /, upstream: u}", "{host: a.test, path: /g, auth: a, upstream: u}"],
        [GROUP.replace("/g", "/%C3%A9"), "{regex: '/../.*css', upstream: u}"],
        # Another route than its remainder serves the rest of the group's prefix.
        [GROUP, "{host: a.test, path: /, auth: b, upstream: u}", "{path: /, auth: a, upstream: u}"],
        [GROUP.replace("{path: /users}", "{path: /, auth: b}"), "{host: a.test, path: /, auth: b, upstream: u}"],
        # The group's own `auth` is incomplete.
        ["{path: /g, auth: {scopes: w}, upstream: u, routes: [{path: /a, auth: a}]}", OPEN_HOST],
        [
            "{path: /g, auth: {scopes: w}, upstream: u, routes: [{path: /a, auth: a}]}",
            "{host: a.test, path: /, auth: a, upstream: u}",
        ],
        # The regex only starts like the prefix.
        [GROUP, "{regex: '/g[a-z]*/[a-z]+[.]css', upstream: u}"],
        # The paths are the same, but the hosts are more.
        [SITE, "{path: /, priority: 1, methods: GET, upstream: u}"],
        [SITE, "{host: '*.test', path: /, priority: 1, upstream: u, headers: {X-Beta: '1'}}"],
        [SITE, "{template: '/{a}/{b}', priority: 1, upstream: u}"],
        # The requests arrive as copies, or at a variant of the application that any client can choose.
        [GROUP, "{host: a.test, path: /, upstream: v, mirror: u}"],
        [GROUP, "{path: /, priority: 1, headers: {X-Canary: '1'}, upstream: v}"],
        [
            "{host: [a.test, b.test], path: /g, auth: a, upstream: u, routes: []}",
            "{host: a.test, path: /, priority: 1, headers: {X-Canary: '1'}, upstream: v}",
        ],
    ],
)
def test_bypass_is_found_whatever_else_is_configured(routes: list[str]) -> None:
    (found,) = errors(f"routes: [{', '.join(routes)}]")
    assert "4:10: routes[0]: routes[1] " in found


@pytest.mark.parametrize(
    "routes",
    [
        [GROUP, OPEN_HOST, "{host: a.test, path: /g, auth: a, upstream: u}"],
        [GROUP.replace("auth", "priority: 1, auth"), OPEN_HOST, "{regex: '.*', upstream: u}"],
        [GROUP, "{host: blog.test, path: /, upstream: v}", "{regex: '.*\\.css', upstream: v}"],
        [GROUP, "{host: blog.test, path: /, headers: {X-Canary: '1'}, upstream: v}"],
        [GROUP, "{path: /, priority: 1, methods: OPTIONS, upstream: u}"],
        [GROUP, "{path: /, upstream: u}", "{template: '/{a}/', host: a.test, upstream: v}"],
        [GROUP, "{exact: /g/health, upstream: u}", "{regex: '/g/[a-z]+\\.css', upstream: u}"],
        [GROUP, "{regex: '/go.*', upstream: u}", "{exact: /, upstream: u}"],
        [GROUP.replace("/g", "/g/h"), "{template: '/{a}/b', upstream: u}", "{template: '/{a}', upstream: u}"],
        [GROUP.replace("auth", "methods: POST, auth"), "{host: a.test, path: /, methods: GET, upstream: u}"],
        [GROUP.replace("auth", "headers: {X-A: '1'}, auth"), "{regex: '.*', headers: {x-a: '2'}, upstream: u}"],
        [GROUP.replace("{path: /users}", "{path: /, respond: {status: 404}}"), "{regex: '.*x', auth: a, upstream: u}"],
        [SITE, "{exact: /health, priority: 1, upstream: u}", "{host: b.test, path: /, priority: 1, upstream: u}"],
        [SITE, "{regex: '.*', upstream: u}"],
        [GROUP.replace("/g", "/g%2Fh"), "{path: /, upstream: u}"],
        [GROUP.replace("/g", "/g/"), "{exact: /g, upstream: u}", "{path: /, upstream: u}"],
        ["{path: /g/, auth: a, upstream: u, routes: [{path: /}]}", "{path: /, upstream: u}"],
    ],
)
def test_routes_that_leave_the_group_its_requests_are_accepted(routes: list[str]) -> None:
    assert not errors(f"routes: [{', '.join(routes)}]")


@pytest.mark.parametrize(("directory", "is_refused"), [("site", True), ("site/private/..", True), ("site/img", False)])
def test_files_of_a_group_count_like_its_servers(tmp_path: Path, directory: str, is_refused: bool) -> None:
    for name in ("private", "img"):
        (tmp_path / "site" / name).mkdir(parents=True)
    group = f"{{path: /private, auth: a, routes: [{{path: /, static: '{tmp_path}/site/private'}}]}}"
    found = errors(f"routes: [{group}, {{regex: '.*\\.pdf', static: '{tmp_path}/{directory}'}}]")
    assert ["access checks" in error for error in found] == [True] * is_refused


def test_regex_that_backtracks_does_not_hold_up_the_check() -> None:
    group = GROUP.replace("/g", "/" + "g" * 60)
    (found,) = errors(f"routes: [{group}, {{regex: '/(.|\\w)*[.]css', upstream: u}}]")
    assert "access checks" in found
