"""Validation of listeners, of routes by scheme and listener, and of `https_redirect` (G31)."""

import pytest

from fastcore_services.gateway.config import load_settings

ACME = "tls: {listen: ':2', acme: {domains: a.test, agree_to_terms: true, storage: /tmp/certificates}}\n"
START = """\
listen: [{address: ':1', name: a}, {address: ':2', name: b, behind_tls: true}]
upstreams: {u: {targets: ["127.0.0.1:1"]}}
routes:
"""


@pytest.mark.parametrize(
    ("routes", "message"),
    [
        (["path: /, scheme: http, priority: 1", "path: /x"], ""),
        (["path: /, listeners: a, priority: 1", "path: /x, listeners: [a, b]"], ""),
        (["path: /", "path: /, listeners: a"], ""),
        (["path: /, scheme: https, priority: 1", "path: /x, listeners: b"], "routes[1]: unreachable"),
        (["path: /, scheme: http", "path: /, listeners: b", "path: /"], "routes[2]: unreachable"),
        (["path: /, listeners: [a, b]", "path: /, listeners: [b, a]"], "have the same rules"),
        (["path: /, listeners: c"], "routes[0].listeners: unknown listener 'c'"),
        (["path: /, listeners: a, scheme: https"], "no listener of this route serves https"),
        (["path: /ops, listeners: a", "path: /"], "reach the same upstream through routes[1]"),
    ],
)
def test_route_checks_consider_scheme_and_listener(routes: list[str], message: str) -> None:
    loaded = load_settings(text=START + "".join(f"  - {{upstream: u, {route}}}\n" for route in routes), environ={})
    found = "".join(map(str, [*loaded.problems, *loaded.warnings]))
    assert message in found and bool(found) == bool(message), found


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("https_redirect: true", "every request would be redirected"),
        ("listen: [{address: ':1', proxy_protocol: true}]", "listen[0].proxy_protocol: trusted_proxies must"),
        (START + "- {path: /, listeners: a, upstream: u}\nhttps_redirect: true", "add `scheme: http`"),
        ("listen: [{address: ':1'}, ':1']", "collides"),
        (ACME.replace("a.test", "'*.a.test'"), "wildcards and IP addresses are not supported"),
        (ACME.replace("true", "false"), "set agree_to_terms: true"),
        (ACME.replace("/tmp", "/dev/null"), "tls.acme.storage: cannot write to /dev/null"),
        (ACME.replace("listen: ':2', ", ""), "tls.listen must have an address"),
        (ACME.replace("acme:", "ca_file: /missing, acme:"), "/missing"),
        (ACME + "listen: []", "port 80"),
    ],
)
def test_listener_settings_that_cannot_work_are_rejected(text: str, message: str) -> None:
    (problem,) = load_settings(text=text, environ={}).problems
    assert message in str(problem)
