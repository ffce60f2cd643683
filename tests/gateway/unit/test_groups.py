"""Inheritance from `defaults` and groups, included files, and the places that errors and origins name."""

from pathlib import Path
from typing import Any

import pytest

from fastcore_services.common.config import masking
from fastcore_services.common.config.loader import describe_settings
from fastcore_services.common.process import accepted_files
from tests.gateway.support.group_files import errors, load


def routes(text: str, file: str | Path = "g.yaml") -> list[dict[str, Any]]:
    loaded = load(text, file)
    assert not loaded.problems, list(map(str, loaded.problems))
    return [route.model_dump(mode="json", exclude_defaults=True) for route in loaded.settings.routes]


@pytest.mark.parametrize(
    ("outer", "inner", "effective"),
    [
        ("auth: a", "", "auth: a"),
        ("auth: a", "auth: null", "auth: a"),
        ("auth: a", "auth: b", "auth: b"),
        ("auth: a", "auth: false", ""),
        ("auth: a", "auth: '${OFF}'", ""),
        ("auth: a", "auth: {scopes: [w]}", "auth: {providers: a, scopes: [w]}"),
        ("auth: {providers: a, scopes: r}", "auth: b", "auth: {providers: b, scopes: [r]}"),
        ("auth: {providers: a, scopes: r}", "auth: {scopes: [w, r]}", "auth: {providers: a, scopes: [r, w]}"),
        ("auth: {providers: a, scopes: r}", "auth: {scopes: null}", "auth: {providers: a, scopes: r}"),
        ("auth: {providers: a, scopes: r}", "auth: {scopes: []}", "auth: a"),
        ("auth: {providers: a, required: false}", "auth: a", "auth: a"),
        (
            "ip_filter: {allow: 10.0.0.0/8, deny: 10.0.0.1}",
            "ip_filter: {deny: 10.0.0.2}",
            "ip_filter: {allow: 10.0.0.0/8, deny: [10.0.0.1, 10.0.0.2]}",
        ),
        ("rate_limits: slow", "rate_limits: fast", "rate_limits: fast"),
        ("rate_limits: slow", "rate_limits: false", ""),
        ("compress: {gzip: 1}", "compress: true", "compress: {gzip: 1}"),
        ("compress: true", "compress: {gzip: 1}", "compress: {gzip: 1}"),
        ("buffering: false", "buffering: {requests: true}", "buffering: {responses: false}"),
        ("timeouts: {total: 1s}", "timeouts: {first_byte: 2s}", "timeouts: {total: 1s, first_byte: 2s}"),
        ("access_log: false", "access_log: true", ""),
        ("rewrite: {strip_prefix: /a, host: h}", "rewrite: {path: /b}", "rewrite: {path: /b, host: h}"),
        ("rewrite: {path: /b}", "rewrite: {add_prefix: /c}", "rewrite: {add_prefix: /c}"),
        (
            "request_headers: {set: {A: a, B: b, C: c, D: d}, remove: [E, F]}",
            "request_headers: {set: {a: own, D: null, e: own}, remove: c}",
            "request_headers: {set: {B: b, a: own, e: own}, remove: [F, c]}",
        ),
        ("request_headers: {remove: A}", "request_headers: {remove: []}", "request_headers: {remove: A}"),
        ("request_query: {set: {a: x}}", "request_query: {set: {A: y}}", "request_query: {set: {a: x, A: y}}"),
        ("auth: a, cache: {per_user: true}", "auth: false", ""),
        ("cache: true", "response_json: {remove: /a}", "response_json: {remove: /a}"),
    ],
)
@pytest.mark.parametrize(
    "layout",
    [
        "defaults: {%s}\nroutes: [{path: /a, upstream: u, %s}]",
        "routes: [{upstream: u, %s, routes: [{routes: [{path: /a, %s}]}]}]",
    ],
)
def test_route_inherits_the_nearest_policy(layout: str, outer: str, inner: str, effective: str) -> None:
    assert routes(layout % (outer, inner)) == routes(f"routes: [{{path: /a, upstream: u, {effective}}}]")


@pytest.mark.parametrize(
    ("group", "member", "flat"),
    [
        ("path: /api", "path: /users", "path: /api/users"),
        ("path: /api", "path: /", "path: /api"),
        ("path: /api", "name: all", "name: all, path: /api"),
        ("path: /api/", "exact: /x", "exact: /api/x"),
        ("path: /api", "template: '/{id}'", "template: '/api/{id}'"),
        ("path: /v1.0", "regex: '^/a$|^/b$'", r"regex: '/v1\.0(?:/a$|/b$)'"),
        (
            "host: '*.a.test', methods: [GET, PUT]",
            "path: /, host: x.a.test",
            "path: /, host: x.a.test, methods: [GET, PUT]",
        ),
        (
            "host: a.test, headers: {A: a}",
            "path: /, host: [], headers: {B: b}",
            "path: /, host: a.test, headers: {A: a, B: b}",
        ),
    ],
)
def test_conditions_of_a_group_apply_to_its_members(group: str, member: str, flat: str) -> None:
    assert routes(f"routes: [{{upstream: u, {group}, routes: [{{{member}}}]}}]") == routes(
        f"routes: [{{upstream: u, {flat}}}]"
    )


