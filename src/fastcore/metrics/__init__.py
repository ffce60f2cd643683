"""Counters, gauges and histograms summed over all workers, and their OpenMetrics text (see docs/shared-memory.md)."""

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
