"""Counters, gauges and histograms aggregated across worker processes, with Prometheus and OpenMetrics output."""

from fastcore.metrics._metrics import (
    LATENCY,
    OPENMETRICS,
    PROMETHEUS,
    SERIES_MAX,
    SIZE,
    SLOTS_MAX,
    Counter,
    Family,
    Gauge,
    Histogram,
    HistogramValue,
    Layout,
    Metrics,
    Sample,
    section_size,
)

__all__ = [
    "LATENCY",
    "OPENMETRICS",
    "PROMETHEUS",
    "SERIES_MAX",
    "SIZE",
    "SLOTS_MAX",
    "Counter",
    "Family",
    "Gauge",
    "Histogram",
    "HistogramValue",
    "Layout",
    "Metrics",
    "Sample",
    "section_size",
]
