"""Draws the report's plots as SVG. matplotlib is imported on first use, because only the `bench` extra installs it."""

import io
import statistics
import textwrap
from collections.abc import Sequence
from typing import Any

from perf.support.results import Curve, Result, Row, format_number

COLORS = {"win": "#0b6bb5", "loss": "#c2410c", "level": "#333333", "": "#808080"}
RATIO_LIMITS = (1e-3, 1e5)  # A logarithmic axis cannot show a ratio of zero or infinity.


def _figure(width: float, height: float) -> Any:
    from matplotlib.figure import Figure

    return Figure(figsize=(width, height), layout="constrained")


def _to_svg(figure: Any) -> str:
    import matplotlib

    out = io.StringIO()
    with matplotlib.rc_context({"svg.fonttype": "none"}):
        figure.savefig(out, format="svg")
    return out.getvalue()


def _clip(ratio: float) -> float:
    return min(max(ratio, RATIO_LIMITS[0]), RATIO_LIMITS[1])


def plot_ratios(rows: Sequence[Row], width: float = 11, row_height: float = 0.34) -> str:
    """Plot each pair's ratio and the median. The axis is logarithmic, so that 0.5 is as far from 1 as 2 is."""
    figure = _figure(width, 0.7 + row_height * len(rows))
    axes = figure.subplots()
    low = 0.8
    high = 1.25
    for y, row in enumerate(rows):
        ratios = [_clip(ratio) for ratio in row.ratios or [row.ratio]]
        color = COLORS[row.verdict]
        low = min(low, *ratios)
        high = max(high, *ratios)
        axes.plot(ratios, [y] * len(ratios), "o-", color=color, alpha=0.35, markersize=4)
        axes.plot(_clip(row.ratio), y, "D", color=color, markerfacecolor=color if row.verdict else "white")
    axes.axvline(1, color="black", linewidth=0.8)
    axes.set(xscale="log", xlim=(low / 1.1, high * 1.1), ylim=(len(rows) - 0.5, -0.5))
    steps = (1, 1.2, 1.5, 2, 3, 5, 7, 8, 9) if high / low < 8 else (1, 2, 5) if high / low < 500 else (1,)
    ticks = [step * 10.0**power for power in range(-3, 6) for step in steps]
    ticks = [tick for tick in ticks if low / 1.1 <= tick <= high * 1.1]
    axes.set_xticks(ticks, [f"{tick:g}" for tick in ticks], fontsize=9)
    axes.minorticks_off()
    axes.set_yticks(range(len(rows)), [textwrap.fill(row.label, 85) for row in rows], fontsize=8.5, parse_math=False)
    axes.set_xlabel("ratio (above 1 is better)", fontsize=9)
    axes.grid(axis="x", alpha=0.25)
    return _to_svg(figure)


def plot_curve(curve: Curve) -> str:
    """Plot the median of each point, with a band from its lowest to its highest sample."""
    figure = _figure(5.2, 3)
    axes = figure.subplots()
    xs, samples = zip(*curve.points, strict=True)
    medians = [statistics.median(each) for each in samples]
    axes.plot(xs, medians, "o-", color=COLORS["win"], markersize=3)
    axes.fill_between(xs, list(map(min, samples)), list(map(max, samples)), color=COLORS["win"], alpha=0.2)
    if len(xs) <= 8:  # These are chosen sizes, and not samples over time.
        if min(xs) > 0 and max(xs) >= 20 * min(xs):
            axes.set_xscale("log")
        axes.set_xticks(xs, [format_number(x) for x in xs])
    if min(medians) > 0 and max(medians) >= 20 * min(medians):
        axes.set_yscale("log")
    else:
        axes.set_ylim(min(0, *medians), 1.1 * max(map(max, samples)) or 1)
    axes.minorticks_off()
    axes.set(xlabel=curve.x_label, ylabel=curve.unit)
    axes.set_title(textwrap.fill(curve.what, 60), fontsize=10)
    axes.grid(alpha=0.25)
    return _to_svg(figure)


def plot_over_time(results: Sequence[Result]) -> str:
    """Plot one row for each result and one column for each unit, in which the servers' curves share the axes.

    A curve's name must be "workload, server, load". Its line is the median, and its band spans the samples.
    """
    units = list(dict.fromkeys(curve.unit for result in results for curve in result.curves))
    figure = _figure(3.6 * len(units), 2.3 * len(results))
    grid = figure.subplots(len(results), len(units), sharex=True, squeeze=False)
    for result, row in zip(results, grid, strict=True):
        for curve in result.curves:
            workload, server, _ = curve.what.split(", ", 2)
            axes = row[units.index(curve.unit)]
            (xs, samples) = zip(*curve.points, strict=True)
            color = COLORS["win" if server == "fastcore" else "loss"]
            axes.plot(xs, list(map(statistics.median, samples)), color=color, label=server)
            axes.fill_between(xs, list(map(min, samples)), list(map(max, samples)), color=color, alpha=0.2, linewidth=0)
            axes.set_title(f"{workload}: {curve.unit}", fontsize=10)
        for axes, unit in zip(row, units, strict=True):
            axes.set(**({"yscale": "log"} if unit.endswith(" ms") else {"ylim": (0, 1.1 * axes.dataLim.ymax)}))
            axes.grid(alpha=0.25)
    grid[0][0].legend()
    figure.supxlabel("seconds", fontsize=10)
    return _to_svg(figure)
