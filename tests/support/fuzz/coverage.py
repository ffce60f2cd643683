"""The lines of cext/ that each server fuzzer reaches, from the gcov data of the sanitized build."""

import collections
import json
import subprocess
import textwrap
from collections.abc import Iterable, Mapping
from pathlib import Path

from tests.support.processes import ROOT
from tests.support.sanitizers.environment import BUILD

REQUIRED = 0.8
SERVERS = "net/ http/ proto/http1/ proto/scan.c proto/utf8.c"
KV = (
    f"{SERVERS} proto/resp/request.c proto/resp/inline.c kv/commands/ kv/features/ kv/admin/ kv/core/client.c "
    "kv/core/connection.c kv/core/dispatch.c kv/rdb/items.c kv/rdb/stream_read.c kv/rdb/value_read.c"
)
UNTRUSTED = {
    "gateway": f"{SERVERS} h2/ proxy/ proto/json.c proto/jws.c proto/proxy_protocol.c proto/trace_context.c",
    "wsgi": SERVERS,
    "realtime": f"{SERVERS} fanout/ proto/websocket/ proto/json.c proto/jws.c shm/channels/",
    "broker": f"{SERVERS} proto/json.c proto/jobtext.c",
    "kv": KV,
    "sharded": f"{KV} kv/topology/cluster/peers.c raft/host/frame.c raft/host/handshake.c raft/host/link.c",
}
"""For each fuzzer, the files and directories that parse or act on the bytes that its server's clients and peers send."""

Coverage = dict[tuple[str, int], bool]
"""Whether each executable line has run, by file and line number."""


def clear_coverage() -> None:
    for file in BUILD.rglob("*.gcda"):
        file.unlink()


def read_coverage() -> Coverage:
    """Return what the servers that have exited since `clear_coverage` have run."""
    notes = [file for file in BUILD.rglob("*.gcno") if "modules" not in file.relative_to(BUILD).parts]
    command = ["gcov", "--json-format", "--stdout", *notes]
    reports = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    coverage: Coverage = {}
    for report in map(json.loads, reports.splitlines()):
        for source in report["files"]:
            file = source["file"]
            # The build directory keeps the objects of deleted files.
            if not file.endswith(".c") or not (ROOT / "cext" / file).exists():
                continue
            for line in source["lines"]:
                key = (file, line["line_number"])
                coverage[key] = coverage.get(key, False) or line["count"] > 0
    return coverage


def merge(coverages: Iterable[Coverage]) -> Coverage:
    merged: Coverage = {}
    for coverage in coverages:
        for key, has_run in coverage.items():
            merged[key] = merged.get(key, False) or has_run
    return merged


def measure(coverage: Coverage, scope: str) -> tuple[float, int]:
    """Return the share of the lines in the files and directories of `scope` that have run, and the number of lines."""
    prefixes = tuple(scope.split())
    files = {file for file, _ in coverage}
    missing = [prefix for prefix in prefixes if not any(file.startswith(prefix) for file in files)]
    assert not missing, f"UNTRUSTED names {missing}, which have no lines"
    lines = [has_run for (file, _), has_run in coverage.items() if file.startswith(prefixes)]
    return sum(lines) / len(lines), len(lines)


def summarize(by_fuzzer: Mapping[str, Coverage]) -> str:
    """Return a paragraph with the coverage of all fuzzers together, that of each alone, and their scope."""
    share, lines = measure(merge(by_fuzzer.values()), " ".join(UNTRUSTED[name] for name in by_fuzzer))
    alone = [f"`{name}` {measure(coverage, UNTRUSTED[name])[0]:.0%}" for name, coverage in by_fuzzer.items()]
    return (
        f"Together, the server fuzzers reach {share:.0%} of the {lines:,} lines of C that we list as handling "
        "untrusted input. Of the listed lines that its own server contains, including the shared network and HTTP "
        f"code, each alone reaches: {', '.join(alone)}. Python and Cython are not counted, and so neither is most of "
        "the task queue's protocol."
    )


def print_coverage(by_fuzzer: Mapping[str, Coverage]) -> None:
    """Print a row for each file and directory with a column for each fuzzer, and then the summary."""
    columns = {**by_fuzzer, "together": merge(by_fuzzer.values())}
    total = _count_by_path(columns["together"])
    reached = [_count_by_path(key for key, has_run in coverage.items() if has_run) for coverage in columns.values()]
    print(f"{'':55}", *(f"{name:>8}" for name in columns), f"{'lines':>8}")
    for path, lines in sorted(total.items()):
        print(f"cext/{path:50}", *(f"{counts[path] / lines:8.0%}" for counts in reached), f"{lines:8}")
    print(f"\nThe release gate requires {REQUIRED:.0%} for each service. For docs/releasing.md:\n")
    print(textwrap.fill(summarize(by_fuzzer), 120))


def _count_by_path(lines: Iterable[tuple[str, int]]) -> collections.Counter[str]:
    """Count lines for their file, and for each directory above it."""
    by_file = collections.Counter(file for file, _ in lines)
    by_path = by_file.copy()
    for file, count in by_file.items():
        for parent in Path(file).parents[:-1]:
            by_path[f"{parent}/"] += count
    return by_path
