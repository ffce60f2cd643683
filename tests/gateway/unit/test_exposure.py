"""The list of routes that need no credentials, and the changes that enlarge it."""

import pytest

from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.exposure import describe_public_routes, find_exposures
from fastcore_services.gateway.config.model import Gateway

HEAD = f"""\
auth: {{providers: {{a: {{api_keys: {{keys: [{{sha256: '{"0" * 64}', subject: ann}}]}}}}}}}}
upstreams: {{u: {{targets: [a:1]}}}}
defaults: {{upstream: u}}
"""


def load(routes: str) -> Gateway:
    loaded = load_settings(text=f"{HEAD}routes: {routes}", environ={"HIDDEN": "hunter2"})
    assert loaded.settings is not None, loaded.problems
    return loaded.settings


def test_routes_that_need_no_credentials_are_listed_without_secrets() -> None:
    settings = load("""
- {path: /closed, auth: a}
- {path: /inside, internal: true}
- {path: /denied, respond: {status: 403}}
- {path: /optional, auth: {providers: a, required: false}, methods: [GET, PUT]}
- {name: office, path: /office, ip_filter: {allow: 10.0.0.0/8}}
- {exact: "/${HIDDEN}", headers: {X-Secret: hunter2}}
- {path: /group, ip_filter: {allow: 10.0.0.0/8}, routes: []}
""")
    optional, office, hidden = describe_public_routes(settings)
    assert optional == "#3 (path /optional, methods GET|PUT)"
    assert office == "office (path /office), behind an IP filter"
    assert "X-Secret" in hidden and "hunter2" not in hidden


@pytest.mark.parametrize(
    ("before", "after", "exposure"),
    [
        ("[]", "[{path: /a}]", "#0 (path /a)"),
        ("[{path: /a, auth: a}]", "[{path: /a}]", "#0 (path /a)"),
        ("[{path: /a, auth: a}]", "[{path: /a, auth: {providers: a, required: false}}]", "#0 (path /a)"),
        ("[{path: /a, internal: true}]", "[{path: /a}]", "#0 (path /a)"),
        ("[{path: /a, hooks: {on_request: 'os:getcwd'}}]", "[{path: /a}]", "#0 (path /a)"),
        ("[{path: /a, ip_filter: {allow: 10.0.0.1}}]", "[{path: /a, ip_filter: {allow: 0.0.0.0/0}}]", "#0 (path /a)"),
        ("[{path: /a}]\nip_filter: {deny: 10.0.0.1}", "[{path: /a}]", "#0 (path /a)"),
        ("[{path: /a, auth: a}, {path: /}]", "[{path: /}]", "#0 (path /), which now takes the requests for path /a"),
        ("[{path: /a, auth: a}, {path: /, methods: GET}]", "[{path: /, methods: GET}]", "requests for path /a"),
        ("[{path: /a, auth: a}, {path: /}]", "[{path: /a, auth: a, methods: GET}, {path: /}]", "requests for path /a"),
        ("[{regex: '/a/[0-9]+', auth: a}, {path: /}]", "[{path: /}]", "requests for regex /a/[0-9]+"),
    ],
)
def test_change_that_opens_requests_names_the_route(before: str, after: str, exposure: str) -> None:
    (found,) = find_exposures(load(before), load(after))
    assert exposure in found


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("[{path: /a}]", "[{path: /b, auth: a}, {name: renamed, path: /a, compress: true}]"),
        ("[{path: /a}, {path: /}]", "[{path: /}]"),
        ("[{path: /a}]", "[{path: /a, ip_filter: {allow: 10.0.0.1}}]"),
        ("[{path: /a, auth: a}, {path: /b}]", "[{path: /b}]"),
        ("[{path: /a, auth: a, routes: [{path: /b}]}, {path: /}]", "[{path: /a, auth: a, routes: []}, {path: /}]"),
    ],
)
def test_change_that_opens_nothing_is_not_reported(before: str, after: str) -> None:
    assert find_exposures(load(before), load(after)) == []
