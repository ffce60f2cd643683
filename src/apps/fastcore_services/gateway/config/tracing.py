"""Tracing settings: context propagation, sampling and span export."""

from typing import Annotated

from pydantic import Field

from fastcore_services.common.config.tracing import ServiceName, SpanExport


class Tracing(SpanExport):
    service_name: ServiceName = "fastcore-gateway"
    """Name of this service in traces."""
    sample: Annotated[float, Field(ge=0, le=1)] = 0.01
    """Sampling rate for traces that start at the gateway. Incoming traces keep their parent's sampling decision. If
    the endpoint comes from `OTEL_EXPORTER_OTLP_ENDPOINT`, the default is 1, as in OpenTelemetry's SDKs."""
    trust: bool = True
    """Accept the trace context from any client. If false, only `trusted_proxies` can continue a trace."""
