"""What `fastcore up` decides before it starts anything: settings, routes, secrets and the banner."""

import os
import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest
from pydantic import SecretStr

from fastcore_client._shared.exits import CommandError
from fastcore_client._shared.units import Address
from fastcore_services.cli import process_table
from fastcore_services.cli.commands import up
from fastcore_services.cli.main import main
from fastcore_services.cli.up import stack
from fastcore_services.cli.up.banner import Banner
from fastcore_services.cli.up.files import Files
from fastcore_services.cli.up.routes import Mounts, demo_routes, development_routes, production_routes
from fastcore_services.cli.up.services import LOADERS, ServiceAddresses, Services
from fastcore_services.common.process import accepted_files, listeners
from fastcore_services.gateway.config import checked, load_settings
from fastcore_services.gateway.config.model import Gateway

DEFAULTS = ServiceAddresses()


@pytest.fixture(autouse=True)
def isolated(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in list(os.environ):
        if name.startswith("FASTCORE_"):
            monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(listeners, "probe", lambda _: None)
    monkeypatch.setattr(up, "raise_file_limit", lambda _: None)
    monkeypatch.setattr(stack.logstream, "install", lambda: pytest.fail("the services would start"))


def services(with_demo: bool = False, **settings: str) -> Services:
    for name, text in settings.items():
        Path(f"{name}.yaml").write_text(text)
    config_files = {name: f"{name}.yaml" if name in settings else None for name in LOADERS}
    return Services(config_files, Files(Path("var")), [], with_demo=with_demo)


def write_demo_routes(tasks: Address | None) -> Path:
    return Path(Files(Path("var")).write_gateway(demo_routes(DEFAULTS.app, DEFAULTS.realtime, tasks)))


@pytest.mark.parametrize("with_demo", [False, True])
def test_services_have_the_same_limits_as_on_their_own(with_demo: bool) -> None:
    wiring = {"listen", "control", "data", "password", "api_key", "tokens", "trusted_proxies", "data_api", "tasks"}
    features = {"workers", "collab", "namespaces"}
    chosen = services(with_demo)
    for service in chosen.all:
        alone = LOADERS[service.name](None, environ={}).settings
        assert alone is not None
        changed = {name for name, value in alone if getattr(service.settings, name) != value}
        assert changed <= wiring | features, service.name
    assert chosen.realtime is not None
    assert chosen.realtime.settings.collab.model_fields_set == {"directory", "clients"}


def test_banner_lists_the_console_and_example_commands() -> None:
    text = Banner(Gateway(), services(), Files(Path("var"))).format({}, with_demo=True)
    assert "curl -i http://127.0.0.1:8080/" in text and "http://127.0.0.1:8080/tasks/jobs" in text
    assert "http://127.0.0.1:8081" in text and ":6381" not in text and ":8001" not in text


def test_banner_links_directly_to_the_task_broker_if_the_gateway_listens_publicly() -> None:
    public = Gateway(listen=[Address("127.0.0.1", 8000), Address("0.0.0.0", 80)])
    text = Banner(public, services(), Files(Path("var"))).format({}, with_demo=True)
    assert "/tasks/jobs" not in text and "http://127.0.0.1:7420/jobs" in text and "http://127.0.0.1:80\n" in text


@pytest.mark.parametrize("tasks", [None, DEFAULTS.tasks_control])
def test_generated_gateway_config_is_valid(tasks: Address | None) -> None:
    file = write_demo_routes(tasks)
    assert main(["check", "-c", str(file)]) == 0
    assert ("/tasks/jobs" in file.read_text()) == (tasks is not None)


@pytest.mark.parametrize("routes", [production_routes, development_routes])
def test_directory_names_reach_the_gateway_unchanged(routes: Callable[..., str]) -> None:
    directory = '/srv/${HOME} "é": #1'
    mounts = Mounts(static={"/": directory}, media={"/a.b/": directory})
    file = Files(Path("var")).write_gateway(routes(DEFAULTS.realtime, mounts))
    assert [route.static.directory for route in checked(file).settings.routes if route.static] == [directory] * 2


def test_production_route_keeps_the_limits_of_the_gateway_and_adds_compression() -> None:
    file = Files(Path("var")).write_gateway(production_routes(None, Mounts({}, {})))
    settings = checked(file).settings
    plain = load_settings("plain", text="{upstreams: {web: {targets: ['a:1']}}, routes: [{path: /, upstream: web}]}")
    [route] = settings.routes
    assert {name for name, value in plain.settings.routes[0] if getattr(route, name) != value} == {"name", "compress"}
    upstream = settings.upstreams["web"]
    assert upstream.model_fields_set == {"targets", "retries"} and upstream.retries.attempts == 0
    assert route.name == "web" and settings.timeouts == plain.settings.timeouts


def test_gateway_config_is_regenerated_only_if_the_user_has_not_edited_it() -> None:
    write_demo_routes(None)
    file = write_demo_routes(DEFAULTS.tasks_control)
    assert "/tasks/jobs" in file.read_text()
    file.write_text("routes: []\n")
    write_demo_routes(DEFAULTS.tasks_control)
    with pytest.raises(CommandError, match=r"gateway\.yaml is out of date, but it has been modified"):
        write_demo_routes(None)
    assert file.read_text() == "routes: []\n"
    file.unlink()
    assert "upstream: demo" in write_demo_routes(None).read_text()


def test_config_edited_to_serve_the_task_api_on_a_public_address_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    file = write_demo_routes(DEFAULTS.tasks_control)
    file.write_text(file.read_text() + "listen: ['0.0.0.0:8080']\n")
    assert main(["up"]) == 78
    assert "has been modified" in capsys.readouterr().err


def test_generated_secrets_are_private_and_survive_restarts() -> None:
    variables = services().client_variables()
    assert variables == services().client_variables()
    assert variables["FASTCORE_REALTIME_API_KEY"] != variables["FASTCORE_REALTIME_TOKEN_SECRET"]
    Files(Path("var")).write_environment(variables)
    assert {file.stat().st_mode & 0o077 for file in Path("var").glob("[!.]*")} == {0}


def test_existing_directory_keeps_the_files_of_the_user_in_git_but_not_the_secrets(
    start: Callable[..., object],
) -> None:
    Path("var").mkdir()
    Path("var/mine.secret").touch()
    Path("var/.gitignore").write_text("*.log")
    start()
    rules = Path("var/.gitignore").read_text()
    start()
    assert rules.startswith("*.log\n") and Path("var/.gitignore").read_text() == rules
    untracked = subprocess.check_output(["bash", "-c", "git init -q && git ls-files -o --exclude-standard"], text=True)
    assert [name for name in untracked.split() if name.endswith(("secret", "env"))] == ["var/mine.secret"]


def test_control_token_of_the_user_is_not_printed(
    start: Callable[..., object], capsys: pytest.CaptureFixture[str]
) -> None:
    os.environ["FASTCORE_KV_CONTROL_TOKEN"] = "the-token-of-the-user"
    start()
    assert "the-token-of-the-user" not in capsys.readouterr().out


def test_application_does_not_get_the_control_token(start: Callable[..., stack.Stack]) -> None:
    environments = [child.environment for child in start()._reloadable]
    assert Path("var/kv.secret").read_text() in str(environments)
    assert Path("var/control.secret").read_text() not in str(environments)


@pytest.mark.parametrize("with_demo", [True, False])
def test_only_the_demos_let_every_client_use_rooms_and_channels(with_demo: bool) -> None:
    settings = services(with_demo).realtime.settings
    assert (settings.collab.clients, bool(settings.namespaces)) == (("write", True) if with_demo else ("none", False))


def test_settings_of_the_user_override_the_defaults_and_determine_the_urls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FASTCORE_TASKS_DATA", "jobs")
    monkeypatch.setenv("FASTCORE_REALTIME_API_KEY", "the-key-of-the-user")
    chosen = services(kv="{listen: [':7000'], password: 'p@ss/word', limits: {request: 32MB}}")
    variables = chosen.client_variables()
    assert variables["FASTCORE_KV_URL"] == "redis://default:p%40ss%2Fword@127.0.0.1:7000"
    assert variables["FASTCORE_REALTIME_API_KEY"] == "the-key-of-the-user"
    assert (chosen.tasks.settings.data, chosen.kv.settings.limits.request) == ("jobs", 32 << 20)
    assert (
        chosen.share_login(None)
        == chosen.kv.settings.control_token
        == SecretStr(Path("var/control.secret").read_text())
    )
    assert chosen.kv.settings.data_api.access == "token"


def test_application_does_not_share_the_token_secret_of_the_demos() -> None:
    demo, app = (
        services(with_demo).client_variables()["FASTCORE_REALTIME_TOKEN_SECRET"] for with_demo in (True, False)
    )
    assert demo != app
    assert [key.key.get_secret_value() for key in services().realtime.settings.tokens.keys] == [app]


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Callable[..., stack.Stack]:
    """Return a function that runs `fastcore up` without starting any process."""
    stacks = []
    monkeypatch.setattr(os, "environ", dict(os.environ))
    monkeypatch.setattr(stack, "_capture_output", lambda: None)
    monkeypatch.setattr(stack.Supervisor, "start", lambda *_: None)
    monkeypatch.setattr(stack.Supervisor, "serve", lambda self: stacks.append(self._reload.__self__))

    def run(*flags: str) -> stack.Stack:
        assert main(["up", *flags]) == 0
        return stacks.pop()

    return run


def test_only_variables_that_the_user_changed_after_sourcing_count_as_settings(start: Callable[..., object]) -> None:
    def source() -> str:
        os.environ.update(shlex.split(line)[1].split("=", 1) for line in Path("var/env").read_text().splitlines())
        return os.environ["FASTCORE_REALTIME_API_KEY"]

    start()
    first = source()
    Path("var/realtime-api.secret").unlink()
    start()
    assert source() != first
    os.environ["FASTCORE_REALTIME_API_KEY"] = "the-key-of-the-user"
    start()
    assert source() == "the-key-of-the-user"


@pytest.mark.parametrize(
    ("file", "text", "message"),
    [
        ("kv", "password: second", "changing password in kv needs a restart"),
        ("kv", "{password: first, data_api: {access: login}}", "changing data_api in kv needs a restart"),
        ("kv", "{password: first, pasword: 1}", "the reload is cancelled"),
        ("kv", "{password: first, slowlog: {max_len: 5}}", "reloading kv, gateway"),
        ("gateway", "console: [{service: kv, url: 'http://127.0.0.1:1'}]", "reloading kv, gateway"),
        ("gateway", "control_token: the-token-of-the-user", "needs a restart"),
    ],
)
def test_hup_refuses_only_the_changes_that_it_cannot_apply(
    file: str, text: str, message: str, start: Callable[..., stack.Stack], monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("kv").write_text("password: first\n")
    Path("gateway").write_text("routes: [{path: /, respond: hello}]\n")
    running = start("-c", "gateway", "--kv-config", "kv")
    logged = []
    for level in ("info", "error"):
        monkeypatch.setattr(stack.log, level, lambda template, *values: logged.append(template % values))
    Path(file).write_text(f"{text}\n")
    running._reload()
    assert len(logged) == 1 and message in logged[0]
    blamed = [name for name, child in running._service_children.items() if child.row.reload_error]
    assert blamed == ([] if message.startswith("reloading") else [file])


def test_edits_of_the_gateway_file_are_merged_with_the_supplied_settings(start: Callable[..., stack.Stack]) -> None:
    os.environ["OTEL_EXPORTER_OTLP_ENDPOINT"] = "http://127.0.0.1:1"
    Path("gateway").write_text("console: [{service: kv, name: old, url: 'http://127.0.0.1:1'}]\n")
    environment = {**os.environ, **start("-c", "gateway")._reloadable[-1].environment}
    assert load_settings("gateway", environ=environment).settings.access_log.path == "-"
    own = (
        "{service: kv, name: new, url: 'http://127.0.0.1:2'}, {service: tasks, name: q, url: 'http://127.0.0.1:7420/'}"
    )
    edited = load_settings("gateway", text=f"{{console: [{own}], access_log: own.log}}", environ=environment).settings
    assert [instance.name or instance.service for instance in edited.console] == ["new", "q", "realtime", "kv"]
    assert edited.access_log.path == "own.log"
    for text in ("console: 1", "console: [1]", "console: [{service: kv, url: 1}]"):
        [problem] = load_settings("gateway", text=text, environ=environment).problems
        assert str(problem).startswith("gateway:1:")


@pytest.mark.parametrize("gateway", ["{}", "control_token: ${file:token}"])
def test_gateway_keeps_the_shared_token_and_refuses_an_edit_of_it(
    gateway: str, start: Callable[..., stack.Stack]
) -> None:
    for file, text in {"gateway": gateway, "token": "the-first-token", "kv": "control_token: '${file:token}'"}.items():
        Path(file).write_text(f"{text}\n")
    environment = {**os.environ, **start("-c", "gateway", "--kv-config", "kv")._reloadable[-1].environment}
    Path("token").unlink()
    assert load_settings("gateway", environ=environment).settings.control_token == SecretStr("the-first-token")
    [problem] = load_settings("gateway", text="control_token: the-second-token", environ=environment).problems
    assert "needs a restart of `fastcore up`" in str(problem)


@pytest.mark.parametrize(("owner", "scraped"), [("gateway", "kv"), ("kv", "gateway")])
def test_metrics_token_relies_on_the_control_token_of_another_service(
    owner: str, scraped: str, start: Callable[..., stack.Stack], capsys: pytest.CaptureFixture[str]
) -> None:
    flags = "-c", "gateway", "--kv-config", "kv"
    Path(scraped).write_text("{metrics_token: scraper, control: '127.0.0.1:7001'}\n")
    Path(owner).write_text("control_token: scraper\n")
    assert main(["up", *flags]) == 78
    assert "must differ" in capsys.readouterr().err
    Path(owner).write_text("control_token: admin\n")
    running = start(*flags)
    settings = running._gateway if scraped == "gateway" else running._services.kv.settings
    assert (settings.control_token, settings.metrics_token) == (SecretStr("admin"), SecretStr("scraper"))
    running._check_reloadable(scraped)


def test_restart_reads_the_accepted_files_until_a_hup_finds_the_service_down(start: Callable[..., stack.Stack]) -> None:
    def restart() -> tuple[str, int]:
        with accepted_files.restoring(), accepted_files.recording() as files:
            settings = LOADERS["kv"]("kv").settings
        accepted_files.save(files)
        return settings.password.get_secret_value(), settings.slowlog.max_len

    template = "{password: '${file:secret}', slowlog: {max_len: %d}}\n"
    Path("kv").write_text(template % 1)
    Path("secret").write_text("first")
    running = start("--kv-config", "kv")
    [child] = [child for child in running._reloadable if child.name == "kv"]
    os.environ[accepted_files.VARIABLE] = "accepted"
    child.environment[accepted_files.VARIABLE] = "accepted"
    assert restart() == ("first", 1)
    child.process = Mock(**{"poll.return_value": 1})
    Path("secret").write_text("second")
    for text in (template % 2, "listen: [\n"):
        Path("kv").write_text(text)
        running._reload()
        assert restart() == ("first", 1)
    Path("kv").write_text(template % 2)
    Path("secret").write_text("first")
    running._reload()
    assert restart() == ("first", 2)


def test_realtime_server_with_redis_gets_no_document_directory() -> None:
    assert services(realtime="redis: redis://127.0.0.1:6379").realtime.settings.collab is None


def test_control_token_of_one_service_protects_all_and_different_tokens_are_refused() -> None:
    chosen = services(tasks="control_token: the-token-of-the-user")
    token = chosen.share_login(None)
    assert token == SecretStr("the-token-of-the-user")
    assert [service.settings.control_token for service in chosen.all] == [token] * 3
    assert chosen.kv.settings.data_api.access == "token"
    with pytest.raises(CommandError, match="different values for control_token"):
        chosen.share_login(SecretStr("another"))


@pytest.mark.parametrize(
    ("flags", "status", "message"),
    [
        ("--app a:b --app-workers 2", 2, "fastcore up --production -- gunicorn --workers=2 --threads=64 a:b "),
        ("--app a:b() --app-worker-class gevent --no-worker", 2, "gunicorn --worker-class=gevent 'a:b()'"),
        ("--worker a:b -- true", 2, "worker: fastcore-client worker a:b"),
        ("--no-worker", 2, "--no-worker: no longer supported"),
        ("--production", 2, "--production requires a Procfile, or a command"),
        ("--upstream host:8000 --production", 2, "--upstream cannot be combined with"),
        ("--static /s=public", 2, "--static and --media require a command"),
        ("-c own.yaml --static /s=. -- true", 2, "add routes to own.yaml"),
        ("--production --static /s=. -- true", 2, "overlaps the data and secrets in --var"),
        ("--media /s=var -- true", 2, "overlaps the data and secrets in --var"),
        ("--production --media /s=var/kv -- true", 2, "overlaps the data and secrets in --var"),
        ("--production -c own.yaml -- true", 78, "own.yaml has no upstream for the application"),
        ("--production --realtime-config hooks.yaml -- true", 78, "webhooks.connect must not use port 9100"),
        ("-- missing-program", 66, "missing-program: no such program"),
        ("--procfile missing", 66, "missing: No such file"),
        ("--without kv --kv-config own.yaml", 2, "--kv-config has no effect"),
        ("--kv-config own.yaml", 78, "own.yaml:1"),
        ("--tasks-config missing.yaml", 66, "missing.yaml"),
    ],
)
def test_options_that_cannot_take_effect_are_rejected(
    flags: str, status: int, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("own.yaml").write_text("routes: [{path: /, respond: hello}]\n")
    Path("hooks.yaml").write_text("webhooks: {connect: 'http://localhost:9100/connect'}\n")
    assert main(["up", *flags.split()]) == status
    assert message in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("# comment\n\nweb python app.py\n", "Procfile:3: a line must have the form NAME: COMMAND"),
        ("web:\n", "Procfile:1: a line must have the form"),
        ("web: a\r\nweb: b\r\n", "Procfile:2: an earlier line already has the name web"),
        ("release: ./migrate\n", "Procfile: there is no process to run"),
    ],
)
def test_invalid_procfile_is_rejected_with_its_line(
    text: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("Procfile").write_text(text)
    assert main(["up"]) == 78
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("below", ["", "backend"])
@pytest.mark.parametrize(
    ("link", "release", "is_shell"), [("live", "v1", True), ("current", "v1", False), ("live", "releases/1", False)]
)
def test_production_does_not_start_in_a_release_that_a_link_names(
    link: str,
    release: str,
    is_shell: bool,
    below: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    Path(release, "backend").mkdir(parents=True)
    Path(link).symlink_to(release)
    monkeypatch.setenv("PWD", str(Path(link, below).absolute()) if is_shell else "/")
    monkeypatch.chdir(Path(link, below))
    assert main(["up", "--production", "--", "true"]) == 2
    assert "would leave the services and their data behind" in capsys.readouterr().err
    assert not Path("var").exists()


def test_services_leave_port_8000_to_the_web_process() -> None:
    realtime = Services({"realtime": None}, Files(Path("var")), [], with_demo=False, with_commands=True).realtime
    assert (realtime.address.port, realtime.settings.control.port) == (18000, 18001)


@pytest.mark.parametrize("without", ["tasks", "realtime", "kv", "tasks,realtime,kv"])
@pytest.mark.parametrize("flags", [[], ["--procfile=entries"]], ids=["demos", "procfile"])
def test_service_that_is_left_out_has_no_url_route_or_console_entry(
    without: str, flags: list[str], start: Callable[..., stack.Stack]
) -> None:
    Path("entries").write_text("clock: sleep 600\n")
    running = start("--without", without, *flags)
    kept = set(LOADERS) - set(without.split(","))
    assert {name for name in LOADERS if f"FASTCORE_{name.upper()}_URL" in Path("var/env").read_text()} == kept
    assert {instance.service for instance in running._gateway.console} == kept
    assert set(checked("var/gateway.yaml").settings.upstreams) - {"demo"} <= kept
    assert any(child.name == "worker" for child in running._reloadable) == ("tasks" in kept and not flags)


def test_status_does_not_trust_the_table_of_a_killed_process(capsys: pytest.CaptureFixture[str]) -> None:
    files = Files(Path("var"))
    assert main(["status"]) == 69
    with files.lock():
        process_table.write(files.processes, [process_table.Row("clock", state="restarting", last_exit="signal KILL")])
        assert main(["status"]) == 1
        assert capsys.readouterr().out.split()[-9:] == [
            "clock",
            "restarting",
            "no",
            "-",
            "-",
            "-",
            "0",
            "signal",
            "KILL",
        ]
    assert main(["status"]) == 69
    with files.lock():
        assert main(["status"]) == 69
    assert "`fastcore up` is not running" in capsys.readouterr().err
