"""Run benchmarks and write the report: `make bench`, or `python -m perf.run [NAME ...] [-- OPTIONS]`.

Each benchmark is a separate program that saves its results in build/benchmarks. The report shows all results there, so
a run adds to it, and replaces only the earlier results of the same benchmark. OPTIONS are passed to the benchmarks. If
one fails, the others still run, the report shows the failure, and the exit status is 1.
"""

import argparse
import os
import shlex
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from perf.catalog import BENCHMARKS, group_results
from perf.report import page, tables
from perf.support import results
from perf.support.loadlib import ROOT, SOURCES
from perf.support.results import Result

RESULTS_PAGE = ROOT / "docs/benchmarks.md"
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
    """Replace these benchmarks' sections in the documentation, and copy their results to a tracked directory."""
    text = RESULTS_PAGE.read_text()
    for benchmark, each in group_results(result for result in saved if not result.failed).items():
        text = tables.replace_section(text, benchmark.title, "\n\n".join(map(tables.markdown, each)))
        for result in each:
            results.save(result, PUBLISHED_RESULTS)
    RESULTS_PAGE.write_text(text)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"benchmarks (default: all): {' '.join(BENCHMARKS)}")
    parser.add_argument("--report-only", action="store_true", help="run nothing, and report the saved results")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--docs", action="store_true", help="also copy the report to docs/benchmarks.md and perf/results")
    mode.add_argument("--quick", action="store_true", help="smoke test, with a report in build/benchmarks-quick")
    split = argv.index("--") if "--" in argv else len(argv)
    args, options = parser.parse_args(argv[:split]), argv[split + 1 :]
    if unknown := set(args.names) - set(BENCHMARKS):
        parser.error(f"unknown benchmark {', '.join(sorted(unknown))}; choose from {' '.join(BENCHMARKS)}")
    if args.report_only and (args.names or options):
        parser.error("--report-only cannot be combined with benchmark names or options")
    if options and not args.names:
        parser.error("options after -- require benchmark names")
    directory = results.QUICK_DIRECTORY if args.quick else results.DEFAULT_DIRECTORY
    directory.mkdir(parents=True, exist_ok=True)
    failed = []
    for name in [] if args.report_only else args.names or BENCHMARKS:
        quick = BENCHMARKS[name].quick.split() if args.quick else []
        if not run(name, [*quick, *options], directory):
            failed.append(name)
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
