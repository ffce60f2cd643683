"""Loading of gateway settings: precedence of sources, validation, and error locations."""

from pathlib import Path

import pytest

from fastcore_client._shared.units import Address
from fastcore_services.common.config.loader import describe_settings
from fastcore_services.common.config.settings_file import FileError
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.model import Gateway, Route

MINIMAL = """\
listen: ["127.0.0.1:8080"]
control: "127.0.0.1:8081"
access_log: "off"        # or a path, or "-" for standard output
upstreams:
  hello: {targets: ["127.0.0.1:9100"]}
routes:
  - {path: "/", upstream: hello}
"""


def load(text: str, environ: dict[str, str] | None = None, flags: object = None):
    return load_settings("g.yaml", text=text, environ=environ or {}, flags=flags)


def problems(text: str, environ: dict[str, str] | None = None) -> list[str]:
    return [str(problem) for problem in load(text, environ).problems]


def with_route(route: str) -> str:
    """Return a config file that has `route` on line 3."""
    return f"upstreams: {{hello: {{targets: [a:1]}}}}\nroutes:\n  - {route}\n"


def test_minimal_config_loads_with_defaults() -> None:
    loaded = load(MINIMAL)
    assert loaded.problems == []
    settings = loaded.settings
    assert [listener.address for listener in settings.listen] == [Address("127.0.0.1", 8080)]
    assert settings.access_log.path == "off"
    assert settings.upstreams["hello"].targets[0].address == Address("127.0.0.1", 9100)
    assert settings.routes[0].upstream == "hello"
    assert settings.timeouts.header == 10_000
    assert settings.limits.header_bytes == 32 * 1024
    assert str(loaded.document.position(("routes", 0, "upstream"))) == "g.yaml:7:17"


def test_empty_yaml_mapping_loads_the_default_settings() -> None:
    assert load("{}").settings == Gateway()


def test_assigning_to_a_loaded_setting_raises_an_error() -> None:
    with pytest.raises(Exception, match="frozen"):
        load(MINIMAL).settings.timeouts.header = 1


def test_all_config_errors_are_reported_in_file_order() -> None:
    errors = problems(
        """\
listen: ["127.0.0.1:8080", "x:99999"]
control: "0.0.0.0:8080"
worker: 3
workers: yes
timeouts: {conect: 5s, idle: soon, header: 0}
limits: {connections: 1.5, header_bytes: 10XB, connections: 3}
trusted_proxies: [10.0.0.0/99, 10.0.0.0/8]
upstreams:
  hello: {targets: ["127.0.0.1:9100", {address: "http://x:80", weight: -1}], balance: rond_robin}
  empty: {targets: []}
routes:
  - {path: "/", upstream: helo}
  - {path: x, exact: "/", upstream: hello}
  - {template: "/a/{b}c", upstream: hello, metods: [GET]}
  - nothing
"""
    )
    expected = [
        "1:28: listen[1]: 'x:99999': the port must be",
        "2:1: control: 0.0.0.0:8080 is also a listen address",
        "2:1: control: 0.0.0.0:8080 can be reached from other machines",
        "3:1: worker: unknown key; did you mean workers?",
        "4:1: workers: expected a whole number, not 'yes'",
        "5:12: timeouts.conect: unknown key; did you mean connect?",
        "5:24: timeouts.idle: 'soon' is not a valid duration",
        "5:36: timeouts.header: the duration must be more than 0",
        "6:10: limits.connections: expected a whole number, not 1.5",
        "6:28: limits.header_bytes: '10XB' is not a valid size",
        "6:48: limits.connections: duplicate key",
        "7:19: trusted_proxies[0]: invalid network '10.0.0.0/99'",
        "9:40: upstreams.hello.targets[1].address: 'http://x:80' is a URL",
        "9:64: upstreams.hello.targets[1].weight: must be at least 0, not -1",
        "9:78: upstreams.hello.balance: 'rond_robin' is not one of",
        "10:11: upstreams.empty.targets: the number of items must be at least 1",
        "12:17: routes[0].upstream: unknown upstream 'helo'; did you mean hello?",
        "13:6: routes[1].path: path 'x' must start with /",
        "13:15: routes[1].exact: exact conflicts with path",
        "14:6: routes[2].template: '{b}c': a parameter must be a whole segment",
        "14:44: routes[2].metods: unknown key; did you mean methods?",
        "15:5: routes[3]: expected a mapping",
    ]
    assert len(errors) == len(expected), "\n".join(errors)
    for line, start in zip(errors, expected, strict=True):
        assert line.startswith(f"g.yaml:{start}")


