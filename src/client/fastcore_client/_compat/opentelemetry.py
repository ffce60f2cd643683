"""Uses of OpenTelemetry's internals: the names of its loggers, which are those of its modules."""

# The loggers that can quote the endpoint. urllib3 logs the target of each request at the debug level.
EXPORT_LOGGERS = (
    *(f"opentelemetry.exporter.otlp.proto.http.{name}_exporter" for name in ("trace", "metric", "_log")),
    "opentelemetry.exporter.otlp.proto.grpc.exporter",
    "opentelemetry.sdk._shared_internal",
    "opentelemetry.sdk.trace.export",
    "opentelemetry.sdk.metrics._internal.export",
    "opentelemetry.instrumentation.auto_instrumentation",
    "opentelemetry.instrumentation.auto_instrumentation._load",
    *(f"urllib3.{name}" for name in ("connection", "connectionpool", "poolmanager", "util.retry")),
)
HEADER_LOGGER = "opentelemetry.util.re"  # It quotes a malformed OTEL_EXPORTER_OTLP_HEADERS.
