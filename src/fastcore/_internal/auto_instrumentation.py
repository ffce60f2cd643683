"""Starts OpenTelemetry's automatic instrumentation in a process that runs application code.

The `opentelemetry-instrument` command does this when the interpreter starts. That is before gevent's monkey patching,
which then breaks TLS, and it also affects the supervising processes.
"""

import importlib
import os
import sys

VARIABLE = "FASTCORE_OTEL_INSTRUMENT"
MODULE = "opentelemetry.instrumentation.auto_instrumentation"
SDK_MODULE = "opentelemetry.sdk.trace"


def instrument_if_requested() -> None:
    """Configure the SDK from the OTEL_* variables and load the installed instrumentations, if VARIABLE is true.

    A program that has imported the SDK configures it itself, and is left unchanged.

    Raises:
        ValueError: The variable has an invalid value, or opentelemetry-distro is not installed.
    """
    value = (os.environ.get(VARIABLE) or "false").lower()
    if value not in ("true", "false"):
        raise ValueError(f"{VARIABLE} must be true or false, not {value!r}")
    if value == "false" or SDK_MODULE in sys.modules:
        return
    try:
        importlib.import_module("opentelemetry.distro")
    except ImportError:
        raise ValueError(f"{VARIABLE}=true requires OpenTelemetry: pip install opentelemetry-distro") from None
    # The distribution defaults to gRPC, but the services use HTTP, and one endpoint must work for all of them.
    os.environ.setdefault("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")
    for signal in ("LOGS", "METRICS"):  # Trace backends such as Jaeger reject these.
        os.environ.setdefault(f"OTEL_{signal}_EXPORTER", "none")
    importlib.import_module(MODULE).initialize()