def test_inherited_policy_that_makes_no_sense_for_a_route_is_ignored() -> None:
    redirect, public = routes("""\
defaults: {upstream: u, auth: a, cache: true, compress: true, request_headers: {set: {X-User: "{user}"}}}
routes: [{path: /old, redirect: /new}, {path: /public, auth: false}]
""")
    assert redirect.keys() == {"path", "redirect", "auth"}
    assert public["request_headers"] == {"set": {"X-User": "{user}"}}, "the client's header must still be removed"


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (
            "compress: true",
            "4:1: compress: this is a route policy; to apply it to all routes, write `defaults: {compress:",
        ),
        ("default_rate_limits: slow", "write `defaults: {rate_limits: ...}`"),
        ("buffering: false", "write `defaults: {buffering: ...}`"),
        ("timeouts: {first_byte: 1s}", "write `defaults: {timeouts: {first_byte: ...}}`"),
        ("defaults: {path: /a}", "4:12: defaults.path: path is not a policy"),
        (
            "defaults: {auht: a}\nroutes: [{path: /, upstream: u}]",
            "4:12: defaults.auht: unknown key; did you mean auth?",
        ),
        ("routes: [{auht: a, routes: []}]", "4:11: routes[0].auht: unknown key"),
        (
            "routes: [{auth: c, upstream: u, routes: [{path: /a}, {path: /b}]}]",
            "4:11: routes[0].auth.providers: unknown",
        ),
        ("routes: [{upstream: u, routes: [{path: /a}, {path: b}]}]", "4:46: routes[0].routes[1].path: path 'b' must"),
        ("routes: [{exact: /a, routes: []}]", "exact cannot be set on a group"),
        ("routes: [{path: /a, routes: null}]", "routes[0].routes: expected a list"),
        ("routes: [{scheme: https, routes: [{path: /, scheme: http, upstream: u}]}]", "scheme must not match more"),
        ("routes: [{host: a.test, routes: [{path: /, host: b.test, upstream: u}]}]", "host must not match more"),
        ("routes: [{path: /a, routes: [{regex: '\\.sql$', upstream: u, auth: a}]}]", "must match the whole path"),
        ("routes: " + "[{routes: " * 9 + "[]" + "}]" * 9, "nested deeper than 8 levels"),
        ("defaults: {hooks: {on_request: 'os:getcwd'}}\nroutes: [{path: /, static: .}]", "with `hooks: false`"),
        ("routes: [{path: /, upstream: u, <<: 3}]", "<< must be a mapping"),
    ],
)
def test_error_is_reported_once_where_it_is_written(text: str, error: str) -> None:
    (found,) = errors(text)
    assert error in found


@pytest.mark.parametrize(
    ("others", "group", "remainder"),
    [
        ("{path: /, upstream: u}", "", {"upstream": "u"}),
        ("{path: /, upstream: u, compress: '${OFF}', timeouts: {total: 1s}}", "", {"upstream": "u"}),
        ("", "", {}),
        ("{path: /, upstream: v}", "", {}),
        ("{path: /, upstream: u, methods: GET}", "", {}),
        ("{path: /, upstream: u, auth: b}", "", {}),
        ("{path: /, upstream: u, rate_limits: slow}", "", {}),
        ("{path: /, upstream: u}, {path: /, methods: PUT, respond: {status: 403}}", "", {}),
        ("{path: /, upstream: u}", "rewrite: {strip_prefix: /g}", {}),
        ("{path: /, upstream: u}", "host: a.test", {"host": ["a.test"]}),
        ("{path: /, upstream: v, auth: a}", "", None),
        ("{path: /g, upstream: v, auth: a}", "", None),
        ("{path: /g, respond: {status: 404}}", "", None),
    ],
)
def test_rest_of_a_prefix_is_forwarded_only_if_that_exposes_nothing_new(
    others: str, group: str, remainder: dict[str, Any] | None
) -> None:
    flat = routes(f"routes: [{{path: /g, auth: a, upstream: u, routes: [], {group}}}, {others}]")
    added = flat[others.count("{path") :]
    assert added == ([] if remainder is None else [{"path": "/g", "auth": {"providers": ["a"]}, **remainder}])


