"""Changes every setting of the gateway's schema under traffic, by PUT /config, by saving the file, and by HUP.

A second gateway without traffic is the reference: its new workers load each configuration from scratch. Every response
during a change must be the reference's under the old or the new configuration, and afterwards under the new one.
"""

import contextlib
import gzip
import http.client
import json
import signal
import socket
import ssl
import string
import typing
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import Any

import pytest
import trustme
from pydantic import BaseModel

from fastcore_services.common.config.loader import describe_settings
from fastcore_services.common.config.yaml_source import Document
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.restart_required import RESTART_ONLY, changes_needing_new_workers
from fastcore_services.gateway.config.stored import overlay
from fastcore_services.gateway.explain.report import explain_active
from fastcore_services.gateway.explain.request import build_request, parse_url
from tests.gateway.support.config_api import serving_workers
from tests.gateway.support.http2_target import Http2Target
from tests.gateway.support.legacy_import import skip_import_from_redis
from tests.gateway.support.process import HOOKS_DIRECTORY
from tests.gateway.support.setting_values import BASE, CHANGES, JWKS, Change
from tests.support.http1 import Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

SECRET = "abcd" * 24
HEADERS = ("X-Probe: yes", "Origin: https://a.test", "X-Forwarded-For: 192.0.2.1", "Accept-Encoding: gzip")
PROBES = (
    get("/probe/1?a=1", *HEADERS),
    get("/probe", *HEADERS, "Content-Type: application/json", "Content-Length: 13", method="POST") + b'{"a":1,"b":2}',
    get("/unrouted"),
)
#: These differ between two requests under one configuration. A draining worker adds `Connection: close`.
VOLATILE = {"date", "x-request-id", "request_id", "traceparent", "connection", "ratelimit", "content-length", "age"}
METHODS = ("put", "file", "hup")
SHORT = {
    "put": ("routes.0.upstream", "plans.free.quota", "ip_filter.deny"),
    "file": ("routes.0.rewrite.path", "rate_limit_keys", "control"),
    "hup": ("tls.listen", "auth.memory", "listen"),
}

Settings = dict[str, Any]


def echo(name: str, wire: Wire) -> None:
    while True:
        request = wire.read_request()
        headers = [[key, value] for key, value in request.fields if key.lower() not in VOLATILE]
        seen = {"target": name, "start": request.start, "headers": headers, "body": request.body.decode()}
        wire.send(
            build_response(json.dumps(seen).encode(), "Content-Type: application/json", "Cache-Control: no-store")
        )
        wire.discard_read()