@pytest.mark.parametrize(
    ("route", "expected"),
    [
        ("{upstream: hello}", "3:5: routes[0]: a route needs one of path, exact, template, regex"),
        ("{path: /}", "3:5: routes[0]: a route needs one of upstream, split, redirect, respond, static"),
        ("{path: /, upstream: 5}", "3:15: routes[0].upstream: expected a string; write the value in quotes"),
        ("{path: /a b, upstream: hello}", "3:6: routes[0].path: path '/a b' must not contain spaces"),
        (
            "{path: /, upstream: hello, methods: get}",
            "3:32: routes[0].methods[0]: methods are case-sensitive: did you mean GET?",
        ),
        (
            "{path: /, upstream: hello, host: 'x.com:80'}",
            "3:32: routes[0].host[0]: host 'x.com:80' must not include a port",
        ),
        ("{template: '/{a}/{a}', upstream: hello}", "3:6: routes[0].template: parameter 'a' appears twice"),
        ("{template: '/{a*}/b', upstream: hello}", "3:6: routes[0].template: '{a*}' takes the rest"),
        ("{template: '/{1}', upstream: hello}", "3:6: routes[0].template: invalid parameter name '1'"),
        (
            "{path: /, upstream: hello, compress: {gzp: 1}}",
            "3:43: routes[0].compress.gzp: unknown key; did you mean gzip?",
        ),
        (
            "{path: /, upstream: hello, security_headers: {hsts: x}}",
            "3:51: routes[0].security_headers.hsts: 'x' is not",
        ),
        ("{regex: '/(', upstream: hello}", "3:6: routes[0].regex: missing ) in regular expression '/('"),
        ("{regex: '/(?=a)', upstream: hello}", "3:6: routes[0].regex: invalid perl operator in regular expression"),
        ("{regex: '/(a)\\1', upstream: hello}", "3:6: routes[0].regex: invalid escape sequence in regular expression"),
        (
            "{path: /, upstream: hello, rewrite: {path: '/{id}'}}",
            "3:42: routes[0].rewrite.path: {id} is not a parameter",
        ),
        (
            "{template: '/{id}', upstream: hello, rewrite: {path: '/{di}'}}",
            "3:52: routes[0].rewrite.path: {di} is not a parameter of this route (known: id)",
        ),
        (
            "{path: /, upstream: hello, rewrite: {path: '/{'}}",
            "3:42: routes[0].rewrite.path: the path '/{' has an unmatched brace",
        ),
        (
            "{path: /, upstream: hello, rewrite: {path: /x, add_prefix: /y}}",
            "3:42: routes[0].rewrite.path: path cannot be combined with strip_prefix",
        ),
        (
            "{path: /a, upstream: hello, rewrite: {strip_prefix: /b}}",
            "3:43: routes[0].rewrite.strip_prefix: strip_prefix must be a prefix of the route's path: paths of this",
        ),
        (
            "{path: /, upstream: hello, rewrite: {host: 'a b'}}",
            "3:42: routes[0].rewrite.host: invalid host 'a b': must be `preserve`",
        ),
        (
            "{path: /, upstream: hello, headers: {'a b': x}}",
            "3:42: routes[0].headers['a b']: 'a b' must be an HTTP token",
        ),
        (
            "{path: /, upstream: hello, headers: {a: {}}}",
            "3:42: routes[0].headers.a: a condition must be a string, or have",
        ),
        ("{path: /, upstream: hello, query: {a: {equals: x, regex: y}}}", "3:40: routes[0].query.a: a condition"),
        (
            "{path: /, upstream: hello, access_log: maybe}",
            "3:32: routes[0].access_log: expected true or false, not 'maybe'",
        ),
    ],
)
def test_invalid_route_is_reported_with_location(route: str, expected: str) -> None:
    errors = problems(with_route(route))
    assert len(errors) == 1, errors
    assert errors[0].startswith(f"g.yaml:{expected}")


