"""Formats results as table cells, and as Markdown for docs/benchmarks.md."""

import re
import statistics
from collections.abc import Sequence

from perf.support.results import Curve, Result, Row, format_number

COLUMNS = ("what", "ours", "peer", "ratio", "range of the pairs", "pairs", "result")
MARKS = ("<!-- results: written by `python -m perf.run --docs` -->", "<!-- end of results -->")
POINTS_MAX = 8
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


def _markdown_table(heading: Sequence[str], *lines: Sequence[str]) -> str:
    return "\n".join(f"| {' | '.join(line)} |" for line in (heading, ["---"] * len(heading), *lines))


def markdown(result: Result) -> str:
    versions = "; ".join(f"{name}: {text}" for name, text in result.versions.items() if text != "not installed")
    parts = [f"`{result.command}`, {result.at[:10]}, on {result.machine}. Versions: {versions}.", *result.notes]
    if result.rows:
        parts.append(_markdown_table(COLUMNS, *map(row_cells, result.rows)))
    for curve in result.curves:
        parts += [f"{curve.what}:", _markdown_table(*curve_cells(curve))]
    return "\n\n".join(parts)


def replace_section(page: str, title: str, text: str) -> str:
    """Return `page` with this section between the `MARKS` replaced or appended. Raise ValueError without the marks."""
    before, begin, rest = page.partition(MARKS[0])
    body, end, after = rest.partition(MARKS[1])
    if not end:
        raise ValueError(f"the page must contain the marks {MARKS[0]} and {MARKS[1]}")
    section = f"### {title}\n\n{text}\n\n"
    pattern = re.compile(rf"^### {re.escape(title)}\n.*?(?=^### |\Z)", re.DOTALL | re.MULTILINE)
    body, count = pattern.subn(lambda _: section, body)
    return f"{before}{begin}{body}{'' if count else section}{end}{after}"
