"""The chart in the README: a fixed selection of the suite's rows, which includes the workloads that fastcore loses."""

import dataclasses
import re
from collections.abc import Sequence

from perf.report import plots
from perf.support.results import Result, Row

HEADLINES = {
    "Gateway": {
        "plain proxy": r"^99 bytes, 64 connections",
        "a connection per request": r"^99 bytes, 1,000 connections",
        "TLS handshakes": r"^TLS, full handshakes",
        "TLS, 10 KB over HTTP/2": r"^TLS, 10 KB, HTTP/2",
        "TLS, 1 MB": r"^TLS, 1 MB",
        "cache hits": r"^cache hits",
        "JWTs of 200,000 users": r"^JWT \(HS256\) of",
        "a new JWT in each request": r"^JWT \(HS256\), a new",
        "forward auth": r"^forward auth",
        "HTTP/2 on both sides": r"^HTTP/2 on both sides \(",
        "gRPC": r"^unary gRPC",
    },
    "Tasks": {
        "synced enqueues, 64 connections": r"^put, 64 connections.* jobs/s",
        "synced fetch and ack, 1 connection": r"^fetch and acknowledge, 1 connection \(.* p50 in ms",
        "synced enqueue() in Python": r"^enqueue, sequential.* tasks/s",
        "empty jobs in a Python worker": r"^execute.* tasks/s",
        "enqueues on PostgreSQL": r"^single enqueues",
        "completed jobs on PostgreSQL": r"^jobs completed, one",
        "200 jobs a second on PostgreSQL": r"^200 jobs a second .*CPU time per job",
    },
    "Real-time": {
        "one message to thousands of clients": r"^one message to",
        "bursts of 16 messages": r"^16 messages to",
        "fan-out": r"^fan-out to .*Centrifugo",
        "connects on Redis": r"^connect and subscribe, on Redis .*the server's",
        "publications on Redis": r"^publish, 32 at a time, on Redis .*the server's",
    },
    "KV": {
        "GET": r"^GET, no pipelines",
        "pipelined SET": r"^SET, pipelines of 16",
        "synced SET": r"^SET, synced, 50 clients \(.* commands/s",
        "Celery's broker": r"^celery .* end to end",
        "writes, replicated mode": r"^replicated, writes.* each .*requests/s",
        "writes, sharded mode": r"^sharded, writes.* each .*requests/s",
    },
    "Toolkit": {
        "WSGI worker with Falcon": r"^Falcon, keep-alive",
        "LRU cache": r"^LRU mixed, 95 % hits \(",
        "skip list lookups": r"^look up",
        "LSM store reads": r"^get, present",
    },
}
"""For each service, the chart's labels and a regular expression for their rows. The lowest ratio of those is shown."""


def select(results: Sequence[Result]) -> list[Row]:
    """Return a row for each headline, with its label and peer. Raise ValueError if the results lack one."""
    rows = [row for result in results for row in result.rows if row.kind == "peer" and row.ratio]
    chosen = []
    for service, headlines in HEADLINES.items():
        for label, pattern in headlines.items():
            if not (matching := [row for row in rows if re.search(pattern, row.label)]):
                raise ValueError(f"no result matches the headline {label!r}")
            row = min(matching, key=lambda row: row.ratio or 0)
            peer = re.findall(r"\(peer: ([^,)]+)", row.label)[0]
            chosen.append(dataclasses.replace(row, what=f"{service}: {label}, against {peer}", unit=""))
    return chosen


def plot(results: Sequence[Result]) -> str:
    """Return the chart as SVG."""
    return plots.plot_ratios(select(results), width=9, row_height=0.24)
