"""`fastcore kv bench`: a load generator for any server that implements the Redis protocol."""

import argparse
import json
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from fastcore_services.cli.commands.bench import readable_us
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.node_directory import read_secret
from fastcore_services.common.process.exits import FAILED, OK, UNAVAILABLE, USAGE, CommandError

if TYPE_CHECKING:
    from fastcore._internal.respload import Report

# redis-cli reads the same environment variable.
PASSWORD_VARIABLE = "REDISCLI_AUTH"  # noqa: S105
EXAMPLES = """\
  fastcore kv bench                                   64 clients for 10 s, nine reads for each write
  fastcore kv bench --port 6379 --ratio 0:1           only writes, on another server
  fastcore kv bench --cluster --port 7001             a cluster: one node is enough to find the others
  fastcore kv bench --pipeline 16 --value 1000 --keys 1000000 --seconds 60

The benchmark writes keys that start with `key:` and does not delete them. Each client keeps --pipeline requests in
flight. Use many clients to measure throughput, and few to measure latency. On the server's machine, the benchmark
competes with the server for CPU time.

Server errors are counted by their prefix, such as OOM; connection errors are in lower case. Failed requests are not
retried. The exit status is 1 if any request failed."""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    """Register the `bench` subcommand."""
    parser = command(subparsers, "bench", "Benchmark a key-value store and print its throughput and latency.", EXAMPLES)
    parser.add_argument("--host", default="127.0.0.1", help="server address (127.0.0.1)")
    parser.add_argument("--port", type=int, default=6380, help="server port (6380)")
    parser.add_argument("--cluster", action="store_true", help="send each key to the node that has it")
    parser.add_argument("--clients", type=int, default=64, metavar="N", help="concurrent clients (64)")
    parser.add_argument("--pipeline", type=int, default=1, metavar="N", help="requests in flight per client (1)")
    parser.add_argument(
        "--ratio", type=parse_ratio, default=0.9, metavar="READS:WRITES", help="ratio of GET to SET (9:1)"
    )
    parser.add_argument("--value", type=int, default=100, metavar="BYTES", help="value size (100)")
    parser.add_argument(
        "--keys", type=int, default=100_000, metavar="N", help="number of keys, chosen uniformly (100000)"
    )
    parser.add_argument("--no-fill", action="store_true", help="do not write every key before the measurement")
    parser.add_argument("--seconds", type=float, default=10, metavar="N", help="duration of the measurement (10)")
    parser.add_argument("--warmup", type=float, default=0.5, metavar="SECONDS", help="duration of the warm-up (0.5)")
    parser.add_argument("--user", default="", help="user name for AUTH (default)")
    parser.add_argument("--password-file", metavar="FILE", help=f"file with the password (${PASSWORD_VARIABLE})")
    parser.add_argument("--json", action="store_true", help="print the whole report as JSON")
    parser.set_defaults(run=run)


def parse_ratio(text: str) -> float:
    """Parse a READS:WRITES ratio, and return the fraction of reads. For example, `9:1` gives 0.9."""
    reads, colon, writes = text.partition(":")
    if not colon or not reads.isdigit() or not writes.isdigit() or int(reads) + int(writes) == 0:
        raise argparse.ArgumentTypeError(f"the ratio must be READS:WRITES, such as 9:1, not {text!r}")
    return int(reads) / (int(reads) + int(writes))


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv bench` and return its exit status."""
    from fastcore._internal import respload  # Only this command needs the compiled module.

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
            password=read_password(arguments.password_file),
            progress=show_progress if on_terminal else None,
        )
    except (ValueError, OverflowError) as error:
        raise CommandError(str(error), USAGE) from None
    except respload.UnreachableError as error:
        raise CommandError(str(error), UNAVAILABLE) from None
    except OSError as error:
        raise CommandError(str(error)) from None
    if on_terminal:
        print("\r\033[K", end="", file=sys.stderr)
    print(json.dumps(report, indent=2) if arguments.json else format_report(report, arguments.cluster))
    return FAILED if report["failed"] or not report["rate"] else OK


def read_password(file: str | None) -> str:
    """Return the password from `file`, or from the environment if `file` is None."""
    if file is None:
        return os.environ.get(PASSWORD_VARIABLE, "")
    return read_secret(Path(file))


def show_progress(phase: str, seconds: float, completed: int, failed: int) -> None:
    line = f"writing the keys: {completed}" if phase == "fill" else f"{seconds:.0f} s  {completed} completed"
    print(f"\r\033[K{line}  {failed} failed", end="", file=sys.stderr, flush=True)


def format_report(report: "Report", cluster: bool) -> str:
    """Format the report as text, omitting lines that do not apply."""
    lines = [f"{report['rate']:.0f} requests/s in {report['seconds']:.2f} s"]
    for name, part in (("reads", report["reads"]), ("writes", report["writes"])):
        if latency := part["latency_us"]:
            quantiles = "  ".join(f"{quantile} {readable_us(us)}" for quantile, us in latency.items())
            lines.append(f"  {name:<11}{part['completed']}  {quantiles}")
    if report["reads"]["missing"]:
        lines.append(f"  missing    {report['reads']['missing']} reads found no key")
    errors = "; ".join(f"{word}: {count}" for word, count in report["errors"].items())
    lines.append(f"  failed     {report['failed']}" + (f"  ({errors})" if errors else ""))
    if report["redirected"]:
        hint = "" if cluster else ": the server is a cluster node; use --cluster to follow redirects"
        lines.append(f"  redirected {report['redirected']} times{hint}")
    if report["interrupted"]:
        lines.append("  interrupted")
    return "\n".join(lines)
