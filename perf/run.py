"""Run benchmarks and write the report: `make bench`, or `python -m perf.run [NAME ...] [-- OPTIONS]`.

Without names, this runs the standard suite. A named benchmark runs all of its scenarios.

Each benchmark is a separate program that saves its results in build/benchmarks. The report shows all results there, so
a run adds to it, and replaces only the earlier results of the same benchmark. OPTIONS are passed to the benchmarks. If
one fails, the others still run, the report shows the failure, and the exit status is 1.
"""

import argparse
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from perf.catalog import BENCHMARKS, SUITE, group_results
from perf.report import headlines, page, tables
from perf.support import results
from perf.support.loadlib import ROOT, SOURCES
from perf.support.results import Result

RESULTS_PAGE = ROOT / "docs/benchmarks.md"
CHART = ROOT / "docs/images/benchmarks.svg"
PUBLISHED_RESULTS = ROOT / "perf/results"


def run(name: str, options: Sequence[str], directory: Path) -> bool:
    """Run one benchmark and return whether it succeeded. A failure is saved as a result until a later run succeeds."""
    benchmark = BENCHMARKS[name]
    print(f"== {benchmark.title}", flush=True)
    arguments = ["-m", benchmark.module, *options]
    environment = {**os.environ, **SOURCES, results.DIRECTORY_VARIABLE: str(directory)}
    before = _modification_times(directory)
    status = subprocess.run([sys.executable, *arguments], cwd=ROOT, env=environment, check=False).returncode
    failure = Result(f"{name} failed", benchmark.module, shlex.join(["python", *arguments]), failed=True)
    if status == 0 and _modification_times(directory) != before:
        results.path_of(failure.name, directory).unlink(missing_ok=True)
        return True
    failure.notes.append(f"This run exited with status {status}." if status else "This run saved no results.")
    results.save(failure, directory)
    return False


def _modification_times(directory: Path) -> dict[Path, int]:
    return {file: file.stat().st_mtime_ns for file in directory.glob("*.json")}


def publish(saved: Sequence[Result]) -> None:
    """Save summaries in a tracked directory. The suite's results also replace the documentation's tables and chart.

    Raises:
        SystemExit: The results include only a part of the suite, so the documentation would mix several runs.
            Or a loss has no cause. In both cases, nothing is written.
    """
    groups = group_results(result for result in saved if not result.failed)
    suite = {benchmark: groups.get(benchmark) for benchmark in map(BENCHMARKS.__getitem__, SUITE)}
    if any(suite.values()):
        if missing := [name for name in SUITE if not suite[BENCHMARKS[name]]]:
            raise SystemExit(f"--docs needs the results of the whole suite, but these are missing: {' '.join(missing)}")
        unexplained = [label for each in suite.values() for label in tables.unexplained_losses(each or ())]
        if unexplained:
            advice = "--docs needs a cause for each loss; add these to perf/report/causes.py, and use --report-only:"
            raise SystemExit("\n  ".join([advice, *unexplained]))
        CHART.write_text(headlines.plot(saved))
        RESULTS_PAGE.write_text(tables.replace_results(RESULTS_PAGE.read_text(), suite))
    replaced = {benchmark.module for benchmark in groups}
    for result in results.load(PUBLISHED_RESULTS):
        if result.module in replaced:
            results.path_of(result.name, PUBLISHED_RESULTS).unlink()
    for each in groups.values():
        for result in each:
            results.save_summary(result, PUBLISHED_RESULTS)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help=f"benchmarks (default: the suite): {' '.join(BENCHMARKS)}"
    )
    parser.add_argument("--report-only", action="store_true", help="run nothing, and report the saved results")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--docs", action="store_true", help="also copy the report to docs/benchmarks.md and perf/results")
    mode.add_argument("--quick", action="store_true", help="smoke test, with a report in build/benchmarks-quick")
    split = argv.index("--") if "--" in argv else len(argv)
    args = parser.parse_args(argv[:split])
    options = argv[split + 1 :]
    if unknown := set(args.names) - set(BENCHMARKS):
        parser.error(f"unknown benchmark {', '.join(sorted(unknown))}; choose from {' '.join(BENCHMARKS)}")
    if args.report_only and (args.names or options):
        parser.error("--report-only cannot be combined with benchmark names or options")
    if options and not args.names:
        parser.error("options after -- require benchmark names")
    directory = results.QUICK_DIRECTORY if args.quick else results.DEFAULT_DIRECTORY
    directory.mkdir(parents=True, exist_ok=True)
    failed = []
    began = time.monotonic()
    for name in [] if args.report_only else args.names or (BENCHMARKS if args.quick else SUITE):
        preset = BENCHMARKS[name].quick if args.quick else "" if args.names else SUITE[name]
        if not run(name, [*preset.split(), *options], directory):
            failed.append(name)
        print(f"{(time.monotonic() - began) / 60:.1f} minutes so far", flush=True)
    saved = results.load(directory)
    (directory / "index.html").write_text(page.render(saved, quick=args.quick), encoding="utf-8")
    print(f"report: {directory / 'index.html'}")
    if args.docs:
        publish(saved)
    if failed:
        print(f"failed: {' '.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
