"""Tracing settings: context propagation, sampling and span export."""

import importlib.util
from collections.abc import Iterator
from typing import Annotated

from pydantic import AfterValidator, Field, SecretStr

from fastcore_services.common.config import masking
from fastcore_services.common.config.base import FieldToken, Finding, Section, split_url
from fastcore_services.common.config.units import Timeout

LIBRARY = "opentelemetry.exporter.otlp.proto.http"


def _url(value: str) -> str:
    parts = split_url(value)
    if parts.scheme not in ("http", "https") or not parts.netloc or not parts.path.strip("/"):
        raise ValueError(
            "the trace collector's endpoint must be an OTLP/HTTP URL, such as http://127.0.0.1:4318/v1/traces"
        )
    return value


def _header_value(value: SecretStr) -> SecretStr:
    text = value.get_secret_value().strip()
    # Reject an invalid header value here. The exporter's HTTP client would otherwise log it, and it may be a secret.
    if not (text.isascii() and text.isprintable()):
        raise ValueError("a header value must consist of printable ASCII characters")
    return SecretStr(text)


class Tracing(Section):
    renamed_keys = {"export_every": "export_interval"}

    export: Annotated[str, AfterValidator(_url), masking.SecretUrl] | None = None
    """OTLP/HTTP endpoint for spans, such as `http://127.0.0.1:4318/v1/traces`. Without it, the gateway only propagates
    the trace context and logs the trace ID.
    """
    export_headers: dict[FieldToken, Annotated[SecretStr, AfterValidator(_header_value)]] = {}
    """Headers of the exporter's requests, such as an API key."""
    export_interval: Timeout = 1_000
    """Maximum delay before a finished span is exported."""
    export_timeout: Timeout = 10_000
    """Timeout of a request to the collector."""
    service_name: Annotated[str, Field(min_length=1, max_length=255)] = "fastcore-gateway"
    """Name of this service in traces."""
    sample: Annotated[float, Field(ge=0, le=1)] = 0.01
    """Sampling rate for traces that start at the gateway. Incoming traces keep their parent's sampling decision."""
    trust: bool = True
    """Accept the trace context from any client. If false, only `trusted_proxies` can continue a trace."""


def check_tracing(tracing: Tracing | None) -> Iterator[Finding]:
    """Yield an error if span export is enabled but the OpenTelemetry exporter is not installed."""
    if tracing is None or tracing.export is None:
        return
    try:
        found = importlib.util.find_spec(LIBRARY) is not None
    except ModuleNotFoundError:
        found = False
    if not found:
        yield ("tracing", "export"), "exporting spans requires OpenTelemetry: pip install 'fastcore-services[otel]'"
