"""Uses of OpenTelemetry's internals: the HTTP client of its OTLP exporter."""

from typing import Any


def export_encoded(exporter: Any, request: bytes) -> bool:
    """Send an encoded request with an OTLPSpanExporter's TLS, compression and retries. Return whether it succeeded."""
    try:
        return bool(exporter._client.export(request).success)
    except AttributeError as error:
        raise ImportError(f"this version of OpenTelemetry's OTLP exporter is not supported: {error}") from None
