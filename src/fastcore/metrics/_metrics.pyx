"""The implementation of `fastcore.metrics`. Import these names from that package."""

import os
import re
import weakref
from array import array
from collections import namedtuple
from collections.abc import Callable, Iterator

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.ref cimport PyObject, Py_XDECREF
from posix.unistd cimport getpid

cdef extern from "Python.h":
    PyObject *bytes_new "PyBytes_FromStringAndSize"(const char *p, Py_ssize_t n) except NULL
    int _PyBytes_Resize(PyObject **bytes, Py_ssize_t n) except -1

SERIES_MAX = 4096
SLOTS_MAX = 32

OPENMETRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"
PROMETHEUS = "text/plain; version=0.0.4; charset=utf-8"

Layout = namedtuple("Layout", ["sub", "min_log2", "max_log2"], module=__name__)
Layout.__doc__ = """The log-linear bucket layout of a histogram, in stored units.

Attributes:
    sub: Each power of two has 2**sub buckets, for a relative error of at most 2**-sub. From 0 to 6.
    min_log2: Buckets below 2**min_log2 have equal widths.
    max_log2: Values from 2**max_log2 up share one bucket. Must exceed the other two and be at most 63.
"""

LATENCY = Layout(2, 0, 26)  # Histogram buckets for latencies in microseconds, from 1 us to 67 s.
SIZE = Layout(1, 6, 32)  # Histogram buckets for sizes in bytes, from 64 B to 4 GB.

Sample = namedtuple("Sample", ["labels", "value"], module=__name__)
Sample.__doc__ = "One series: a dict of labels and its value, which is an int or a HistogramValue."

Family = namedtuple("Family", ["name", "type", "unit", "help", "samples"], module=__name__)
Family.__doc__ = """All series of one metric.

Attributes:
    name: The metric name, without the `_total` suffix of counters.
    type: "counter", "gauge" or "histogram".
    samples: One Sample per series.
"""

cdef dict TYPES = {FC_METRICS_COUNTER: "counter", FC_METRICS_GAUGE: "gauge", FC_METRICS_HISTOGRAM: "histogram"}

_label_name = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*").fullmatch
_label_pairs = re.compile(r'([a-zA-Z_][a-zA-Z0-9_]*)="((?:[^"\\]|\\.)*)"').findall
_unescape = re.compile(r"\\(.)").sub

# Each process records into its own row of values in shared memory. Metrics objects are tracked here so that a forked
# child can stop using its parent's row.
_instances = weakref.WeakSet()


def _after_fork() -> None:
    cdef Metrics metrics
    for metrics in _instances:
        metrics.m.row = NULL
        metrics.m.slot = -1


os.register_at_fork(after_in_child=_after_fork)


cdef int fail(int64_t error, str subject) except -1:
    """Raise the exception for an FC_METRICS_* error code. `subject` starts its message."""
    message = f"{subject}: {fc_metrics_strerror(error).decode()}"
    if error == FC_METRICS_EBUSY:
        raise TimeoutError(message)
    if error in (FC_METRICS_EFULL, FC_METRICS_ESLOTS, FC_METRICS_EVERSION):
        raise RuntimeError(message)
    raise ValueError(message)


cdef fc_metrics_limits limits_for(object series_max, object slots_max) except *:
    if not 1 <= series_max <= 1 << 22 or not 1 <= slots_max <= 4096:
        raise ValueError(
            f"series_max ({series_max}) must be from 1 to 4194304, and slots_max ({slots_max}) must be from 1 to 4096"
        )
    return fc_metrics_limits_for(series_max, slots_max)


def section_size(*, series_max: int = SERIES_MAX, slots_max: int = SLOTS_MAX) -> int:
    """Return the number of bytes of shared memory that a Metrics registry with these limits reserves.

    Args:
        series_max: Maximum number of time series.
        slots_max: Maximum number of live processes that record values.
    """
    cdef fc_metrics_limits limits = limits_for(series_max, slots_max)
    return fc_metrics_size(&limits)


