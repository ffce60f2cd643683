"""A URL's user information and query reach no log and no error, whether or not the URL is well-formed."""

import json
import re
import socket
import subprocess
import sys

import pytest

from fastcore_client._shared.broker_address import read_addresses
from fastcore_services.common.config.masking import mask_text
from fastcore_services.gateway.config import load_settings
from tests.support.waiting import SECONDS

CANARY = re.compile("canary|54321|20ac", re.IGNORECASE)
MALFORMED = [
    "http://CANARY:CANARY@HOST:port/v1",
    "http://CANARY:CANARY@[HOST/v1",
    "http://CANARY:[CANARY]@HOST/v1",
    "http://CANARY:CANARY/CANARY@HOST/v1",
    "http://CANARY:54321/CANARY@HOST/v1",
    "http://CANARY:54321?CANARY@HOST/v1",
    "http://:54321/@HOST/v1",
    "http://CANARY:54321#CANARY@HOST/v1",
    "http://CANARY:CANARY@CANARY?CANARY@HOST/v1",
    "http://HOST:port/v1?CANARY=CANARY@CANARY",
]
OTHER = [
    "CANARY:CANARY@HOST/v1?CANARY",
    "HOST/v1?CANARY",
    "htp://CANARY:CANARY@HOST/v1?CANARY",
    "http:/CANARY:CANARY@HOST/v1",
    "http://CANARY:CANARY@/v1?CANARY",
    "http://CANARY:CANARY\\CANARY@HOST/v1",
    "http://CANARY:CANARY@HOST/v1?CANARY",
    "http://HOST/v1?CANARY=CANARY&CANARY'CANARY",
    "http://HOST?CANARY",
]
ONLY_FOR_THE_EXPORTER = ["http://CANARY:a CANARY@HOST/v1?a CANARY", "http://a:\u20ac@HOST/", 'http://HOST/?"CANARY']

# The SDK can be configured only once in a process, so the program replaces that step by one export.
APPLICATION = """\
import json, logging, os, sys
from opentelemetry.instrumentation import auto_instrumentation as sdk
from fastcore_client._shared.auto_instrumentation import SDK_MODULE, instrument_if_requested

def export():
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    if os.environ.get("OTEL_TRACES_EXPORTER") != "none":
        OTLPSpanExporter(timeout=0.5).export([])

logging.basicConfig(level=logging.DEBUG)
sdk.initialize = export
for variables in json.load(sys.stdin):
    os.environ.clear()
    os.environ.update(variables, FASTCORE_OTEL_INSTRUMENT="true", OTEL_PYTHON_SDK_INTERNAL_METRICS_ENABLED="true")
    sys.modules.pop(SDK_MODULE, None)
    print("next case", file=sys.stderr)
    try:
        instrument_if_requested()
    except Exception:
        logging.exception("failed")
"""


def test_instrumented_application_logs_why_it_cannot_export_but_no_credentials() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        cases = [
            {f"OTEL_EXPORTER_OTLP_{name}": url.replace("HOST", f"127.0.0.1:{closed.getsockname()[1]}")}
            for name in ("ENDPOINT", "TRACES_ENDPOINT")
            for url in (*MALFORMED, *OTHER, *ONLY_FOR_THE_EXPORTER)
        ]
        command = [sys.executable, "-c", APPLICATION]
        done = subprocess.run(command, input=json.dumps(cases), capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == 0, done.stderr
    for case, log in zip(cases, done.stderr.split("next case")[1:], strict=True):
        assert re.search("Failed to export|ENDPOINT is not a valid URL", log), (case, log)
        assert not CANARY.search(log), (case, log)


@pytest.mark.parametrize("url", [*MALFORMED, *OTHER])
def test_service_log_masks_credentials(url: str) -> None:
    assert not CANARY.search(mask_text(f"cannot reach '{url}': refused"))


@pytest.mark.parametrize("url", [*MALFORMED, "http://u:CANARY\\CANARY@HOST/v1"])
def test_service_rejects_a_malformed_exporter_url_without_quoting_it(url: str) -> None:
    (problem,) = load_settings(text=json.dumps({"tracing": {"export": url}}), environ={}).problems
    assert not CANARY.search(problem.message)


@pytest.mark.parametrize("url", ["https://otel.example/team@corp/v1/traces", "http://localhost:4318/@team/v1/traces"])
def test_exporter_url_may_have_an_at_sign_in_its_path(url: str) -> None:
    assert not load_settings(text=json.dumps({"tracing": {"export": url}}), environ={}).problems


@pytest.mark.parametrize("url", [*MALFORMED, *OTHER[:4]])
def test_task_client_rejects_a_malformed_url_without_quoting_credentials(url: str) -> None:
    with pytest.raises(ValueError, match="URL") as broker:
        read_addresses(url.replace("http", "tcp"))
    assert not CANARY.search(str(broker.value))


@pytest.mark.parametrize("text", ["script: line?break 1", "no key matches user:?a*", "was it reloaded?"])
def test_question_mark_outside_a_url_is_not_masked(text: str) -> None:
    assert mask_text(text) == text
