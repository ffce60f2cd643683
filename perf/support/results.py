"""The results of load tests and microbenchmarks, and the JSON files through which they reach the report."""

import dataclasses
import datetime
import json
import math
import operator
import os
import platform
import re
import shlex
import statistics
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

from perf.support import programs
from perf.support.programs import ROOT

DIRECTORY_VARIABLE = "BENCH_RESULTS"
DEFAULT_DIRECTORY = ROOT / "build/benchmarks"
QUICK_DIRECTORY = ROOT / "build/benchmarks-quick"
PAIRS = 11
P99_SECONDS_MIN = 10
"""The shortest run whose p99 is compared. In runs of a second, the ratios of the pairs ranged from 0.02 to 5.3."""
HEADER = "what | ours | peer | ratio"

Kind = Literal["peer", "baseline", "control"]
"""What a ratio compares: fastcore with a peer, one program with its own baseline, or two identical peers."""

_ARGUMENTS = sys.argv[1:]  # A benchmark may remove the options that it has parsed.
_notes: list[str] = []


@dataclass
class Row:
    """One result: both medians, the median ratio, and the ratio of each pair. Above 1, `ours` is better.

    A row without a peer has no ratio.
    """

    what: str
    unit: str
    ours: float
    peer: float | None = None
    ratio: float | None = None
    ratios: list[float] = field(default_factory=list)
    kind: Kind = "peer"

    @property
    def label(self) -> str:
        return f"{self.what}, {self.unit}" if self.unit else self.what

    @property
    def verdict(self) -> str:
        """Return "win" or "loss" if about three quarters of the pairs agree, or "level". Without a peer, return ""."""
        if self.ratio is None or self.kind != "peer":
            return ""
        ratios = sorted(self.ratios or [self.ratio])
        outliers = len(ratios) // 4
        return "win" if ratios[outliers] > 1 else "loss" if ratios[-1 - outliers] < 1 else "level"

    def __str__(self) -> str:
        if self.peer is None or self.ratio is None:
            return f"{self.label} | {format_number(self.ours)} | - | -"
        return f"{self.label} | {format_number(self.ours)} | {format_number(self.peer)} | {self.ratio:.2f}"


@dataclass
class Curve:
    """A quantity as a function of a size or of time. Each point has an x value and one or more samples."""

    what: str
    unit: str
    x_label: str
    points: list[tuple[float, list[float]]] = field(default_factory=list)


@dataclass
class Result:
    """The contents of one results file: everything that one run of a benchmark reports."""

    name: str
    module: str
    command: str = ""
    method: str = ""
    at: str = ""
    commit: str = ""
    machine: str = ""
    versions: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    rows: list[Row] = field(default_factory=list)
    curves: list[Curve] = field(default_factory=list)
    raw: Any = None
    failed: bool = False


def row(
    what: str,
    unit: str,
    ours: Sequence[float],
    peer: Sequence[float],
    *,
    less_is_better: bool = False,
    kind: Kind = "peer",
) -> Row:
    """Compare paired samples. For a result without a peer, use `Row(what, unit, value)`."""
    ratios = [_ratio(b, a) if less_is_better else _ratio(a, b) for a, b in zip(ours, peer, strict=True)]
    return Row(what, unit, statistics.median(ours), statistics.median(peer), statistics.median(ratios), ratios, kind)


def choose_percentile(seconds: float) -> tuple[str, Callable[[Any], float]]:
    """Return the unit of the latency to compare in runs of this length, and a function that reads it from a run."""
    name = "p99" if seconds >= P99_SECONDS_MIN else "p50"
    return f"{name} in ms", operator.attrgetter(f"{name}_ms")


def _ratio(over: float, under: float) -> float:
    return over / under if under else math.inf if over else 1.0


def format_number(value: float) -> str:
    """Format a number with at least three significant digits: 41234, 85.2, 1.27."""
    return f"{value:.0f}" if abs(value) >= 999.5 else f"{value:.3g}"


def note(text: str) -> None:
    """Print a warning about the measurement, and include it in the next results that are written."""
    print(f"note: {text}", file=sys.stderr)
    _notes.append(text)


def describe_machine() -> str:
    """Describe the hardware and the operating system without identifying the host."""
    model = re.search(r"^model name\s*:\s*(.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    gibibytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    system = platform.freedesktop_os_release().get("PRETTY_NAME", "")
    cpus = f"{model[1] if model else platform.machine()}, {os.cpu_count()} CPUs"
    return f"{cpus}, {gibibytes:.0f} GiB, Linux {platform.release()}, {system}"


def _commit() -> str:
    if not programs.find("git"):
        return "unknown"
    command = ["git", "describe", "--always", "--dirty"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip() or "unknown"


def write_results(
    name: str, rows: Sequence[Row], raw: Any, versions: Mapping[str, str], curves: Sequence[Curve] = ()
) -> Path:
    """Save the running benchmark's results for the report, and return the file's path.

    They replace earlier results of the same name. The versions of the peer servers that were started are added.
    """
    main = sys.modules["__main__"]
    module = getattr(main.__spec__, "name", sys.argv[0])
    for text in programs.fallback_notes():
        note(text)
    result = Result(
        name,
        module,
        command=shlex.join(["python", "-m", module, *_ARGUMENTS]),
        method=main.__doc__ or "",
        at=datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
        commit=_commit(),
        machine=describe_machine(),
        versions={"python": platform.python_version(), **versions, **programs.started_versions()},
        notes=list(_notes),
        rows=list(rows),
        curves=list(curves),
        raw=raw,
    )
    _notes.clear()
    file = save(result, Path(os.environ.get(DIRECTORY_VARIABLE, DEFAULT_DIRECTORY)))
    print(f"raw results: {file}", file=sys.stderr)
    return file


def path_of(name: str, directory: Path) -> Path:
    return directory / f"{re.sub(r'[^a-z0-9]+', '-', name.lower())}.json"


def save(result: Result, directory: Path) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    file = path_of(result.name, directory)
    file.write_text(json.dumps(result, indent=1, default=vars) + "\n")
    return file


def save_summary(result: Result, directory: Path) -> None:
    """Save only what the report shows of `result`, with one line for each row and each curve."""
    fields = dataclasses.asdict(result)
    del fields["raw"]
    for curve in fields["curves"]:
        curve["points"] = [(x, _summarize_samples(samples)) for x, samples in curve["points"]]
    members = []
    for name, value in fields.items():
        if name in ("rows", "curves") and value:
            lines = ",\n".join(f"  {json.dumps(item)}" for item in value)
            members.append(f' "{name}": [\n{lines}\n ]')
        else:
            members.append(f' "{name}": {json.dumps(value)}')
    directory.mkdir(parents=True, exist_ok=True)
    path_of(result.name, directory).write_text("{\n" + ",\n".join(members) + "\n}\n")


def _summarize_samples(samples: Sequence[float]) -> list[float]:
    """Return at most three samples with the same minimum, median and maximum, which are all that a chart draws."""
    if len(samples) > 3:
        return [min(samples), statistics.median(samples), max(samples)]
    return list(samples)


def load(directory: Path) -> list[Result]:
    """Return all results that were saved in `directory`."""
    found = [Result(**json.loads(file.read_text())) for file in sorted(directory.glob("*.json"))]
    for result in found:
        result.rows = [Row(**fields) for fields in result.rows]
        result.curves = [Curve(**fields) for fields in result.curves]
    return found