cdef bytes label_text(dict labels):
    """Validate `labels`, and return them in the text format of Prometheus, sorted by name."""
    parts = []
    for name in sorted(labels):
        value = labels[name]
        # Prometheus reserves the prefix "__" and, for histogram buckets, "le". "overflow" marks the series that
        # collects label combinations beyond `series_max`.
        if _label_name(name) is None or name.startswith("__") or name in ("le", "overflow"):
            raise ValueError(
                f"label {name!r} must match [a-zA-Z_][a-zA-Z0-9_]*, must not start with __ and must not be 'le' "
                "or 'overflow'"
            )
        if not isinstance(value, str):
            raise TypeError(f"label {name!r}: the value must be a str, not {type(value).__name__}")
        if "\\" in value or '"' in value or "\n" in value:
            value = value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
        parts.append(f'{name}="{value}"')
    return ",".join(parts).encode()


def _escaped_character(found):
    """Return the character for which a backslash escape in a label value stands."""
    return "\n" if found[1] == "n" else found[1]


cdef dict parse_labels(fc_slice text):
    cdef str line = text.p[:text.n].decode()
    pairs = _label_pairs(line)
    if "\\" in line:
        return {name: _unescape(_escaped_character, value) for name, value in pairs}
    return dict(pairs)


@cython.final
# __dealloc__ must call `region.unpin()` to release the shared memory, so the garbage collector must not clear `region`
# first.
@cython.no_gc_clear
cdef class Metrics:
    """Metrics(region=None, *, series_max=None, slots_max=None, section="metrics")\n--\n
    A metrics registry in shared memory. Each process records its own values, which are summed on reading.

    Series can be defined in any process, before or after fork, and are identified by name and labels. A process claims
    a worker slot when it first records a value. After it dies, `release(pid)` or a later claim frees the slot: its
    counters stay in the totals and its gauges are dropped. All values are stored as integers.

    Args:
        region: The shared memory. By default a new region is created and shared with children forked later.
        series_max: Maximum number of series (default 4096). Further label combinations are recorded in their metric's
            `{overflow="true"}` series.
        slots_max: Maximum number of live processes that record values (default 32).
        section: Name of the section in `region`. An existing section keeps its limits.

    Raises:
        ValueError: A limit is out of range or differs from that of the existing section.
    """

    def __init__(
        self,
        region: Region | None = None,
        *,
        series_max: int | None = None,
        slots_max: int | None = None,
        section: str = "metrics",
    ):
        if self.pinned:
            raise RuntimeError("this Metrics object is already initialised; __init__ must not be called twice")
        cdef fc_metrics_limits limits = limits_for(
            SERIES_MAX if series_max is None else series_max, SLOTS_MAX if slots_max is None else slots_max
        )
        cdef uint64_t size = fc_metrics_size(&limits)
        # A region of its own needs extra space for its header and for aligning the section.
        self.region = Region(size=size + 2 * FC_METRICS_ALIGN) if region is None else region
        # An existing section keeps its size.
        size = self.region.find(section) or size
        cdef char *base = self.region.address(section, size, FC_METRICS_ALIGN)
        self.pinned = True
        cdef int error = fc_metrics_open(&self.m, base, size, &limits)
        if error:
            fail(error, f"section {section!r}")
        for name, requested, actual in (
            ("series_max", series_max, self.m.limits.series),
            ("slots_max", slots_max, self.m.limits.slots),
        ):
            if requested is not None and requested != actual:
                raise ValueError(
                    f"shared memory section {section!r} already exists with {name}={actual}, but {name}={requested} "
                    "was requested; the values must match"
                )
        _instances.add(self)

    def __dealloc__(self):
        if self.pinned:
            self.region.unpin()

    cdef uint64_t *row(self) except NULL:
        if self.m.row == NULL:
            self.claim()
        return self.m.row

    cdef int family(self, fc_metrics_type kind, str name, str help, str unit, uint32_t scale,
                    fc_hist_layout layout) except -1:
        """Define a metric, or find the one that has this name, and return its index."""
        cdef bytes name_text = name.encode()
        cdef bytes help_text = help.encode()
        cdef bytes unit_text = unit.encode()
        cdef fc_metrics_family_def definition
        definition.type = kind
        definition.name = fc_slice(name_text, len(name_text))
        definition.help = fc_slice(help_text, len(help_text))
        definition.unit = fc_slice(unit_text, len(unit_text))
        definition.scale = scale
        definition.layout = layout
        cdef int index = fc_metrics_family(&self.m, &definition)
        if index < 0:
            fail(index, f"metric {name!r}")
        return index

    cdef Instrument bind_series(self, Instrument instrument, int family, dict labels):
        """Point `instrument` at the time series with these labels, creating the series if necessary."""
        cdef bytes text = label_text(labels)
        cdef int64_t cell = fc_metrics_hold(&self.m, family, fc_slice(text, len(text)), &instrument.hold)
        if cell < 0:
            fail(cell, f"labels {text.decode()}")
        instrument.metrics = self
        instrument.pid = getpid()
        instrument.cell = <uint32_t>cell
        instrument.overflowed = instrument.cell == fc_metrics_overflow(&self.m, family)
        return instrument

    cdef bytes text(self, fc_metrics_format format):
        """Render all metrics into a bytes object of the maximum size, without the GIL, and then shrink it to fit."""
        cdef fc_metrics_scrape scrape
        cdef size_t length
        fc_metrics_scrape_begin(&self.m, &scrape)
        cdef PyObject *out = bytes_new(NULL, scrape.bound)
        cdef char *at = PyBytes_AS_STRING(<object>out)
        with nogil:
            length = fc_metrics_scrape_write(&self.m, &scrape, format, at)
        _PyBytes_Resize(&out, length)
        text = <bytes>out
        Py_XDECREF(out)  # Resizing needed a raw pointer that held the only reference. `text` now has its own.
        return text

    @property
    def series_max(self) -> int:
        """The maximum number of time series (combinations of metric name and labels) that the registry can hold."""
        return self.m.limits.series

    @property
    def slots_max(self) -> int:
        """The maximum number of live processes that can record values."""
        return self.m.limits.slots

    @property
    def series_count(self) -> int:
        """The number of time series that exist.

        This excludes the `{overflow="true"}` series, which collect the label combinations beyond `series_max`.
        """
        return fc_metrics_series_count(&self.m)

    @property
    def changes(self) -> int:
        """A number that changes whenever any process adds or removes a series."""
        return fc_metrics_changes(&self.m)

    @property
    def usage(self) -> float:
        """How full the registry is, from 0 to 1. Histograms and long labels can fill it before `series_max` does."""
        return fc_metrics_usage(&self.m)

    @property
    def slot(self) -> int | None:
        """The index of this process's own set of metric values in shared memory, or None if it has not claimed one."""
        return None if self.m.row == NULL else self.m.slot

    def counter(self, name: str, help: str = "", /, **labels: str) -> Counter:
        """Get or create the Counter with this name and labels. The `_total` suffix of `name` is optional."""
        cdef Counter instrument = Counter.__new__(Counter)
        cdef int family = self.family(FC_METRICS_COUNTER, name.removesuffix("_total"), help, "", 1,
                                      fc_hist_layout(0, 0, 0))
        return self.bind_series(instrument, family, labels)

    def gauge(self, name: str, help: str = "", /, **labels: str) -> Gauge:
        """Get or create the Gauge with this name and labels. Its exported value is the sum over live processes."""
        cdef Gauge instrument = Gauge.__new__(Gauge)
        cdef int family = self.family(FC_METRICS_GAUGE, name, help, "", 1, fc_hist_layout(0, 0, 0))
        return self.bind_series(instrument, family, labels)

    def histogram(
        self, name: str, help: str = "", /, *, unit: str = "seconds", layout: Layout | None = None, **labels: str
    ) -> Histogram:
        """Get or create the Histogram with this name and labels.

        Args:
            name: Must end in `_<unit>`, as OpenMetrics requires.
            unit: "seconds" are stored as microseconds; other values are rounded to integers. Use "" for no unit.
            layout: Bucket layout. Defaults to LATENCY for seconds and to SIZE otherwise. The exported text always has
                one bucket per power of two; finer buckets only improve `quantile`.
        """
        cdef Histogram instrument = Histogram.__new__(Histogram)
        sub, min_log2, max_log2 = layout or (LATENCY if unit == "seconds" else SIZE)
        if not (0 <= sub <= 6 and 0 <= min_log2 <= 63 and 0 <= max_log2 <= 63):
            raise ValueError(
                f"metric {name!r}: histogram layout {layout} is out of range; its fields must be sub from 0 to 6, "
                "min_log2 from 0 to 63 and max_log2 from 0 to 63"
            )
        instrument.layout = fc_hist_layout(sub, min_log2, max_log2)
        instrument.scale = 1000000 if unit == "seconds" else 1
        cdef int family = self.family(FC_METRICS_HISTOGRAM, name, help, unit, instrument.scale, instrument.layout)
        return self.bind_series(instrument, family, labels)

    def remove(self, is_obsolete: Callable[[dict[str, str]], bool]) -> int:
        """Free the series for whose labels `is_obsolete` returns True, so that others can use their space.

        A series stays while the process that created an instrument for it keeps that instrument. It stays forever if
        that process had not called `claim`.

        Returns:
            The number of obsolete series that a later call may be able to free.

        Raises:
            TimeoutError: Another process has held the registry's lock for too long.
        """
        cdef fc_metrics_series_info series
        obsolete_ids = array("Q")
        for family in range(fc_metrics_family_count(&self.m)):
            series.id = 0  # The iteration starts at the first series.
            while fc_metrics_series_next(&self.m, family, &series):
                if is_obsolete(parse_labels(series.labels)):
                    obsolete_ids.append(series.id)
        cdef bytes ids = obsolete_ids.tobytes()
        cdef int64_t still_held = 0
        if obsolete_ids:
            still_held = fc_metrics_remove(&self.m, <const uint64_t *><const char *>ids, len(obsolete_ids))
        if still_held < 0:
            fail(still_held, "cannot remove series")
        return still_held

    def claim(self) -> int:
        """Reserve a slot in shared memory for this process's metric values, and return the slot's index.

        Does nothing more if the process already has a slot. Recording a value calls this method automatically.

        Raises:
            RuntimeError: All slots are in use.
        """
        cdef int slot = fc_metrics_claim(&self.m)
        if slot < 0:
            fail(slot, f"process {os.getpid()}")
        return slot

    def release(self, pid: int) -> None:
        """Free the shared memory slot that holds the metric values of the dead process `pid`.

        Call this after reaping the process, for example in gunicorn's child_exit hook.
        """
        fc_metrics_release(&self.m, pid)

    def is_leader(self) -> bool:
        """Return whether this process is the leader: the live process with the lowest `slot` index in the registry.

        Use it to run a periodic task in only one worker.
        """
        return fc_metrics_is_leader(&self.m) != 0

    def resign(self) -> None:
        """Leave the leadership to any process that has not resigned. Call this in a worker that begins to stop."""
        fc_metrics_resign(&self.m)

    def collect(self, names=None) -> list[Family]:
        """Return a snapshot of all metrics or of those in `names`, summed over all processes, in definition order.

        A metric's `{overflow="true"}` series, which collects label combinations beyond `series_max`, is included only
        once it has a value.
        """
        cdef fc_metrics_family_info info
        cdef fc_metrics_series_info series
        cdef uint32_t i
        families = []
        for i in range(fc_metrics_family_count(&self.m)):
            fc_metrics_family_get(&self.m, i, &info)
            name = info.name.p[:info.name.n].decode()
            if names is not None and name not in names:
                continue
            samples = []
            series.id = 0  # The iteration starts at the first series.
            while fc_metrics_series_next(&self.m, i, &series):
                samples.append(Sample(parse_labels(series.labels), read(&self.m, &info, series.cell)))
            if fc_metrics_sum(&self.m, info.overflow) != 0:
                samples.append(Sample({"overflow": "true"}, read(&self.m, &info, info.overflow)))
            unit = info.unit.p[:info.unit.n].decode()
            help = info.help.p[:info.help.n].decode()
            families.append(Family(name, TYPES[info.type], unit, help, samples))
        return families

    def samples(self, name: str) -> Iterator[Sample]:
        """Yield the samples that `collect` would return for the metric `name`, or nothing if it is not defined.

        Each series is read when it is reached, so the caller can pause between them. A series that is added or removed
        in the meantime may be missing.
        """
        cdef fc_metrics_family_info info
        cdef fc_metrics_series_info series
        cdef bytes wanted = name.encode()
        cdef uint32_t i
        for i in range(fc_metrics_family_count(&self.m)):
            fc_metrics_family_get(&self.m, i, &info)
            if info.name.p[:info.name.n] == wanted:
                break
        else:
            return
        series.id = 0  # The iteration starts at the first series.
        while fc_metrics_series_next(&self.m, i, &series):
            yield Sample(parse_labels(series.labels), read(&self.m, &info, series.cell))
        if fc_metrics_sum(&self.m, info.overflow) != 0:
            yield Sample({"overflow": "true"}, read(&self.m, &info, info.overflow))

    def openmetrics(self) -> bytes:
        """Render all metrics as OpenMetrics 1.0 text, whose content type is OPENMETRICS."""
        return self.text(FC_METRICS_OPENMETRICS)

    def prometheus(self) -> bytes:
        """Render all metrics in the Prometheus text format 0.0.4, whose content type is PROMETHEUS."""
        return self.text(FC_METRICS_PROMETHEUS)

    def exposition(self, accept: str | None = None) -> tuple[str, bytes]:
        """Return (content type, body) for a scrape: OpenMetrics if the Accept header lists it, else Prometheus text."""
        if accept is not None and "application/openmetrics-text" in accept:
            return OPENMETRICS, self.openmetrics()
        return PROMETHEUS, self.prometheus()


