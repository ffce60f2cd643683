"""Starts OpenTelemetry's automatic instrumentation in a process that runs application code.

The `opentelemetry-instrument` command does this when the interpreter starts. That is before gevent's monkey patching,
which then breaks TLS, and it also affects the supervising processes.
"""

import importlib
import logging
import os
import re
import sys

VARIABLE = "FASTCORE_OTEL_INSTRUMENT"
MODULE = "opentelemetry.instrumentation.auto_instrumentation"
SDK_MODULE = "opentelemetry.sdk.trace"

_CREDENTIALS = re.compile(r"(header value:? |\?(?=\S+=))(?:b?['\"].*|\S+)")


def instrument_if_requested(*, serves_requests: bool = True) -> None:
    """Configure the SDK from the OTEL_* variables and load the installed instrumentations, if VARIABLE is true.

    Call this before importing the application, because some instrumentations affect only the objects that are created
    after them. A program that has already imported the SDK configures it itself, and is left unchanged.

    Args:
        serves_requests: False omits Django's instrumentation, which only adds a middleware, and which would replace
            settings that the application has not chosen yet.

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
    if not serves_requests:
        os.environ["OTEL_PYTHON_DJANGO_INSTRUMENT"] = "False"
    hide_exporter_credentials()
    importlib.import_module(MODULE).initialize()


def hide_exporter_credentials() -> None:
    """Keep the SDK from logging an invalid header or the endpoint's query, which usually contain an API key."""

    def hide_arguments(record: logging.LogRecord) -> bool:
        record.args = tuple("(not shown)" for _ in record.args or ())
        return True

    def hide_in_error(record: logging.LogRecord) -> bool:
        record.msg, record.args = _CREDENTIALS.sub(r"\1(not shown)", record.getMessage()), ()
        return True

    logging.getLogger("opentelemetry.util.re").addFilter(hide_arguments)
    for exporter in ("trace_exporter", "metric_exporter", "_log_exporter"):
        logging.getLogger(f"opentelemetry.exporter.otlp.proto.http.{exporter}").addFilter(hide_in_error)