@pytest.fixture(scope="module")
def placeholders(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """The files and upstreams that the test values name."""
    directory = tmp_path_factory.mktemp("files")
    authority = trustme.CA()
    authority.cert_pem.write_to_path(directory / "ca.pem")
    for name in "ab":
        certificate = authority.issue_cert("a.test", "b.test")
        certificate.cert_chain_pems[0].write_to_path(directory / f"{name}.pem")
        for key in (f"{name}.key", f"{name}-copy.key"):
            certificate.private_key_pem.write_to_path(directory / key)
    for name, text in {"secret": SECRET, "other-secret": SECRET[::-1], "jwks.json": json.dumps(JWKS)}.items():
        (directory / name).write_text(text)
    (directory / "htpasswd").touch()
    certificate.configure_cert(context := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
    targets = {
        "target": RawUpstream().serve(lambda wire: echo("main", wire)),
        "other_target": RawUpstream().serve(lambda wire: echo("other", wire)),
        "tls_target": RawUpstream(tls=context).serve(lambda wire: echo("tls", wire)),
        "http2_target": Http2Target(lambda request: request.respond()),
    }
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield {
            **{name: target.address for name, target in targets.items()},
            "dir": str(directory),
            "hooks": str(HOOKS_DIRECTORY),
            "closed": f"127.0.0.1:{closed.getsockname()[1]}",
        }
    for target in targets.values():
        target.close()


def render(settings: Settings, placeholders: dict[str, str]) -> str:
    return string.Template(json.dumps(settings)).substitute(placeholders)


def addresses() -> dict[str, str]:
    names = ("listen", "control", "spare", "spare_control")
    return {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}


class Instance(ServiceProcess):
    """A gateway that is reloaded by `method`. It adds placeholders for its `addresses` and its $own directory."""

    def __init__(self, directory: Path, placeholders: dict[str, str], method: str):
        directory.mkdir()
        skip_import_from_redis(directory / "gateway.db")
        self.placeholders = {**placeholders, **addresses(), "own": str(directory)}
        self.method = method
        self.settings = BASE
        (file := directory / "gateway.yaml").write_text(self.text(BASE))
        super().__init__("gateway", file, self.port("$control"))

    def text(self, settings: Settings) -> str:
        return render({"watch_files": self.method != "hup", **settings}, self.placeholders)

    def port(self, address: str) -> int:
        return int(self.placeholders[address.lstrip("$")].rpartition(":")[2])

    def admin(self, settings: Settings, method: str, path: str, body: str | None = None) -> tuple[int, Any]:
        """Send a request to the admin port that `settings` prescribe, with their token."""
        headers = {
            "Authorization": f"Bearer {settings.get('control_token', SECRET)}",
            "Content-Type": "application/yaml",
        }
        port = self.port(settings["control"])
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS)
        if "control_tls" in settings:
            directory = self.placeholders["dir"]
            context = ssl.create_default_context(cafile=f"{directory}/ca.pem")
            context.check_hostname = False
            context.load_cert_chain(f"{directory}/a.pem", f"{directory}/a.key")
            connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=SECONDS, context=context)
        with contextlib.closing(connection):
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read())

    def reload(self, settings: Settings) -> bool:
        """Change to `settings`. Return True once every worker serves them, or False once they have been refused."""
        old_workers = serving_workers(self)
        logged = len(self.log)

        def outcome() -> str:
            log = "".join(self.log[logged:])
            if "settings refused" in log or "reload refused" in log:
                return "refused"
            if "reload complete" in log:
                return "active" if old_workers.isdisjoint(serving_workers(self)) else ""
            return "active" if log.count("is active (file)") >= len(old_workers) else ""

        if self.method == "put":
            text = self.text({"defaults": {}, "ip_filter": None, **settings})  # Their removal must be explicit.
            status, result = self.admin(self.settings, "PUT", "/config", text)
            assert status in (200, 422), result
            is_active = status == 200
        else:
            self.file.with_suffix(".new").write_text(self.text(settings))
            self.file.with_suffix(".new").replace(self.file)
            if self.method == "hup":
                self.process.send_signal(signal.SIGHUP)
            is_active = eventually(outcome, "the outcome of the reload") == "active"
        if is_active:
            self.settings = settings
        return is_active

    def probe(self, request: bytes, address: str = "$listen") -> str:
        """Return everything in the response that the configuration determines."""
        with Wire(socket.create_connection(("127.0.0.1", self.port(address)), SECONDS)) as client:
            client.send(request)
            response = client.read_response()
        body: Any = gzip.decompress(response.body) if response["content-encoding"] else response.body
        if response["content-type"] == "application/problem+json":
            body = response.problem["type"]
        return repr((response.status, [field for field in response.fields if field[0].lower() not in VOLATILE], body))

    def results(self) -> list[str]:
        return [self.probe(request) for request in PROBES]


@contextlib.contextmanager
def traffic(gateway: Instance) -> Iterator[list[list[str]]]:
    """Send the probes again and again while the block runs, and collect the results."""
    results: list[list[str]] = []
    done = Event()

    def send() -> None:
        while not done.wait(0.01) or not results:
            results.append(gateway.results())

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send)
        try:
            yield results
        finally:
            done.set()
            sending.result()


def change_under_traffic(directory: Path, placeholders: dict[str, str], method: str, changes: list[Change]) -> None:
    with contextlib.ExitStack() as stack:
        gateway = Instance(directory / "gateway", placeholders, method)
        stack.callback(gateway.stop)
        reference = Instance(directory / "reference", placeholders, "hup")
        stack.callback(reference.stop)
        old = reference.results()
        for change in changes:
            settings = change.settings()
            takes_effect = change.path not in RESTART_ONLY
            if takes_effect and reference.text(settings) != reference.text(reference.settings):
                assert reference.reload(settings), change.path
            new = reference.results()
            with traffic(gateway) as seen:
                assert gateway.reload(settings) == takes_effect, f"{change.path}\n{''.join(gateway.log[-20:])}"
            for results in seen:
                for result, *allowed in zip(results, old, new, strict=True):
                    assert result in allowed, change.path
            assert gateway.results() == new, change.path
            assert gateway.admin(gateway.settings, "GET", "/readyz")[0] == 200, change.path
            for address in gateway.settings["listen"]:
                assert isinstance(address, dict) or gateway.probe(PROBES[-1], address) == new[-1], change.path
            for address in gateway.settings.get("tls", {}).get("listen", ()):
                assert "ca_file" in gateway.settings["tls"] or ssl.get_server_certificate(
                    ("127.0.0.1", gateway.port(address)), timeout=SECONDS
                )
            old = new


