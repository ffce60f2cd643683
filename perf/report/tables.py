"""Formats results as table cells, and as Markdown for docs/benchmarks.md."""

import re
import statistics
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from perf.catalog import Benchmark
from perf.report.causes import find_cause
from perf.support.results import Curve, Result, Row, format_number

COLUMNS = ("what", "ours", "peer", "ratio", "range of the pairs", "pairs", "result")
MARKS = ("<!-- results: written by `python -m perf.run --docs` -->", "<!-- end of results -->")
POINTS_MAX = 8
VERSION = re.compile(r"\d+(\.\d+)+")
ALWAYS_SHOWN = re.compile(r"\(peer: (celery|haproxy-headers|system-nginx|stack-\w+|\w+ River)\b")
"""The peers whose rows appear beside the strongest one's: they do the same work as fastcore, or are what users have."""
KIND_LABELS = {"baseline": "no peer: own baseline", "control": "control"}


def row_cells(row: Row) -> list[str]:
    """Return the text of each of `COLUMNS`."""
    if row.peer is None or row.ratio is None:
        return [row.label, format_number(row.ours), "-", "-", "-", "-", "no peer"]
    spread = f"{min(row.ratios):.2f} to {max(row.ratios):.2f}" if len(row.ratios) > 1 else "-"
    numbers = [format_number(row.ours), format_number(row.peer), f"{row.ratio:.2f}"]
    return [row.label, *numbers, spread, str(len(row.ratios) or 1), row.verdict or KIND_LABELS[row.kind]]


def curve_cells(curve: Curve) -> list[list[str]]:
    """Return a line of x values and a line of medians. A long curve is thinned out, but keeps its last point."""
    step = -(-len(curve.points) // POINTS_MAX)
    points = curve.points[::-step][::-1]
    return [
        [curve.x_label, *(format_number(x) for x, _ in points)],
        [curve.unit, *(format_number(statistics.median(samples)) for _, samples in points)],
    ]


def against_strongest_peers(rows: Iterable[Row]) -> list[Row]:
    """Of the rows that differ only in their peer, keep the one with the lowest ratio, and those of ALWAYS_SHOWN."""
    kept: dict[str, Row] = {}
    for row in rows:
        workload = row.label if ALWAYS_SHOWN.search(row.label) else re.sub(r" \(peer: [^)]*\)", "", row.label)
        if workload not in kept or (row.ratio or 0) < (kept[workload].ratio or 0):
            kept[workload] = row
    return list(kept.values())


def shown_rows(results: Iterable[Result]) -> list[Row]:
    """Return the rows of one benchmark that docs/benchmarks.md shows."""
    return against_strongest_peers(row for result in results for row in result.rows)


def unexplained_losses(results: Iterable[Result]) -> list[str]:
    """Return the labels of one benchmark's losses that would be shown without a cause."""
    return [row.label for row in shown_rows(results) if row.verdict == "loss" and not find_cause(row.label)]


def _markdown_table(rows: Sequence[Row]) -> str:
    """Format the rows. If any is a loss, a last column gives the causes."""
    has_losses = any(row.verdict == "loss" for row in rows)
    lines = [
        ["what", "ours", "peer", "ratio", "range", "cause of the loss"],
        ["---", "--:", "--:", "--:", "--:", "---"],
    ]
    for row in rows:
        label, ours, peer, ratio, spread, *_ = row_cells(row)
        if row.verdict == "loss":
            lines.append([label, ours, peer, f"**{ratio}**", spread, find_cause(row.label) or ""])
        else:
            lines.append([label, ours, peer, ratio, spread, ""])
    if not has_losses:
        lines = [cells[:-1] for cells in lines]
    return "\n".join(f"|{'|'.join(cells)}|" for cells in lines)


def _markdown_section(benchmark: Benchmark, results: Sequence[Result]) -> str:
    table = _markdown_table(shown_rows(results))
    notes = dict.fromkeys(f"Note: {note}" for result in results for note in result.notes)
    return "\n\n".join([f"### {benchmark.title}", f"`{results[0].command}`. {benchmark.guarantees}", *notes, table])


def replace_results(page: str, suite: Mapping[Benchmark, Any]) -> str:
    """Return `page` with each benchmark's list of results between the `MARKS`. Raise ValueError without the marks."""
    before, begin, rest = page.partition(MARKS[0])
    _, end, after = rest.partition(MARKS[1])
    if not end:
        raise ValueError(f"the page must contain the marks {MARKS[0]} and {MARKS[1]}")
    results = [result for each in suite.values() for result in each]
    origin = ", ".join(sorted({f"{result.at[:10]} at {result.commit} on {result.machine}" for result in results}))
    banners = {name: text for result in results for name, text in result.versions.items()}
    versions = sorted(f"{name} {match[0]}" for name, text in banners.items() if (match := VERSION.search(text)))
    heading = f"Measured on {origin}.\n\nVersions: {', '.join(versions)}."
    return "\n\n".join([before + begin, heading, *(_markdown_section(*each) for each in suite.items()), end + after])
