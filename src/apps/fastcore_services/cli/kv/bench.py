"""`fastcore kv bench`: load on a key-value store, ours or another that speaks Redis' protocol."""

import argparse
import json
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from fastcore_services.cli.commands.bench import readable_us
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.node_directory import read_secret
from fastcore_services.common.runtime.exits import FAILED, OK, UNAVAILABLE, USAGE, CommandError

if TYPE_CHECKING:
    from fastcore._internal.respload import Report

PASSWORD_VARIABLE = "REDISCLI_AUTH"  # noqa: S105  its name; redis-cli reads it too
EXAMPLES = """\
  fastcore kv bench                                   64 clients for 10 s, nine reads for each write
  fastcore kv bench --port 6379 --ratio 0:1           writes alone, on another server
  fastcore kv bench --cluster --port 7001             a cluster: one node is enough to find the others
  fastcore kv bench --pipeline 16 --value 1000 --keys 1000000 --seconds 60

It writes keys that begin with `key:`, and leaves them there. One client has one request under way, or as many as
--pipeline says, and sends the next when one is answered: many clients find out how much a server can do, few how
quick it is. A generator on the same machine takes time from the server.

errors by their first word are the server's own, as in OOM; in lower case is what happened to a connection. They are not
tried again. The status is 1 when there were any."""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "bench", "Put load on a key-value store and print rates and latencies.", EXAMPLES)
    parser.add_argument("--host", default="127.0.0.1", help="(127.0.0.1)")
    parser.add_argument("--port", type=int, default=6380, help="(6380)")
    parser.add_argument("--cluster", action="store_true", help="send each key to the node that has it")
    parser.add_argument("--clients", type=int, default=64, metavar="N", help="(64)")
    parser.add_argument("--pipeline", type=int, default=1, metavar="N", help="requests under way of each client (1)")
    parser.add_argument("--ratio", type=share, default=0.9, metavar="READS:WRITES", help="GETs to SETs (9:1)")
    parser.add_argument("--value", type=int, default=100, metavar="BYTES", help="of each value (100)")
    parser.add_argument("--keys", type=int, default=100_000, metavar="N", help="different ones, drawn evenly (100000)")
    parser.add_argument("--no-fill", action="store_true", help="do not write each key once before the clock starts")
    parser.add_argument("--seconds", type=float, default=10, metavar="N", help="of measuring (10)")
    parser.add_argument("--warmup", type=float, default=0.5, metavar="SECONDS", help="load before measuring (0.5)")
    parser.add_argument("--user", default="", help="who logs in, if not `default`")
    parser.add_argument("--password-file", metavar="FILE", help=f"or environment {PASSWORD_VARIABLE}")
    parser.add_argument("--json", action="store_true", help="print the whole report as JSON")
    parser.set_defaults(run=run)


def share(text: str) -> float:
    """Of reads, in `9:1`."""
    reads, colon, writes = text.partition(":")
    if not colon or not reads.isdigit() or not writes.isdigit() or int(reads) + int(writes) == 0:
        raise argparse.ArgumentTypeError(f"{text!r}: write READS:WRITES, as in 9:1")
    return int(reads) / (int(reads) + int(writes))


def run(arguments: argparse.Namespace) -> int:
    from fastcore._internal import respload  # compiled, and only this command needs it

    on_terminal = sys.stderr.isatty()
    try:
        report = respload.run(
            arguments.host,
            arguments.port,
            cluster=arguments.cluster,
            clients=arguments.clients,
            pipeline=arguments.pipeline,
            reads=arguments.ratio,
            keys=arguments.keys,
            value_bytes=arguments.value,
            fill=not arguments.no_fill,
            duration=arguments.seconds,
            warmup=arguments.warmup,
            user=arguments.user,
            password=password(arguments.password_file),
            progress=show_progress if on_terminal else None,
        )
    except (ValueError, OverflowError) as error:
        raise CommandError(str(error), USAGE) from None
    except respload.Unreachable as error:
        raise CommandError(str(error), UNAVAILABLE) from None
    except OSError as error:
        raise CommandError(str(error)) from None
    if on_terminal:
        print("\r\033[K", end="", file=sys.stderr)
    print(json.dumps(report, indent=2) if arguments.json else text_of(report, arguments.cluster))
    return FAILED if report["failed"] or not report["rate"] else OK


def password(file: str | None) -> str:
    if file is None:
        return os.environ.get(PASSWORD_VARIABLE, "")
    return read_secret(Path(file))


def show_progress(phase: str, seconds: float, answered: int, failed: int) -> None:
    line = f"writing the keys: {answered}" if phase == "fill" else f"{seconds:.0f} s  {answered} answered"
    print(f"\r\033[K{line}  {failed} failed", end="", file=sys.stderr, flush=True)


def text_of(report: "Report", cluster: bool) -> str:
    """The report for people: only what happened has a line."""
    lines = [f"{report['rate']:.0f} requests/s in {report['seconds']:.2f} s"]
    for name, part in (("reads", report["reads"]), ("writes", report["writes"])):
        if latency := part["latency_us"]:
            figures = "  ".join(f"{quantile} {readable_us(us)}" for quantile, us in latency.items())
            lines.append(f"  {name:<11}{part['answered']}  {figures}")
    if report["reads"]["missing"]:
        lines.append(f"  missing    {report['reads']['missing']} reads found no key")
    errors = "; ".join(f"{word}: {count}" for word, count in report["errors"].items())
    lines.append(f"  failed     {report['failed']}" + (f"  ({errors})" if errors else ""))
    if report["redirected"]:
        hint = "" if cluster else ": this is one node of a cluster, which --cluster follows"
        lines.append(f"  redirected {report['redirected']} times{hint}")
    if report["interrupted"]:
        lines.append("  interrupted")
    return "\n".join(lines)
