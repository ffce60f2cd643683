"""Masking of secrets in text and validation errors, and the admin port's rules without a token."""

import importlib
import re
import subprocess
import sys

import falcon.testing
import pytest

from fastcore_client._shared.units import Address
from fastcore_services.common.config.masking import MASK, mask_text
from fastcore_services.common.control.guard import DataPlaneAuth, Guard
from tests.support.waiting import SECONDS


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("webhook https://a.example/x?k=S&S: refused", "webhook https://a.example/x?*: refused"),
        ("'redis://u:S@h:1/0' and redis://:S/S?S@S@h", "'redis://*@h:1/0' and redis://*"),
        ("https://a.example/x?mail=S@S", "https://a.example/x?*"),
        ('"GET /room?%74oken=S HTTP/1.1"', '"GET /room?* HTTP/1.1"'),
        ("host=h password='S \\' S' user=u PASSWORD = S", "host=h password=* user=u PASSWORD = *"),
        ("Authorization: Bearer SSSSSSSS", "Authorization: Bearer *"),
        ("did you mean x? '(?P<id>a?)' http://h:1/@me", "did you mean x? '(?P<id>a?)' http://h:1/@me"),
    ],
)
def test_credentials_in_text_are_masked(text: str, expected: str) -> None:
    assert mask_text(text) == expected.replace("*", MASK)


ROUTE = "upstreams: {a: {targets: 'h:1'}}\nroutes: [{path: /, upstream: a, request_headers: {set: {A: %s}}}]"


@pytest.mark.parametrize(
    ("service", "text"),
    [
        *(("tasks", f"store: 'postgresql://u:{bad}@h/db'") for bad in ("CANARY%", "a@CANARY", "CANARY/a", "a CANARY")),
        ("tasks", "store: host=h password=CANARY"),
        *(("kv", f"password: {bad}") for bad in ("*CANARY", "!CANARY", "7654321", "[CANARY]", '"CANARY')),
        *(("realtime", f"redis: {{urls: 'redis://:{bad}@h'}}") for bad in ("CANARY/a", "7654321#a", "[CANARY")),
        *(
            ("realtime", f"webhooks: {{connect: '{bad}'}}")
            for bad in (
                "http://u:CANARY@h",
                "u:CANARY@h",
                "htp://h?CANARY",
                "http://h/?k=a CANARY",
                'http://h/?k=a"CANARY',
                "http://u:CANARY/@h",
            )
        ),
        *(("gateway", ROUTE % bad) for bad in ("'CANARY{'", "'a{CANARY}'", "7654321", '"CANARY\\n"', "'${UNSET}'")),
        ("gateway", "upstreams: {a: {targets: 'http://u:CANARY@h'}}"),
        ("gateway", "upstreams: {a: {targets: 'u:CANARY@h:1'}}"),
        ("gateway", "upstreams: {a: {targets: 'h:1', health_check: {path: 'x?k=a CANARY'}}}"),
        ("gateway", "tracing: {export: 'http://u:CANARY@h?k=CANARY'}"),
        ("gateway", "tracing: {export: 'u:CANARY@h'}"),
        ("gateway", 'tracing: {export_headers: {A: "a\\nCANARY"}}'),
        ("gateway", "auth: {providers: {a: {jwt: {issuer: a, audience: a, jwks_url: 'http://h.example?k=CANARY'}}}}"),
    ],
)
def test_validation_errors_do_not_quote_secrets(service: str, text: str) -> None:
    problems = importlib.import_module(f"fastcore_services.{service}.config").load_settings(text=text).problems
    assert problems
    assert not re.search("CANARY|7654321", "\n".join(map(str, problems)))


@pytest.mark.parametrize("command", ["'AUTH'", "`HELLO`"])
def test_credentials_echoed_in_a_redis_error_are_masked(command: str) -> None:
    error = f"unknown command {command}, with args beginning with: "
    assert mask_text(f"{error}'user' 'a' secret' \nnext line") == f"{error}{MASK}\nnext line"


@pytest.mark.parametrize("value", ["", "#secret", "&secret"])
@pytest.mark.parametrize(("service", "key"), [("kv", "password"), ("tasks", "password"), ("gateway", "control_token")])
def test_secret_that_yaml_reads_as_null_is_rejected(service: str, key: str, value: str) -> None:
    config = importlib.import_module(f"fastcore_services.{service}.config")
    (problem,) = config.load_settings(text=f"{key}: {value}\n", environ={}).problems
    assert f"{key}: has no value" in str(problem)


def test_secrets_in_tracebacks_are_masked() -> None:
    program = """\
import logging, threading, gevent
from fastcore_services.common.process import process_log
process_log.install()
def fail(argument=None):
    raise OSError("redis://:" + "canary".upper() + "@h")
gevent.spawn(fail, "canary".upper()).join()
thread = threading.Thread(target=fail)
thread.start()
thread.join()
try:
    fail()
except OSError:
    logging.exception("failed")
fail()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=SECONDS, check=False)
    assert done.stderr.count(f"OSError: redis://{MASK}@h") == 4
    assert "CANARY" not in done.stderr


def test_admin_port_without_credentials_serves_only_monitoring_if_the_data_port_requires_auth() -> None:
    guard = Guard((), Address("127.0.0.1", 1), (), ["/readyz"], DataPlaneAuth(()))
    client = falcon.testing.TestClient(falcon.App(middleware=[guard]), headers={"Host": "localhost"})
    statuses = [client.simulate_get(path).status_code for path in ("/readyz", "/metrics", "/channels")]
    assert statuses == [404, 404, 403]