@pytest.mark.parametrize(
    "route",
    [
        "{template: '/users/{id}/{rest*}', upstream: hello, rewrite: {path: '/{rest}/{id}'}}",
        "{regex: '/(?P<item>[0-9]+)', upstream: hello, rewrite: {path: '/{item}', host: upstream}}",
        "{path: /a/b, upstream: hello, rewrite: {strip_prefix: /a, add_prefix: /c, host: 'x.com:81'}}",
        "{exact: /, host: [a.com, '*.b.com'], methods: [GET, PURGE], headers: {x: y}, upstream: hello}",
    ],
)
def test_valid_route_is_accepted(route: str) -> None:
    assert problems(with_route(route)) == []


@pytest.mark.parametrize(
    ("upstream", "expected"),
    [
        ("{targets: [a:1], balance: consistent_hash}", "balance: consistent_hash needs hash_on"),
        ("{targets: [a:1], hash_on: path}", "hash_on: hash_on has no effect with balance round_robin"),
        (
            "{targets: [a:1], balance: consistent_hash, hash_on: header}",
            "hash_on: hash key 'header' must include the header name",
        ),
        ("{targets: [{address: a:1, weight: 0}]}", "targets: every target has weight 0"),
        ("{targets: [a:1, a:1]}", "targets[1]: a:1 is listed twice"),
        ("{targets: [{adress: a:1}]}", "targets[0].adress: unknown key; did you mean address?"),
    ],
)
def test_invalid_upstream_is_rejected(upstream: str, expected: str) -> None:
    assert any(f": upstreams.u.{expected}" in line for line in problems(f"upstreams: {{u: {upstream}}}"))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("control: ':9000'", "control: 0.0.0.0:9000 can be reached from other machines"),
        ("listen: [':8081']", "control: 127.0.0.1:8081 is also a listen address"),
        ("listen: ['127.0.0.1:1', '127.0.0.1:1']", "listen[1]: 127.0.0.1:1 collides with another listen address"),
        ("listen: [':1', '[::]:1']", "listen[1]: [::]:1 collides with another listen address; [::] accepts IPv4"),
        ("listen: [':1', '[::ffff:127.0.0.1]:1']", "collides with another listen address"),
        ("listen: ['[::ffff:7f00:1]:1', '127.0.0.1:1']", "collides with another listen address"),
        ("listen: ['127.0.0.1:1', ':1']", "listen[1]: 0.0.0.0:1 collides with another listen address"),
        ("control_token: ''", "control_token: the secret must not be empty"),
        ("control_token: '${file:/nonexistent/token}'", "control_token: /nonexistent/token: No such file"),
        ("[1, 2]", "the file must be a mapping of settings"),
        ("upstreams:", "upstreams: expected a mapping, but the value is empty"),
        ("listen: []", "listen: at least one address is required"),
    ],
)
def test_invalid_or_conflicting_top_level_settings_are_rejected(text: str, expected: str) -> None:
    assert any(expected in line for line in problems(text)), problems(text)


def test_duplicate_route_name_is_rejected() -> None:
    text = MINIMAL + "  - {name: a, path: /a, upstream: hello}\n  - {name: a, path: /b, upstream: hello}\n"
    assert problems(text) == ["g.yaml:9:6: routes[2].name: route name 'a' is already used by routes[1]"]


def test_non_loopback_admin_address_is_allowed_with_token(tmp_path: Path) -> None:
    assert problems("control: ':9000'\ncontrol_token: secret") == []
    file = tmp_path / "token"
    file.write_text("from a file\n")
    loaded = load(f"control: ':9000'\ncontrol_token: '${{file:{file}}}'")
    assert loaded.settings.control_token.get_secret_value() == "from a file"


