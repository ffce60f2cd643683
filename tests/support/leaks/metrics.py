from contextlib import suppress

from fastcore.metrics import Metrics
from fastcore.shm import Region
from tests.support.leaks.registry import operation

METRICS = Metrics()
COUNTER = METRICS.counter("hits", "help", route="a")
GAUGE = METRICS.gauge("level")
HISTOGRAM = METRICS.histogram("took_seconds")


@operation("counting")
def counting() -> None:
    COUNTER.inc()
    GAUGE.set(5)
    GAUGE.dec(2)
    HISTOGRAM.observe(0.01)
    with suppress(ValueError):
        COUNTER.inc(-1)
    with suppress(TypeError):
        HISTOGRAM.observe("long")


@operation("look up existing series")
def series() -> None:
    METRICS.counter("hits", "help", route="a").inc()
    with suppress(ValueError, TypeError):
        METRICS.gauge("hits")


@operation("reading", weight=20)
def reading() -> None:
    METRICS.collect()
    METRICS.openmetrics()
    METRICS.exposition("text/plain")
    HISTOGRAM.value.quantile(0.99)


@operation("create a registry in a new region", weight=500)
def create() -> None:
    region = Region()
    metrics = Metrics(region)
    metrics.counter("a").inc()
    metrics.openmetrics()
