"""Starts OpenTelemetry's automatic instrumentation in a process that runs application code.

The `opentelemetry-instrument` command does this when the interpreter starts. That is before gevent's monkey patching,
which then breaks TLS, and it also affects the supervising processes.
"""

import importlib
import logging
import os
import re
import sys
import traceback

from fastcore_client._compat.opentelemetry import EXPORT_LOGGERS, HEADER_LOGGER
from fastcore_client._shared import urls

VARIABLE = "FASTCORE_OTEL_INSTRUMENT"
MODULE = "opentelemetry.instrumentation.auto_instrumentation"
SDK_MODULE = "opentelemetry.sdk.trace"

_HEADER_OR_PASSWORD = re.compile(r"(header value:? |can't encode character )(?:b?['\"].*|\S+)")
_URL = re.compile(r"(?<!\S)[^\s?@]*[?@]\S+")

log = logging.getLogger("fastcore")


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
    _disable_malformed_exporters()
    hide_exporter_credentials()
    importlib.import_module(MODULE).initialize()


def _disable_malformed_exporters() -> None:
    """Turn off each OTLP exporter whose endpoint is not a valid URL.

    OpenTelemetry's errors would quote parts of that URL, possibly of a password, which no log filter could recognize.
    """
    for signal in ("TRACES", "METRICS", "LOGS"):
        variables = f"OTEL_EXPORTER_OTLP_{signal}_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"
        variable = next((name for name in variables if os.environ.get(name)), None)  # The first that is set applies.
        exporters = (os.environ.get(f"OTEL_{signal}_EXPORTER") or "otlp").split(",")
        other_exporters = [name for name in exporters if not name.strip().startswith("otlp")]
        uses_otlp = other_exporters != exporters
        if variable and uses_otlp and not urls.is_well_formed_http(os.environ[variable].strip()):
            log.warning(
                "%s is not a valid URL, so %s are not exported; %s", variable, signal.lower(), urls.ENCODING_ADVICE
            )
            os.environ[f"OTEL_{signal}_EXPORTER"] = ",".join(other_exporters) or "none"


def hide_exporter_credentials() -> None:
    """Keep the SDK and its HTTP client from logging an invalid header, or a URL's user information or query."""
    logging.getLogger(HEADER_LOGGER).addFilter(_hide_arguments)
    for name in EXPORT_LOGGERS:
        logging.getLogger(name).addFilter(_hide_credentials)


def _hide_arguments(record: logging.LogRecord) -> bool:
    record.args = tuple(urls.MASK for _ in record.args or ())
    return True


def _hide_credentials(record: logging.LogRecord) -> bool:
    """Mask header values and URLs in a record's message and traceback. Return True, so that logging keeps it."""
    text = record.getMessage()
    if record.exc_info:
        text += "\n" + "".join(traceback.format_exception(*record.exc_info)).rstrip()
    text = _HEADER_OR_PASSWORD.sub(rf"\1{urls.MASK}", text)
    text = _URL.sub(lambda url: urls.mask_url(url.group()), text)
    # The text is already formatted and includes the traceback, so the unmasked originals are removed.
    record.msg = text
    record.args = ()
    record.exc_info = None
    record.exc_text = None
    return True
