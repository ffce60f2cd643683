"""Export of traces (OpenTelemetry), and monitoring of the body spool."""
