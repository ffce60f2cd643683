"""OpenTelemetry's standard environment variables provide the defaults of the `tracing` section."""

import logging
import socket
from typing import Any

import pytest
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter

from fastcore_client._shared.auto_instrumentation import hide_exporter_credentials
from fastcore_services.common.config import otel_environment
from fastcore_services.gateway import config as gateway
from fastcore_services.realtime.config import settings as realtime

ENDPOINT = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://collector:4318/"}
URL = "http://collector:4318/v1/traces"


def load(text: str = "", **variables: str) -> tuple[Any, list[str]]:
    environ = ENDPOINT | {f"OTEL_{name}": value for name, value in variables.items()}
    loaded = gateway.load_settings(text=text, environ=environ)
    assert loaded.settings is not None, loaded.problems
    return loaded.settings.tracing, [warning for warning in loaded.warnings if "OTEL_" in warning]


@pytest.mark.parametrize(("service", "name"), [(gateway, "fastcore-gateway"), (realtime, "fastcore-realtime")])
def test_endpoint_enables_tracing(service: Any, name: str) -> None:
    loaded = service.load_settings(environ=ENDPOINT)
    assert (loaded.settings.tracing.export, loaded.settings.tracing.service_name) == (URL, name)
    assert loaded.origin(("tracing", "export")) == "environment OTEL_EXPORTER_OTLP_ENDPOINT"
    assert service.load_settings(environ={"OTEL_SERVICE_NAME": "shop"}).settings.tracing is None


@pytest.mark.parametrize(
    ("variables", "setting", "expected"),
    [
        ({}, "sample", 1),
        ({"EXPORTER_OTLP_TRACES_ENDPOINT": "http://other/spans"}, "export", "http://other/spans"),
        ({"EXPORTER_OTLP_TRACES_ENDPOINT": "http://other"}, "export", "http://other/"),
        ({"EXPORTER_OTLP_PROTOCOL": "grpc", "EXPORTER_OTLP_TRACES_PROTOCOL": "http/protobuf"}, "export", URL),
        ({"SERVICE_NAME": "edge", "RESOURCE_ATTRIBUTES": "service.name=b"}, "service_name", "edge"),
        ({"SERVICE_NAME": "", "RESOURCE_ATTRIBUTES": "a=1, service.name=my%20edge"}, "service_name", "my edge"),
        ({"EXPORTER_OTLP_TIMEOUT": "2.5"}, "export_timeout", 2500),
        ({"EXPORTER_OTLP_TIMEOUT": "10000"}, "export_timeout", 10_000),
        ({"BSP_SCHEDULE_DELAY": "20"}, "export_interval", 20),
        ({"TRACES_SAMPLER": "parentbased_traceidratio", "TRACES_SAMPLER_ARG": "0.25"}, "sample", 0.25),
        ({"TRACES_SAMPLER": "parentbased_always_off"}, "sample", 0),
    ],
)
def test_variable_sets_its_setting(variables: dict[str, str], setting: str, expected: object) -> None:
    tracing, warnings = load(**variables)
    assert (getattr(tracing, setting), warnings) == (expected, [])


def test_settings_take_precedence() -> None:
    tracing, _ = load("tracing: {export: 'http://own/v1/traces', service_name: own}", SERVICE_NAME="other")
    assert (tracing.export, tracing.service_name, tracing.sample) == ("http://own/v1/traces", "own", 0.01)
    assert load("tracing: {sample: 0.5}")[0].sample == 0.5
    assert load("tracing: null") == (None, [])


@pytest.mark.parametrize(
    "variables", [{"SDK_DISABLED": "True"}, {"TRACES_EXPORTER": "none"}, {"TRACES_SAMPLER": "always_off"}]
)
def test_variable_disables_the_export(variables: dict[str, str]) -> None:
    assert load(**variables) == (None, [])


@pytest.mark.parametrize(
    ("variables", "is_enabled"),
    [
        ({"EXPORTER_OTLP_PROTOCOL": "grpc"}, False),
        ({"EXPORTER_OTLP_ENDPOINT": "user:CANARY@collector:4317"}, False),
        ({"BSP_SCHEDULE_DELAY": "soon"}, True),
        ({"TRACES_SAMPLER": "jaeger_remote"}, True),
        ({"TRACES_SAMPLER": "parentbased_traceidratio", "TRACES_SAMPLER_ARG": "7"}, True),
    ],
)
def test_unusable_value_causes_a_warning(variables: dict[str, str], is_enabled: bool) -> None:
    tracing, (warning,) = load(**variables)
    assert (tracing is not None) == is_enabled
    assert [*variables][-1] in warning and "CANARY" not in warning


def test_endpoint_without_the_exporter_package_causes_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(otel_environment, "is_exporter_installed", lambda: False)
    tracing, (warning,) = load()
    assert tracing is None and "fastcore-services[otel]" in warning


@pytest.mark.parametrize(("headers", "reason"), [("api-key=CANARY%0Ax", "header value"), ("", "Connection refused")])
def test_failed_export_is_logged_without_credentials(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, headers: str, reason: str
) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", headers)
    monkeypatch.setattr(logging, "_logRecordFactory", logging.LogRecord)  # An application does not mask its records.
    hide_exporter_credentials()
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        exporter = OTLPSpanExporter(f"http://127.0.0.1:{closed.getsockname()[1]}/v1/traces?key=CANARY", timeout=60)

        def skip_retries(record: logging.LogRecord) -> bool:
            if "retrying" in record.msg:
                exporter.shutdown()
            return True

        monkeypatch.setattr(caplog.handler, "filters", [skip_retries])
        exporter.export([])
    assert reason in caplog.text and "CANARY" not in caplog.text
