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
