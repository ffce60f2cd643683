"""The settings for exporting spans, and their defaults from OpenTelemetry's standard environment variables."""

import importlib.util
from collections.abc import Iterator
from typing import Annotated

from pydantic import AfterValidator, Field, SecretStr

from fastcore_client._shared import urls
from fastcore_services.common.config import masking
from fastcore_services.common.config.base import FieldToken, Finding, Section, split_url
from fastcore_services.common.config.units import Timeout

LIBRARY = "opentelemetry.exporter.otlp.proto.http"
NO_LIBRARY = "exporting spans requires OpenTelemetry: pip install 'fastcore-services[otel]'"

ServiceName = Annotated[str, Field(min_length=1, max_length=255)]


def _url(value: str) -> str:
    parts = split_url(value)
    if parts.scheme not in ("http", "https") or not parts.netloc or not parts.path:
        raise ValueError(
            "the trace collector's endpoint must be an OTLP/HTTP URL, such as http://127.0.0.1:4318/v1/traces"
        )
    if not urls.is_well_formed_http(value):
        raise ValueError(f"the trace collector's URL is invalid; {urls.ENCODING_ADVICE}")
    return value


def _header_value(value: SecretStr) -> SecretStr:
    text = value.get_secret_value().strip()
    # Reject an invalid header value here. The exporter's HTTP client would otherwise log it, and it may be a secret.
    if not (text.isascii() and text.isprintable()):
        raise ValueError("a header value must consist of printable ASCII characters")
    return SecretStr(text)


class SpanExport(Section):
    """The base of each service's `tracing` section."""

    export: Annotated[str, AfterValidator(_url), masking.SecretUrl] | None = None
    """OTLP/HTTP endpoint for spans, such as `http://127.0.0.1:4318/v1/traces`. It defaults to the endpoint in
    `OTEL_EXPORTER_OTLP_ENDPOINT`. Without either, the service only propagates the trace context and logs the trace ID.
    """
    export_headers: dict[FieldToken, Annotated[SecretStr, AfterValidator(_header_value)]] = {}
    """Headers of the exporter's requests, such as an API key."""
    export_interval: Timeout = 1_000
    """Maximum delay before a finished span is exported."""
    export_timeout: Timeout = 10_000
    """Timeout of a request to the collector."""
    service_name: ServiceName
    """Name of this service in traces. Each service declares its own default."""


def check_tracing(tracing: SpanExport | None) -> Iterator[Finding]:
    """Yield an error if span export is enabled but the OpenTelemetry exporter is not installed."""
    if tracing is not None and tracing.export is not None and not is_exporter_installed():
        yield ("tracing", "export"), NO_LIBRARY


def is_exporter_installed() -> bool:
    try:
        return importlib.util.find_spec(LIBRARY) is not None
    except ModuleNotFoundError:
        return False
