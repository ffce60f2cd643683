"""Validation of `static` and `rewrite.location` (G32)."""

import pytest

from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.static import Static


def config(route: str) -> str:
    return f"upstreams: {{u: {{targets: [a:1]}}}}\nroutes: [{{{route}}}]"


@pytest.mark.parametrize(
    ("route", "message"),
    [
        ("path: /, static: {}", "exactly one of directory and file"),
        ("path: /, static: ''", "must be a path"),
        ("path: /, static: /dev/null", "must be a directory"),
        ("exact: /a, static: /usr", "must be a regular file"),
        ("path: /, static: {file: a, index: b}", "index has no effect"),
        ("path: /, static: {directory: ., index: ../a}", "must be a file name"),
        ("path: /, static: {directory: ., fallback: /a/../../b}", "must be a file in the directory"),
        ("path: /, static: {directory: ., types: {.js: a/b}}", "without a dot"),
        ('path: /, static: {directory: ., cache_control: "a\\nb"}', "must be a header value"),
        ("path: /, static: ., respond: a", "static conflicts with respond"),
        ("path: /, static: ., cache: true", "cache has no effect without an upstream"),
        ("path: /, static: {directory: ., fallback: a}, upstream: u", "fallback cannot be combined"),
        ("path: /, static: ., upstream: u, response_json: {remove: /a}", "files bypass it"),
        ("path: /, upstream: u, rewrite: {location: {from: a, to: /}}", "must be a percent-encoded path"),
        ("path: /, upstream: u, rewrite: {location: [{from: /, to: //a}]}", "must be a percent-encoded path"),
        ("path: /, upstream: u, rewrite: {location: [{from: /, to: /a, form: /}]}", "did you mean from?"),
    ],
)
def test_invalid_route_is_rejected_with_its_line(route: str, message: str) -> None:
    [problem] = map(str, load_settings("g.yaml", text=config(route), environ={}).problems)
    assert problem.startswith("g.yaml:2:")
    assert message in problem


def test_only_extensions_known_from_nginx_get_a_type_that_can_run_scripts() -> None:
    types = Static(directory=".").media_types()
    active = {extension for extension, name in types if name.endswith(("/html", "/xml", "+xml", "/rfc822"))}
    assert active == {"atom", "htm", "html", "rss", "svg", "xhtml", "xml"}


def test_missing_directory_is_a_warning() -> None:
    loaded = load_settings("g.yaml", text=config("path: /, static: /no/such/directory"), environ={})
    assert not loaded.problems
    assert "cannot serve /no/such/directory" in loaded.warnings[0]
