"""The tracing variables of the application and its worker under `fastcore up`."""

import importlib.util
import os
import re

from fastcore_client._shared import auto_instrumentation, trace_log
from fastcore_services.common.config.otel_environment import PROTOCOL, endpoint_variable, service_name


def is_enabled() -> bool:
    """Return whether the environment names a collector."""
    return endpoint_variable(os.environ) is not None


def application_variables(target: str, suffix: str = "") -> dict[str, str]:
    """Return the tracing variables for a process that runs application code.

    Args:
        target: The application as MODULE:APP. Its top-level module is the default service name.
        suffix: Distinguishes the service name of this process.
    """
    if not is_enabled():
        return {}
    if configured := service_name(os.environ):
        _, name = configured
    else:
        name = re.split(r"[.: ]", target)[0]
    defaults = {"OTEL_EXPORTER_OTLP_PROTOCOL": PROTOCOL, auto_instrumentation.VARIABLE: str(can_instrument()).lower()}
    variables = {key: os.environ.get(key) or value for key, value in defaults.items()}
    return variables | {"OTEL_SERVICE_NAME": name + suffix, trace_log.VARIABLE: "1"}


def can_instrument() -> bool:
    """Return whether OpenTelemetry's automatic instrumentation is installed."""
    return all(map(importlib.util.find_spec, ("opentelemetry", "opentelemetry.distro")))