@pytest.mark.parametrize(
    ("entries", "remainders"),
    [
        ("{path: /g, auth: a, routes: [{path: /, auth: false}]}", []),
        ("{path: /g, routes: [{path: /a, auth: a}]}", []),
        ("{host: [a.test, b.test], auth: a, routes: [{host: A.test, path: /}]}", [{"host": ["b.test"], "path": "/"}]),
        ("{path: /g, auth: a, routes: [{path: /a}]}, {path: /g, auth: b, routes: [{path: /b}]}", [{"path": "/g"}]),
        ("{path: /g, auth: a, routes: [{template: '/{x}', priority: -1}]}", [{"path": "/g", "priority": -1}]),
        ("{path: /g, auth: a, routes: [{regex: '.*', auth: false}]}", [{"path": "/g"}]),
        ("{path: /g, auth: {scopes: w}, routes: [{path: /a, auth: a}]}, {path: /}", [{"path": "/g"}]),
        ("{path: /g, auth: a, routes: []}, {exact: /g/health}", [{"path": "/g"}]),
    ],
)
def test_rest_of_a_prefix_leaves_the_written_routes_reachable(entries: str, remainders: Any) -> None:
    loaded = load(f"defaults: {{upstream: u}}\nroutes: [{entries}]")
    assert not loaded.problems and not loaded.warnings
    added = [loaded.settings.routes[index] for index in loaded.layout.remainders]
    assert all(route.only_checks for route in added)
    assert [route.model_dump(mode="json", exclude_defaults=True, exclude={"auth"}) for route in added] == remainders


def test_inserted_values_stay_masked_when_they_are_inherited() -> None:
    loaded = load("""\
routes:
  - {path: "/${HIDDEN}", rewrite: {add_prefix: "/${HIDDEN}"}, upstream: u, routes: [{path: /a}, {exact: /b}]}
""")
    assert loaded.settings.routes[1].exact == "/hunter2/b"
    assert "hunter2" not in str([describe_settings(loaded), *map(masking.dump, loaded.settings.routes)])


def test_merge_keys_and_extension_keys_are_accepted() -> None:
    text = """\
x-one: &one {upstream: u, auth: a}
x-two: &two {upstream: v, access_log: false}
routes: [{path: /, auth: b, <<: [*one, *two]}]
"""
    assert routes(text) == routes("routes: [{path: /, upstream: u, auth: b, access_log: false}]")
    assert describe_settings(load(text))["routes[0].access_log"]["origin"] == "g.yaml:5:27"


def write(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(exist_ok=True, parents=True)
        (directory / name).write_text(text)


def test_included_routes_inherit_from_the_entry_and_keep_their_origins(tmp_path: Path) -> None:
    files = {"d/b.yaml": "x-a: 1\npath: /b\ninclude: ../c.yaml", "d/a.yaml": "- {path: /a}", "c.yaml": "- path: /c"}
    write(tmp_path, files | {"d/.hidden.yaml": "[", "d/a.yaml~": "["})
    text = "routes: [{name: all, include: d/*.yaml, upstream: u, auth: a}, {include: d/none-*.yaml}]"
    assert routes(text, tmp_path / "g.yaml")[:2] == routes(
        "routes: [{path: /a, upstream: u, auth: a}, {path: /b/c, upstream: u, auth: a}]"
    )
    origins = load(text, tmp_path / "g.yaml").layout.origins()[1]
    assert (origins[()], origins["auth",]) == (f"{tmp_path}/c.yaml:1:3", f"group all ({tmp_path}/g.yaml:4:54)")


@pytest.mark.parametrize(
    ("pattern", "content", "error"),
    [
        ("a.yaml", "- path: /\n  upstream: w", "a.yaml:2:3: routes[0].routes[0].upstream: unknown upstream"),
        ("a.yaml", "- [", "a.yaml:1:4: invalid YAML"),
        ("a.yaml", "", "must not be empty"),
        ("a.yaml", "- include: a.yaml", "must not include itself"),
        ("b.yaml", "", "b.yaml: No such file"),
        ("missing/*.yaml", "", "missing: No such file"),
        ("../outside.yaml", "", "must be in the directory of the main config file"),
        ("/etc/*.yaml", "", "must be in the directory of the main config file"),
        ("key.pem", "", "ends with .yaml"),
    ],
)
def test_unusable_include_is_an_error(tmp_path: Path, pattern: str, content: str, error: str) -> None:
    write(tmp_path, {"etc/a.yaml": content, "etc/key.pem": "secret: 1", "outside.yaml": "secret: 1"})
    (found,) = errors(f"routes: [{{include: '{pattern}'}}]", tmp_path / "etc/g.yaml")
    assert error in found


def test_restart_after_a_crash_uses_the_included_files_that_were_last_accepted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(accepted_files.VARIABLE, str(tmp_path / "accepted"))
    write(tmp_path, {"d/a.yaml": "- {path: /a, upstream: u}"})
    text = "routes: [{include: d/*.yaml}]"
    file = tmp_path / "g.yaml"
    accepted_files.save(load(text, file).included)
    (tmp_path / "d/a.yaml").rename(tmp_path / "d/b.yaml").write_text("[")
    with accepted_files.restoring():
        assert routes(text, file) == [{"path": "/a", "upstream": "u"}]
