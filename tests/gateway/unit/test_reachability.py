"""`fastcore check` reports routes that other routes hide, and paths that can never match."""

import pytest

from fastcore_services.gateway.config import load_settings

START = """\
upstreams: {u: {targets: ["127.0.0.1:1"]}}
rate_limits: {strict: {rate: 1, by: [ip]}}
routes:
"""


def check(*routes: str) -> tuple[list[str], list[str]]:
    """Return the errors and the warnings."""
    loaded = load_settings(text=START + "".join(f"  - {{upstream: u, {route}}}\n" for route in routes), environ={})
    return [str(problem) for problem in loaded.problems], loaded.warnings


@pytest.mark.parametrize(
    ("first", "hidden"),
    [
        ("template: '/t/{rest*}'", "path: /t/admin"),
        ("template: '/t/{rest*}'", "regex: '/t/[0-9]+'"),
        ("template: '/t/{rest*}'", "path: /t/admin, methods: [POST], headers: {X-A: {regex: '[0-9]'}}"),
        ("regex: '/t/.*'", "path: /t/admin, query: {a: b}"),
        ("path: /, priority: 1", "exact: /admin, host: '*.a.test'"),
        ("path: /, priority: 1", "regex: '.*[.]php'"),
        ("template: '/t/{id}', priority: 1", "exact: /t/me"),
        ("path: /t, methods: [GET, POST]", "path: /t, methods: [POST]"),
        ("path: /t, priority: 1, headers: {X-A: b}", "path: /t/a, headers: {X-A: b, X-B: c}"),
    ],
)
def test_unreachable_route_is_an_error_if_it_has_a_rate_limit_and_otherwise_a_warning(first: str, hidden: str) -> None:
    errors, [warning] = check(first, hidden)
    assert not errors and "routes[1]: unreachable: its requests go to routes[0]" in warning
    [error], warnings = check(first, f"{hidden}, rate_limits: [strict]")
    assert not warnings and ":5:" in error and "routes[1]: unreachable" in error


def test_route_shadowed_by_several_routes_together_is_reported_as_unreachable() -> None:
    _, [warning] = check("exact: /t", "template: '/t/{rest*}'", "path: /t")
    assert "routes[0] or routes[1]" in warning


def test_config_warns_if_a_route_with_a_path_parameter_shadows_a_rate_limited_route() -> None:
    errors, [warning] = check("template: '/t/{id}'", "path: /t/admin, rate_limits: [strict]")
    assert not errors and "requests for /t/admin itself go to routes[0]" in warning


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("template: '/t/{rest*}'", "path: /t/admin, priority: 1"),
        ("template: '/t/{rest*}'", "path: /t/admin, host: a.test"),
        ("template: '/t/{rest*}'", "regex: '/t/[0-9]+', host: a.test"),
        ("template: '/t/{rest*}', methods: [GET]", "path: /t/admin"),
        ("template: '/t/{rest*}', host: a.test", "path: /t/admin"),
        ("template: '/t/{rest*}', headers: {X-A: {present: false}}", "path: /t/admin"),
        ("template: '/t/{rest*}'", "path: /t"),
        ("regex: '/t/[a-z0-9/]*'", "template: '/t/{id}', priority: -1"),
        ("path: /", "regex: '/t/[0-9]+'"),
        ("path: /t", "path: /t, headers: {X-A: {regex: '[0-9]'}}"),
        ("exact: /t", "path: /t"),
        ("path: /t, methods: [GET]", "path: /t, methods: [HEAD]"),
    ],
)
def test_reachable_route_is_not_reported_as_unreachable(first: str, second: str) -> None:
    assert check(first, f"{second}, rate_limits: [strict]") == ([], [])


@pytest.mark.parametrize(
    ("route", "message"),
    [("regex: '/a%20b'", "matches the decoded path"), ("path: /, rewrite: {add_prefix: /a/..}", "dot segment")],
)
def test_percent_encoding_in_a_route_regex_or_dot_segment_in_a_rewrite_is_a_config_error(
    route: str, message: str
) -> None:
    [error], _ = check(route)
    assert message in error


