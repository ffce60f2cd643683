"""Export of traces (OpenTelemetry) and statsd metrics."""