def test_precedence_is_flag_then_environment_then_file_then_default() -> None:
    environ = {
        "FASTCORE_GATEWAY_WORKERS": "3",
        "FASTCORE_GATEWAY_TIMEOUTS_CONNECT": "1s",
        "FASTCORE_GATEWAY_LISTEN": "127.0.0.1:1,127.0.0.1:2",
        "FASTCORE_GATEWAY_CONTROL_TOKEN": "0123",
        "FASTCORE_GATEWAY_UPSTREAMS": "{hello: {targets: [b:2]}}",
        "OTHER": "x",
    }
    loaded = load(MINIMAL + "timeouts: {connect: 9s, idle: 8s}\n", environ, {("workers",): ("--workers", "5")})
    settings = loaded.settings
    assert (settings.workers, settings.timeouts.connect, settings.timeouts.idle) == (5, 1000, 8000)
    assert [listener.address.port for listener in settings.listen] == [1, 2]
    assert settings.control_token.get_secret_value() == "0123"
    assert settings.upstreams["hello"].targets[0].address == Address("b", 2)
    described = describe_settings(loaded)
    assert described["workers"] == {"value": 5, "origin": "flag --workers"}
    assert described["timeouts.connect"] == {"value": "1s", "origin": "environment FASTCORE_GATEWAY_TIMEOUTS_CONNECT"}
    assert described["timeouts.idle"] == {"value": "8s", "origin": "g.yaml:8:25"}
    assert described["timeouts.body"] == {"value": "30s", "origin": "default"}
    assert "0123" not in str(described)


def test_config_errors_name_the_environment_variable_or_flag() -> None:
    assert problems(MINIMAL, {"FASTCORE_GATEWAY_TIMEOUTS_CONNECT": "soon"})[0].startswith(
        "environment FASTCORE_GATEWAY_TIMEOUTS_CONNECT: timeouts.connect: 'soon' is not a valid duration"
    )
    assert problems(MINIMAL, {"FASTCORE_GATEWAY_ROUTES": "[{"})[0].startswith(
        "environment FASTCORE_GATEWAY_ROUTES: routes"
    )
    loaded = load(MINIMAL, flags={("control",): ("--control", "nowhere")})
    assert str(loaded.problems[0]).startswith("flag --control: control: 'nowhere' has no port")


def test_unknown_environment_variable_is_a_warning() -> None:
    loaded = load(
        MINIMAL,
        {
            "FASTCORE_GATEWAY_WORKRES": "1",
            "FASTCORE_GATEWAY_PORT": "tcp://10.0.0.1:80",
            "FASTCORE_GATEWAY_CONFIG": "g.yaml",
        },
    )
    assert loaded.problems == []
    assert loaded.warnings == [
        "environment FASTCORE_GATEWAY_PORT is not a known setting",
        "environment FASTCORE_GATEWAY_WORKRES is not a known setting; did you mean FASTCORE_GATEWAY_WORKERS?",
    ]


def test_other_spellings_of_a_secret_reference_are_errors_that_show_ours() -> None:
    assert problems(MINIMAL, {"FASTCORE_GATEWAY_CONTROL_TOKEN_FILE": "/run/secrets/token"}) == [
        "environment FASTCORE_GATEWAY_CONTROL_TOKEN_FILE: not a setting; to read a file, give "
        "FASTCORE_GATEWAY_CONTROL_TOKEN the value ${file:PATH}"
    ]
    assert problems("control_token_file: /run/secrets/token")[0].endswith("write control_token: ${file:PATH}")
    assert problems("control_token_env: TOKEN")[0].endswith("write control_token: ${NAME}")


def test_missing_or_non_utf8_config_file_raises_file_error(tmp_path: Path) -> None:
    with pytest.raises(FileError, match="No such file"):
        load_settings(str(tmp_path / "none.yaml"), environ={})
    (tmp_path / "latin.yaml").write_bytes(b"a: \xff\n")
    with pytest.raises(FileError, match="not UTF-8 at byte 3"):
        load_settings(str(tmp_path / "latin.yaml"), environ={})


def test_config_with_ten_thousand_routes_loads() -> None:
    text = MINIMAL + "".join(f"  - {{path: /p/{number}, upstream: hello}}\n" for number in range(10_000))
    loaded = load(text)
    assert len(loaded.settings.routes) == 10_001
    assert isinstance(loaded.settings.routes[-1], Route)
