"""`${NAME}` and `${file:PATH}` references in config files (G32)."""

import importlib

import pytest

from fastcore_services.common.config.loader import describe_settings
from fastcore_services.common.config.masking import MASK, is_masked
from fastcore_services.gateway.config import load_settings


def load(text, **environ):
    loaded = load_settings(text=text, environ=environ)
    assert not loaded.problems
    return loaded.settings


@pytest.mark.parametrize("service", ["gateway", "tasks", "realtime", "kv"])
def test_every_service_expands_variables_and_files(service, tmp_path):
    (tmp_path / "token").write_text("0012345\n")
    text = f"control: 127.0.0.1:${{PORT}}\ncontrol_token: ${{file:{tmp_path}/token}}\n"
    loaded = importlib.import_module(f"fastcore_services.{service}.config").load_settings(
        text=text, environ={"PORT": "91"}
    )
    assert (loaded.data["control"], loaded.data["control_token"]) == ("127.0.0.1:91", "0012345")


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("${UNSET:-a b}", "a b"),
        ("${EMPTY:-a}", "a"),
        ("a${UNSET:-}", "a"),
        ("${DIGITS:-a}", "007"),
        ("$${DIGITS}", "${DIGITS}"),
        ("$${file.name}", "${file.name}"),
        ("$2y$05$$x$", "$2y$05$$x$"),
        ("${HOSTILE}", "'\nworkers: 9 # ${file:/etc/passwd}"),
    ],
)
def test_inserted_values_are_not_interpreted(written, expected):
    settings = load(f"control_token: '{written}'", EMPTY="", DIGITS="007", HOSTILE=expected)
    assert settings.control_token.get_secret_value() == expected


def test_value_takes_the_type_of_its_setting():
    settings = load(
        "workers: ${N}\ndefaults:\n  compress: ${ON}\nserver_name: ${ON}\ntrusted_proxies: ${NETWORKS}\n"
        "routes: [{path: /, redirect: {to: /x, status: '${STATUS}'}}]",
        N="3",
        ON="true",
        NETWORKS="10.0.0.0/8, ::1",
        STATUS="307",
    )
    assert (settings.workers, settings.server_name, settings.routes[0].redirect.status) == (3, "true", 307)
    assert settings.defaults.compress == load("defaults: {compress: true}").defaults.compress
    assert len(settings.trusted_proxies) == 2


def test_variable_can_disable_the_index_file():
    assert not load("routes: [{path: /, static: {directory: /, index: '${A}'}}]", A="false").routes[0].static.index


def test_braces_in_an_inserted_value_are_not_placeholders():
    settings = load("routes: [{path: /, respond: x, response_headers: {set: {A: '{client.ip} ${A}'}}}]", A="{user}}")
    assert settings.routes[0].response_headers.set == {"A": "{client.ip} {{user}}}}"}


@pytest.mark.parametrize("route", ["template: '/{id}', rewrite: {path: '/${A}/{id}'}", "template: '/${A}/{other}'"])
def test_braces_inserted_into_a_path_with_parameters_are_refused(route):
    text = f"upstreams: {{u: {{targets: 'a:1'}}}}\nroutes: [{{{route}, upstream: u}}]"
    load(text, A="v1")
    (problem,) = load_settings(text=text, environ={"A": "{id}"}).problems
    assert "must not insert braces" in str(problem)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("listen: ${UNSET}", "the environment variable UNSET is unset or empty"),
        ("control_token: ${EMPTY}", "the environment variable EMPTY is unset or empty"),
        ("control_token: ${BINARY}", "must be UTF-8 text"),
        ("control_token: ${file:/nonexistent}", "/nonexistent: No such file"),
        ("control_token: ${file:/dev/zero}", "must not be longer"),
        ("control_token: ${A", "a reference must be"),
        ("control_token: ${A:-${B}}", "a reference must be"),
        ("upstreams: {'${A}': {targets: 'a:1'}}", "a key must not contain"),
        ("control_hosts: [a${A}]", "must be quoted"),
    ],
)
def test_bad_reference_is_reported_once_with_its_line(line, message):
    problems = load_settings(text=f"workers: 1\n{line}", environ={"EMPTY": "", "BINARY": "\udcff"}).problems
    [problem] = [problem for problem in problems if "invalid host" not in problem.message]
    assert message in problem.message
    assert problem.position.line == 2


def test_overridden_setting_needs_no_value_for_its_reference():
    assert load("workers: ${UNSET}", FASTCORE_GATEWAY_WORKERS="2").workers == 2


@pytest.mark.parametrize(
    ("service", "text", "value", "setting", "shown"),
    [
        ("gateway", "routes: [{path: /, redirect: '/a?${A}'}]", "{a}", "routes[0].redirect.to", MASK),
        ("gateway", "routes: [{path: /, respond: '${A}'}]", "1", "routes[0].respond.body", MASK),
        ("gateway", "routes: [{path: /, respond: '${B:-b} $${A}'}]", "a", "routes[0].respond.body", "b ${A}"),
        ("gateway", "upstreams: {a: {targets: '${A}'}}", "h:1", "upstreams.a.targets[0].address", "h:1"),
        ("gateway", "access_log: ${A}", "-", "access_log.path", "-"),
        (
            "realtime",
            "webhooks: {connect: '${A}'}",
            "http://h:1/a?b",
            "webhooks.connect.url",
            f"http://h:1/{MASK}?{MASK}",
        ),
        ("realtime", "webhooks: {connect: 'http://h/a/${A}'}", "b", "webhooks.connect.url", f"http://h/{MASK}"),
        ("realtime", "webhooks: {connect: 'http://${A}/a'}", "h:1", "webhooks.connect.url", "http://h:1/a"),
        ("tasks", "statsd: {address: 'h:1', format: dogstatsd, tags: {name: '${A}'}}", "a", "statsd.tags.name", MASK),
        ("tasks", "listen: 127.0.0.1:${A}", "91", "listen", ["127.0.0.1:91"]),
        ("kv", "statsd: {address: 'h:1', format: dogstatsd, tags: {a: '${A}'}}", "a", "statsd.tags.a", MASK),
        ("kv", "log_level: ${A}", "debug", "log_level", "debug"),
        ("kv", "data: ${A}", "/var/kv", "data", "/var/kv"),
    ],
)
def test_config_masks_inserted_text_but_shows_harmless_settings(service, text, value, setting, shown):
    config = importlib.import_module(f"fastcore_services.{service}.config")
    loaded = config.load_settings(text=text, environ={"A": value})
    assert not loaded.problems
    assert describe_settings(loaded)[setting]["value"] == shown
    assert MASK not in shown or isinstance(shown, list) or is_masked(shown)


@pytest.mark.parametrize(
    "line", ["routes: [{path: '${A}', respond: a}]", "workers: ${A}", "trusted_proxies: ${A}", "log_level: a${A}"]
)
def test_error_quotes_the_reference_instead_of_its_value(line):
    (problem,) = load_settings(text=line, environ={"A": "CANARY\\CANARY"}).problems
    assert "CANARY" not in str(problem) and "${A}" in str(problem)