def without_stored(settings: Settings) -> Settings:
    """Return the settings that only the config file can change."""
    document = Document("", dict(settings))
    overlay(document, Document("", {}))
    return dict(document.data)


def schema_settings(annotation: Any) -> set[str]:
    """Return `Model.field` for every setting that can be reached from this type."""
    if not (isinstance(annotation, type) and issubclass(annotation, BaseModel)):
        return {name for argument in typing.get_args(annotation) for name in schema_settings(argument)}
    fields = annotation.model_fields
    # Groups are flattened when they are loaded. test_groups.py and test_includes.py cover them.
    fields = {
        name: field for name, field in fields.items() if annotation is not Route or name not in ("routes", "include")
    }
    own = {f"{annotation.__name__}.{name}" for name in fields}
    return own.union(*(schema_settings(field.annotation) for field in fields.values()))


def settings_along(node: Any, path: str) -> Iterator[str]:
    """Yield `Model.field` for each step of a dotted path through loaded settings."""
    for part in path.split("."):
        if isinstance(node, BaseModel):
            name = next(name for name, field in type(node).model_fields.items() if part in (name, field.alias))
            yield f"{type(node).__name__}.{name}"
            node = getattr(node, name)
        else:
            node = node[int(part) if isinstance(node, tuple) else part]


def test_reload_test_cases_are_valid_configs_and_cover_every_gateway_setting(placeholders: dict[str, str]) -> None:
    values = {**placeholders, **addresses(), "own": placeholders["dir"]}
    covered: set[str] = set()
    problems = []
    for change in CHANGES:
        loaded = load_settings("test.yaml", text=render(change.settings(), values), environ={})
        problems += [f"{change.path}: {problem}" for problem in loaded.problems]
        covered.update(settings_along(loaded.settings, change.path) if loaded.settings else ())
    assert not problems, "\n".join(problems)
    missing = sorted(schema_settings(Gateway) - covered)
    assert not missing, f"add test values to tests/gateway/support/setting_values.py for {missing}"


@pytest.mark.full
def test_every_setting_can_be_shown_and_explained_if_it_comes_from_a_reference(placeholders: dict[str, str]) -> None:
    values = {**placeholders, **addresses(), "own": placeholders["dir"]}
    environ = {}

    def with_references(node: Any) -> Any:
        if isinstance(node, dict):
            return {key: with_references(value) for key, value in node.items()}
        if isinstance(node, list):
            return [with_references(value) for value in node]
        if not isinstance(node, str) or not node or "{" in node:
            return node
        environ[name := f"V{len(environ)}"] = node
        return f"${{{name}}}"

    for change in CHANGES:
        text = json.dumps(with_references(json.loads(render(change.settings(), values))))
        loaded = load_settings("test.yaml", text=text, environ=environ)
        assert loaded.settings, loaded.problems
        assert describe_settings(loaded)["control"]["value"] in values.values()
        request = build_request(loaded.settings, "GET", parse_url("/probe/1?a=1"), HEADERS, None, None)
        assert explain_active(loaded.settings, request, loaded.layout.origins()).sections, change.path


@pytest.mark.full
@pytest.mark.parametrize("method", METHODS)
def test_representative_subset_of_settings_can_be_changed_by_reload_while_requests_are_served(
    tmp_path: Path, placeholders: dict[str, str], method: str
) -> None:
    by_path = {change.path: change for change in CHANGES}
    change_under_traffic(tmp_path, placeholders, method, [by_path[path] for path in SHORT[method]])


@pytest.mark.full
@pytest.mark.timeout(600)
@pytest.mark.parametrize("method", METHODS)
def test_every_setting_can_be_changed_by_reload_under_traffic(
    tmp_path: Path, placeholders: dict[str, str], method: str
) -> None:
    """Changes that need new workers use HUP, which is the cheapest way. PUT and the file share the stored ones."""

    def load(settings: Settings) -> Any:
        return load_settings("test.yaml", text=render(settings, values), environ={}).settings

    def method_of(number: int, change: Change) -> str:
        changed = load(change.settings())
        if changes_needing_new_workers(base, changed):
            return "hup"
        return METHODS[number % 2] if without_stored(change.settings()) == without_stored(BASE) else "file"

    values = {**placeholders, **addresses(), "own": placeholders["dir"]}
    base = load(BASE)
    own = [change for number, change in enumerate(CHANGES) if method_of(number, change) == method]
    change_under_traffic(tmp_path, placeholders, method, own)
