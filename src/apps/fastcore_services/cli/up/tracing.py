"""The tracing variables of the application's processes under `fastcore up`."""

import os

from fastcore_client._shared import trace_log
from fastcore_services.common.config.otel_environment import PROTOCOL, endpoint_variable, service_name

DEFAULTS = {
    # OpenTelemetry's distribution defaults to gRPC, but one endpoint must also work for the services, which use HTTP.
    "OTEL_EXPORTER_OTLP_PROTOCOL": PROTOCOL,
    # Trace backends such as Jaeger reject logs and metrics.
    "OTEL_LOGS_EXPORTER": "none",
    "OTEL_METRICS_EXPORTER": "none",
}


def is_enabled() -> bool:
    """Return whether the environment names a collector."""
    return endpoint_variable(os.environ) is not None


def application_variables(default_name: str, suffix: str = "") -> dict[str, str]:
    """Return the tracing variables for a process that runs application code.

    Args:
        default_name: The service name, unless the environment has one.
        suffix: Distinguishes the service name of this process.
    """
    if not is_enabled():
        return {}
    name = default_name
    if configured := service_name(os.environ):
        _, name = configured
    variables = {key: os.environ.get(key) or value for key, value in DEFAULTS.items()}
    return variables | {"OTEL_SERVICE_NAME": name + suffix, trace_log.VARIABLE: "1"}