cdef object read(const fc_metrics *m, const fc_metrics_family_info *family, uint32_t cell):
    """Return the value of the series at `cell`, summed over all processes: an int or a HistogramValue."""
    cdef HistogramValue value
    if family.type == FC_METRICS_COUNTER:
        return fc_metrics_sum(m, cell)
    if family.type == FC_METRICS_GAUGE:
        return <int64_t>fc_metrics_sum(m, cell)  # A gauge can be negative.
    value = HistogramValue.__new__(HistogramValue)
    value.layout = family.layout
    value.scale = family.scale
    value.cells = PyBytes_FromStringAndSize(NULL, family.cells * sizeof(uint64_t))
    fc_metrics_sum_range(m, cell, family.cells, <uint64_t *><char *>value.cells)
    return value


cdef inline int64_t integer(object n) except? -1:
    # Check the type explicitly. A C integer parameter or an `int` annotation would truncate 1.5 to 1.
    if not isinstance(n, int):
        raise TypeError(f"a counter or gauge value must be an int, not {type(n).__name__}")
    return n


@cython.no_gc_clear  # __dealloc__ needs `metrics`.
cdef class Instrument:
    """Instrument()\n--\n
    Base class for a handle to one series. Handles with the same name and labels share their value.
    """

    def __init__(self, *args, **kwargs):
        raise TypeError("instruments must be created by Metrics.counter(), Metrics.gauge() or Metrics.histogram()")

    def __dealloc__(self):
        if self.hold and self.pid == getpid():
            fc_metrics_drop(&self.metrics.m, self.hold)


