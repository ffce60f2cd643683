"""The line coverage of cext/, from the gcov data of the sanitized build."""

import collections
import re
import subprocess
from pathlib import Path

from tests.support.processes import ROOT
from tests.support.sanitizers.environment import BUILD

REQUIRED = 0.8
SERVERS = "net/ http/ proto/http1/ proto/scan.c proto/utf8.c"
UNTRUSTED = {
    "gateway": f"{SERVERS} h2/ proxy/ proto/json.c proto/jws.c proto/proxy_protocol.c proto/trace_context.c",
    "tasks": f"{SERVERS} proto/json.c proto/jobtext.c",
    "realtime": f"{SERVERS} fanout/ proto/websocket/ proto/json.c proto/jws.c shm/channels/",
    "kv": f"{SERVERS} proto/resp/request.c proto/resp/inline.c kv/commands/ kv/features/ kv/admin/ "
    "kv/core/client.c kv/core/connection.c kv/core/dispatch.c kv/rdb/items.c "
    "kv/rdb/stream_read.c kv/rdb/value_read.c kv/topology/cluster/peers.c raft/host/frame.c raft/host/handshake.c raft/host/link.c",
}
"""The files and directories that parse or act on the bytes that each service's clients and peers send."""


def clear_coverage() -> None:
    for file in BUILD.rglob("*.gcda"):
        file.unlink()


def print_coverage() -> None:
    """Print a row for each file and directory, and then the totals of UNTRUSTED."""
    notes = [file for file in BUILD.rglob("*.gcno") if "modules" not in file.relative_to(BUILD).parts]
    summary = subprocess.run(["gcov", "-n", *notes], capture_output=True, text=True, check=True).stdout
    executed = collections.Counter[str]()
    total = collections.Counter[str]()
    for file, percent, lines in re.findall(r"File '(.+\.c)'\nLines executed:(.+)% of (\d+)", summary):
        if not (ROOT / "cext" / file).exists():  # The build directory keeps the objects of deleted files.
            continue
        for name in (file, *(f"{parent}/" for parent in Path(file).parents[:-1])):
            executed[name] += round(float(percent) * int(lines) / 100)
            total[name] += int(lines)
    for name, lines in sorted(total.items()):
        print(f"cext/{name:50} {executed[name] / lines:4.0%} of {lines}")
    for service, text in UNTRUSTED.items():
        names = text.split()
        assert all(name in total for name in names), set(names) - set(total)
        share = sum(executed[name] for name in names) / (lines := sum(total[name] for name in names))
        print(f"{service}: {share:.1%} of the {lines} lines that handle untrusted input (required: {REQUIRED:.0%})")
