"""`${NAME}` and `${file:PATH}` references in config files (G32)."""

import importlib

import pytest

from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.privileged import TokenRequiredError, check_unprivileged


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
        "workers: ${N}\ncompress: ${ON}\nserver_name: ${ON}\ntrusted_proxies: ${NETWORKS}\n"
        "routes: [{path: /, redirect: {to: /x, status: '${STATUS}'}}]",
        N="3",
        ON="true",
        NETWORKS="10.0.0.0/8, ::1",
        STATUS="307",
    )
    assert (settings.workers, settings.server_name, settings.routes[0].redirect.status) == (3, "true", 307)
    assert settings.compress == load("compress: true").compress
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
        ("control_token: '{env.A}'", "renamed to ${NAME}"),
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


def test_redirecting_an_upstream_that_a_variable_selects_requires_the_control_token():
    active = "upstreams: {a: {targets: 'a:1'}}\nroutes: [{upstream: '${NAME}', request_headers: {set: {A: '${KEY}'}}}]"
    with pytest.raises(TokenRequiredError):
        check_unprivileged(active.replace("a:1", "attacker:1"), active)