@cython.final
cdef class Counter(Instrument):
    """A monotonically increasing integer. Create it with `Metrics.counter`."""
    def inc(self, n=1) -> None:
        """Increase the counter by `n`, a non-negative int."""
        cdef int64_t amount = integer(n)
        if amount < 0:
            raise ValueError(f"a counter increment must be non-negative, not {amount}")
        fc_metrics_add(self.metrics.row(), self.cell, <uint64_t>amount)

    @property
    def value(self) -> int:
        """The total over all processes, including those that have exited."""
        return fc_metrics_sum(&self.metrics.m, self.cell)


@cython.final
cdef class Gauge(Instrument):
    """An integer that can rise and fall, summed over live processes. Create it with `Metrics.gauge`."""
    def inc(self, n=1) -> None:
        """Increase the gauge by the int `n`."""
        cdef int64_t amount = integer(n)
        fc_metrics_add(self.metrics.row(), self.cell, <uint64_t>amount)

    def dec(self, n=1) -> None:
        """Decrease the gauge by the int `n`."""
        cdef int64_t amount = integer(n)
        fc_metrics_add(self.metrics.row(), self.cell, 0 - <uint64_t>amount)

    def set(self, value) -> None:
        """Set this process's contribution to the gauge, an int."""
        cdef int64_t level = integer(value)
        fc_metrics_set(self.metrics.row(), self.cell, level)

    @property
    def value(self) -> int:
        """The gauge's current value, summed over all live processes."""
        return <int64_t>fc_metrics_sum(&self.metrics.m, self.cell)


