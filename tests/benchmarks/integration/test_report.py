"""Tests the path from a benchmark's results to the report."""

import importlib.util
import re
from pathlib import Path

import pytest

from perf import catalog, run
from perf.load.gateway import soak
from perf.report import causes, headlines, page, plots, tables
from perf.support import programs, results
from perf.support.loadlib import Load
from perf.support.results import Curve, Result, Row, row

BENCHMARK = """\
import sys
from perf.support import results
if sys.argv[1] == "save":
    results.note("a <note>")
    results.write_results(sys.argv[2], [results.row(sys.argv[3], "ms", [1, 2], [4, 4])], {}, {"peer": "1.2"})
sys.exit(sys.argv[1] == "fail")
"""


@pytest.fixture
def report(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the page of a runner that knows one benchmark, `fake`, and draws no plots."""
    (tmp_path / "fake.py").write_text(BENCHMARK)
    monkeypatch.setattr(run, "SOURCES", {"PYTHONPATH": str(tmp_path)})
    monkeypatch.setattr(run, "RESULTS_PAGE", tmp_path / "benchmarks.md")
    monkeypatch.setattr(run, "CHART", tmp_path / "chart.svg")
    monkeypatch.setattr(run, "PUBLISHED_RESULTS", tmp_path / "published")
    monkeypatch.setattr(results, "DEFAULT_DIRECTORY", tmp_path / "report")
    monkeypatch.setattr(plots, "plot_ratios", lambda rows: "<svg/>")
    monkeypatch.setitem(catalog.BENCHMARKS, "fake", catalog.Benchmark("fake", "Fake", "", "Both sync."))
    return tmp_path / "report/index.html"


def test_run_adds_to_the_report_and_replaces_only_results_of_the_same_name(report: Path) -> None:
    for name, label in (("one", "replaced-row"), ("two", "kept-row"), ("one", "new-row")):
        assert run.main(["fake", "--", "save", name, label]) == 0
    text = report.read_text()
    for expected in ("kept-row", "python -m fake save one new-row", "0.25 to 0.50", "peer: 1.2", "Both sync."):
        assert expected in text
    assert "a &lt;note&gt;" in text
    assert "replaced-row" not in text
    assert not run.PUBLISHED_RESULTS.exists()


def test_failed_or_silent_benchmark_is_reported_until_it_succeeds(report: Path) -> None:
    for behavior, message in (("fail", "exited with status 1"), ("nothing", "saved no results")):
        assert run.main(["fake", "--", behavior]) == 1
        assert message in report.read_text()
    assert run.main(["fake", "--", "save", "one", "x"]) == 0
    assert "failed" not in report.read_text()


def test_docs_option_publishes_a_whole_suite_against_the_strongest_peers(
    report: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin, end = tables.MARKS
    run.RESULTS_PAGE.write_text(f"{begin}\n### Other\n\nstale\n\n{end}\n### Kept\n")
    rows = [row(f"gets (peer: {name})", "ms", [2], [value]) for name, value in (("weak", 1), ("strong", 4))]
    results.save(Result("one", "fake", rows=rows, versions={"strong": "Strong v=8.1.0 bits=64"}), report.parent)
    results.save(Result("renamed", "fake"), run.PUBLISHED_RESULTS)
    monkeypatch.setattr(headlines, "HEADLINES", {"KV": {"reads": "^gets"}})
    monkeypatch.setattr(plots, "plot_ratios", lambda rows, **_: rows[0].label)
    monkeypatch.setattr(run, "SUITE", {"fake": "", "control": ""})
    with pytest.raises(SystemExit, match="missing: control"):
        run.main(["--report-only", "--docs"])
    del run.SUITE["control"]
    with pytest.raises(SystemExit, match=r"a cause for each loss.*\n  gets \(peer: strong\), ms$"):
        run.main(["--report-only", "--docs"])
    assert not run.CHART.exists()
    monkeypatch.setitem(causes.CAUSES, "^gets", "a reason")
    assert run.main(["--report-only", "--docs"]) == 0
    text = run.RESULTS_PAGE.read_text()
    assert "stale" not in text and "weak" not in text and "Versions: strong 8.1.0.\n" in text
    assert text.endswith(f"|gets (peer: strong), ms|2|4|**0.50**|-|a reason|\n\n{end}\n### Kept\n")
    assert run.CHART.read_text() == "KV: reads, against strong"
    assert [file.name for file in run.PUBLISHED_RESULTS.iterdir()] == ["one.json"]
    tables.replace_results((programs.ROOT / "docs/benchmarks.md").read_text(), {})


def test_peer_that_does_equal_work_is_shown_beside_the_strongest() -> None:
    speeds = {"nginx": 4, "caddy": 1, "system-nginx": 2}
    rows = [row(f"handshakes (peer: {name})", "", [2], [speed]) for name, speed in speeds.items()]
    assert tables.against_strongest_peers(rows) == [rows[0], rows[2]]


def test_published_suite_has_a_cause_for_each_loss_and_a_row_for_each_headline() -> None:
    published = results.load(run.PUBLISHED_RESULTS)
    groups = catalog.group_results(published)
    for name in catalog.SUITE:
        assert tables.unexplained_losses(groups.get(catalog.BENCHMARKS[name], ())) == []
    headlines.select(published)


def test_only_runs_of_ten_seconds_report_a_p99() -> None:
    load = Load(1, 1, 0, p50_ms=1, p99_ms=7)
    for seconds, expected in ((9.9, ("p50 in ms", 1)), (10, ("p99 in ms", 7))):
        unit, read = results.choose_percentile(seconds)
        assert (unit, read(load)) == expected


def test_published_result_keeps_only_what_the_report_shows(report: Path) -> None:
    curve = results.Curve("latency", "ms", "seconds", [(1, [5, 1, 2, 9, 4, 3]), (2, [7])])
    rows = [row("gets", "ms", [1, 2], [3, 4])]
    run.publish([Result("one", "fake", rows=rows, curves=[curve], raw={"runs": [1, 2]})])
    [published] = results.load(run.PUBLISHED_RESULTS)
    assert published.raw is None
    assert published.curves[0].points == [[1, [1, 3.5, 9]], [2, [7]]]
    assert tables.row_cells(published.rows[0]) == tables.row_cells(rows[0])


def test_summary_lists_only_losses_against_peers(report: Path) -> None:
    rows = [
        row("clear-loss", "", [1] * 9 + [3] * 2, [2] * 11),
        row("noisy", "", [1] * 8 + [3] * 3, [2] * 11),
        row("clear-win", "", [1], [2], less_is_better=True),
        row("own", "", [1], [2], kind="baseline"),
        row("same", "", [1], [2], kind="control"),
        Row("alone", "", 1),
    ]
    assert [each.verdict for each in rows] == ["loss", "level", "win", "", "", ""]
    assert str(rows[-1]) == "alone | 1 | - | -"
    text = page.render([Result("one", "fake", rows=rows)])
    losses = text.partition("<h2>Losses</h2>")[2].partition("<h2>")[0]
    assert re.findall(r"Fake: ([\w-]+)", losses) == ["clear-loss"]
    assert "own baseline" in text


def test_fallback_to_the_system_version_of_a_peer_is_noted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(programs, "PEERS", tmp_path)
    monkeypatch.setattr(programs, "_started", {})
    programs.resolve("nginx")
    [note] = programs.fallback_notes()
    assert "system's version (nginx version" in note
    (tmp_path / "nginx").write_text("#!/bin/sh\necho current")
    (tmp_path / "nginx").chmod(0o755)
    programs.resolve("nginx")
    assert (programs.started_versions(), programs.fallback_notes()) == ({"nginx": "current"}, [])


def test_every_benchmark_in_the_catalog_exists() -> None:
    assert [each.module for each in catalog.BENCHMARKS.values() if not importlib.util.find_spec(each.module)] == []


def test_soak_probes_find_the_highest_rate_that_keeps_up() -> None:
    def probe(rate: int) -> soak.Soak:
        return soak.Soak(rate, Load(rate, 1, 0, 1, 2 if rate <= 30_000 else 50), 1, [])

    assert [soak.highest_rate(probe, goal) for goal in (64_000, 20_000)] == [28_000, 20_000]


@pytest.mark.full
def test_plots_accept_zero_and_infinite_values() -> None:
    pytest.importorskip("matplotlib", reason="only the bench extra installs matplotlib")
    assert "extreme" in plots.plot_ratios([row("extreme", "", [0, 1], [1, 0])])
    assert "flat" in plots.plot_curve(Curve("flat", "ms", "keys", [(10, [0]), (1000, [0, 0])]))
