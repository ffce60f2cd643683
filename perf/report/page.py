"""Renders the report as one HTML page that loads nothing else."""

import base64
from collections import Counter
from collections.abc import Iterable, Sequence
from html import escape

from perf.catalog import BENCHMARKS, Benchmark, group_results
from perf.report import plots
from perf.report.tables import COLUMNS, curve_cells, row_cells
from perf.support.results import PAIRS, Result, Row

STYLE = f"""
body {{ font: 15px/1.5 system-ui, sans-serif; max-width: 70rem; margin: 2rem auto; padding: 0 1rem; color: #1a1a1a }}
h2 {{ margin-top: 2.5rem; border-bottom: 1px solid #bbb }}
table {{ border-collapse: collapse; width: 100%; font-size: 13px; font-variant-numeric: tabular-nums; margin: .7rem 0 }}
th, td {{ padding: .2rem .5rem; border-bottom: 1px solid #e2e2e2; text-align: right; white-space: nowrap }}
th:first-child, td:first-child, .text td, .text th {{ text-align: left; white-space: normal }}
.win td:nth-child(4), .win td:last-child {{ color: {plots.COLORS["win"]}; font-weight: 600 }}
.loss td:nth-child(4), .loss td:last-child {{ color: {plots.COLORS["loss"]}; font-weight: 600 }}
.warning {{ background: #fff4e0; border-left: 4px solid {plots.COLORS["loss"]}; padding: .4rem .8rem }}
.curves {{ display: grid; grid-template-columns: repeat(auto-fill, minmax(28rem, 1fr)); gap: 0 2rem }}
.details {{ color: #555; font-size: 13px }}
img {{ max-width: 100% }}
pre {{ white-space: pre-wrap }}
"""
INTRODUCTION = """<p>fastcore and each peer run in turns on the same machine. <i>ours</i> and <i>peer</i> are medians,
and <i>ratio</i> is the median of the ratios within the pairs of runs. Above 1, fastcore is better. A row is a
<i>win</i> or a <i>loss</i> if about three quarters of the pairs agree, and otherwise <i>level</i>. In the plots, a dot
is one pair and a diamond is the median. Hollow diamonds compare a program with itself, and count as neither.</p>"""


def _table(heading: Sequence[str], lines: Iterable[tuple[str, Sequence[str]]], style: str = "") -> str:
    """Format a table. Each line has a CSS class and its cells."""
    head = "".join(f"<th>{escape(cell)}</th>" for cell in heading)
    body = "".join(
        f'<tr class="{name}">{"".join(f"<td>{escape(cell)}</td>" for cell in cells)}</tr>' for name, cells in lines
    )
    return f'<table class="{style}"><tr>{head}</tr>{body}</table>'


def _rows(rows: Iterable[Row]) -> str:
    return _table(COLUMNS, ((row.verdict, row_cells(row)) for row in rows))


def _image(svg: str, description: str) -> str:
    return (
        f'<img alt="{escape(description)}" src="data:image/svg+xml;base64,{base64.b64encode(svg.encode()).decode()}">'
    )


def _warning(text: str) -> str:
    return f'<p class="warning">{escape(text)}</p>'


def _result(result: Result) -> Iterable[str]:
    yield f"<p><code>{escape(result.command)}</code></p>"
    yield from map(_warning, result.notes)
    if result.failed:
        return
    if compared := [row for row in result.rows if row.ratio is not None]:
        if (pairs := max(len(row.ratios) for row in compared)) < PAIRS:
            yield _warning(f"Pairs in this run: {pairs}. A ratio needs {PAIRS} to be reliable on a noisy machine.")
        yield _image(plots.plot_ratios(compared), "The ratios of the following table")
    if result.rows:
        yield _rows(result.rows)
    yield '<div class="curves">'
    for curve in result.curves:
        xs, medians = curve_cells(curve)
        yield f"<div>{_image(plots.plot_curve(curve), curve.what)}{_table(xs, [('', medians)])}</div>"
    versions = "; ".join(f"{name}: {text}" for name, text in result.versions.items())
    details = f"{result.at}, commit {result.commit}, {result.machine}. {versions}"
    yield f'</div><p class="details">{escape(details)}</p>'
    yield f"<details><summary>Method</summary><pre>{escape(result.method)}</pre></details>"


def _summary(groups: dict[Benchmark, list[Result]]) -> Iterable[str]:
    rows = {benchmark: [row for result in results for row in result.rows] for benchmark, results in groups.items()}
    yield "<h2>Summary</h2>"
    for benchmark, results in groups.items():
        if any(result.failed for result in results):
            yield _warning(f"The last run of “{benchmark.title}” failed.")
    if controls := [row for each in rows.values() for row in each if row.kind == "control"]:
        yield "<p>The control runs a peer against itself. Differences within its range may be noise.</p>"
        yield _rows(controls)
    else:
        yield _warning("The control has not run, so the machine's noise is unknown: make bench BENCH=control")
    heading = ("benchmark", "wins", "level", "losses", "other rows", "warnings")
    yield f"<table><tr>{''.join(f'<th>{cell}</th>' for cell in heading)}</tr>"
    for number, (benchmark, each) in enumerate(rows.items()):
        counts = Counter(row.verdict for row in each)
        cells = "".join(f"<td>{counts[verdict]}</td>" for verdict in ("win", "level", "loss", ""))
        cells += f"<td>{sum(len(result.notes) for result in groups[benchmark])}</td>"
        yield f'<tr><td><a href="#section-{number}">{escape(benchmark.title)}</a></td>{cells}</tr>'
    yield "</table>"
    if absent := [name for name, benchmark in BENCHMARKS.items() if benchmark not in groups]:
        yield f'<p class="details">Not run: {", ".join(absent)}.</p>'
    losses = [
        ("loss", [f"{benchmark.title}: {row.label}", *row_cells(row)[1:]])
        for benchmark, each in rows.items()
        for row in each
        if row.verdict == "loss"
    ]
    yield f"<h2>Losses</h2>{_table(COLUMNS, losses) if losses else '<p>No row of this report is a loss.</p>'}"


def _environment(results: Sequence[Result]) -> str:
    lines = {("machine", result.machine) for result in results} | {("commit", result.commit) for result in results}
    versions = {line for result in results for line in result.versions.items() if line[1] != "not installed"}
    cells = [("", line) for line in (*sorted(lines), *sorted(versions)) if line[1]]
    return f"<h2>Machine and versions</h2>{_table(('component', 'description'), cells, 'text')}"


def render(results: Sequence[Result], *, quick: bool = False) -> str:
    """Return the page. `quick` marks the results as those of a smoke test."""
    groups = group_results(results)
    parts = ["<h1>fastcore benchmarks</h1>"]
    if quick:
        parts.append(_warning("These results come from a smoke test with the shortest runs. They are not meaningful."))
    parts += [INTRODUCTION, *_summary(groups), _environment(results)]
    for number, (benchmark, each) in enumerate(groups.items()):
        parts.append(f'<h2 id="section-{number}">{escape(benchmark.title)}</h2>')
        parts.append(f"<p><b>Guarantees compared.</b> {escape(benchmark.guarantees)}</p>")
        parts += [part for result in each for part in _result(result)]
    head = '<meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>fastcore benchmarks</title>'
    body = "\n".join(parts)
    return f'<!doctype html>\n<html lang="en"><head>{head}<style>{STYLE}</style></head><body>\n{body}\n</body></html>\n'