@cython.final
cdef class Histogram(Instrument):
    """A distribution of observed values. Create it with `Metrics.histogram`."""
    def observe(self, double value, uint64_t times=1) -> None:
        """Record `value`, given in the histogram's unit, `times` times.

        Raises:
            ValueError: `value` is negative, NaN, or at least 2**53 (2**53 microseconds if the unit is seconds).
        """
        cdef double units = value * self.scale + 0.5  # The cast below then rounds to the nearest integer.
        if not (value >= 0 and units < 9007199254740992.0):  # The bound is 2**53. NaN fails both comparisons.
            raise ValueError(
                f"cannot record histogram value {value}: it must be at least 0 and below 2**53 (2**53 microseconds if "
                "the histogram measures seconds)"
            )
        fc_hist_record_many(self.layout, self.metrics.row() + self.cell, <uint64_t>units, times)

    @property
    def value(self) -> HistogramValue:
        """A snapshot of the observations of all processes, including those that have exited."""
        cdef fc_metrics_family_info info
        info.type = FC_METRICS_HISTOGRAM
        info.layout = self.layout
        info.scale = self.scale
        info.cells = fc_hist_cells(self.layout)
        return read(&self.metrics.m, &info, self.cell)


@cython.final
cdef class HistogramValue:
    """HistogramValue()\n--\n
    An immutable snapshot of a histogram.
    """

    def __init__(self, *args, **kwargs):
        raise TypeError("HistogramValue must be created by Metrics.collect() or Histogram.value")

    def __reduce__(self):
        return _restore_histogram_value, (self.layout, self.scale, self.cells)

    @property
    def count(self) -> int:
        """The number of observations."""
        cdef const uint64_t *cells = <const uint64_t *><const char *>self.cells
        cdef uint64_t count = 0
        cdef uint32_t i
        for i in range(2, fc_hist_cells(self.layout)):  # The buckets start at cell 2.
            count += cells[i]
        return count

    @property
    def sum(self) -> float:
        """The sum of all observations, in the histogram's unit."""
        return (<const uint64_t *><const char *>self.cells)[1] / <double>self.scale

    def buckets(self) -> list[tuple[float, int]]:
        """Return (inclusive upper bound, count) for each bucket. Counts are not cumulative; the last bound is inf."""
        cdef const uint64_t *cells = <const uint64_t *><const char *>self.cells
        cdef uint32_t bucket_count = fc_hist_buckets(self.layout)
        cdef uint32_t i
        cdef const uint64_t *counts = cells + 2  # The buckets start at cell 2.
        cdef double bound
        found = []
        for i in range(bucket_count - 1):
            # Stored values are integers, so a bucket's largest value is 1 below the next bucket's smallest.
            bound = (fc_hist_floor(self.layout, i + 1) - 1) / <double>self.scale
            found.append((bound, counts[i]))
        found.append((float("inf"), counts[bucket_count - 1]))
        return found

    def quantile(self, double q) -> float:
        """Estimate the quantile `q` (0 to 1), or return 0 if the histogram is empty.

        For values within the histogram's range, the estimate is never too low, and is too high by at most the width of
        one bucket.
        """
        return fc_hist_quantile(self.layout, <const uint64_t *><const char *>self.cells, q) / <double>self.scale

    def since(self, earlier: HistogramValue) -> HistogramValue:
        """Return the observations recorded since `earlier`, an older snapshot of the same series."""
        cdef HistogramValue other = earlier
        cdef const uint64_t *current = <const uint64_t *><const char *>self.cells
        cdef const uint64_t *previous = <const uint64_t *><const char *>other.cells
        cdef HistogramValue result = HistogramValue.__new__(HistogramValue)
        cdef uint64_t *cells
        cdef uint32_t i
        if len(self.cells) != len(other.cells):
            raise ValueError(
                "cannot subtract histograms with different numbers of buckets; both must have the same layout"
            )
        result.layout = self.layout
        result.scale = self.scale
        result.cells = PyBytes_FromStringAndSize(NULL, len(self.cells))
        cells = <uint64_t *><char *>result.cells
        for i in range(fc_hist_cells(self.layout)):
            cells[i] = current[i] - previous[i]
        return result


def _restore_histogram_value(fc_hist_layout layout, uint32_t scale, bytes cells not None):
    cdef HistogramValue value = HistogramValue.__new__(HistogramValue)
    if <size_t>len(cells) != fc_hist_cells(layout) * sizeof(uint64_t):
        raise ValueError("cannot unpickle a HistogramValue: the number of buckets must match its layout")
    value.layout = layout
    value.scale = scale
    value.cells = cells
    return value