GUARD = "ip_filter: {allow: [10.0.0.0/8]}"


@pytest.mark.parametrize(
    ("wrong", "right"),
    [
        ("path: /admin/*", "path: '/admin'"),
        ("exact: /admin/**", "path: '/admin'"),
        ("path: /admin*", "regex: '/admin.*'"),
        ("path: /*.sql", r"regex: '/.*\.sql'"),
        ("path: /orders/:id", "template: '/orders/{id}'"),
        ("path: '/orders/<int:id>/'", "template: '/orders/{id}/'"),
        ("template: '/a/{b}/*/c/*'", "template: '/a/{b}/{segment3}/c/{rest*}'"),
        (r"regex: '\.(sql|bak)$'", r"regex: '.*\.(sql|bak)$'"),
        (r"regex: '(?i)[.]sql$'", r"regex: '(?i).*[.]sql$'"),
        ("regex: '^/(internal|debug)'", "regex: '^/(internal|debug).*'"),
        ("regex: '^/internal|^/debug'", "regex: '^/internal.*|^/debug.*'"),
        (r"regex: '/\.env$'", r"regex: '.*/\.env$'"),
        ("regex: '/admin/'", "regex: '.*/admin/.*'"),
        (r"regex: '/\.git'", r"regex: '.*/\.git.*'"),
        ("regex: 'admin'", "regex: '.*admin.*'"),
    ],
)
def test_protected_route_in_the_syntax_of_another_proxy_is_an_error_that_shows_ours(wrong: str, right: str) -> None:
    [error], _ = check("path: /", f"{wrong}, {GUARD}")
    assert f"`{right}`" in error
    assert check("path: /", f"{right}, {GUARD}") == ([], [])


@pytest.mark.parametrize(
    "matcher",
    [
        "path: /v1/jobs:cancel",
        "path: /a/%2A",
        "regex: '^/a$'",
        "regex: '^/a(/.*)?'",
        "regex: '(/v1)?/a|/b'",
        "regex: '/a/.*[.]b$'",
    ],
)
def test_protected_route_that_matches_as_written_is_accepted(matcher: str) -> None:
    assert check("path: /", f"{matcher}, {GUARD}") == ([], [])


@pytest.mark.parametrize(
    ("protected", "opened", "example"),
    [
        ("path: /api/admin", "template: '/api/{kind}/{id}'", "GET /api/admin/1"),
        ("path: /api/admin", "template: '/api/{kind}/export', methods: [POST]", "POST /api/admin/export"),
        ("path: /staff", "regex: '/[a-z]+/[0-9]+'", "GET /staff/1"),
        ("path: /staff", "host: shop.test, path: /", "GET http://shop.test/staff"),
        ("regex: '/staff/.*'", "host: '*.a.test', path: /", "GET http://www.a.test/staff/"),
        ("path: /staff", r"regex: '.*\.(css|js)'", "GET /staff/1.css"),
        ("path: /staff", "path: /, priority: 1, query: {beta: a}", "GET /staff (depending on beta)"),
    ],
)
def test_open_route_that_takes_part_of_a_protected_route_is_a_warning(
    protected: str, opened: str, example: str
) -> None:
    errors, [warning] = check(f"{protected}, {GUARD}", opened)
    assert not errors and f"routes[0]: requests such as {example} reach the same upstream through routes[1]" in warning
    assert check(f"{protected}, {GUARD}, priority: 2", opened) == ([], [])


@pytest.mark.parametrize(
    "opened",
    [
        "path: /api/health",
        "exact: /api",
        "template: '/api/{id}/icon'",
        "regex: '/api/v[12]/status'",
        "path: /api, methods: [GET]",
        "path: /api, host: a.test",
        "path: /",
        "path: /, priority: 1, methods: [OPTIONS]",
        f"path: /, host: a.test, {GUARD}",
    ],
)
def test_deliberate_exception_to_a_protected_route_is_not_reported(opened: str) -> None:
    assert check(f"path: /api, {GUARD}", opened) == ([], [])
