"""The command line of the HTTP load generator, which is written in C, so that the client is not the bottleneck."""

import argparse
import json
import sys
from pathlib import Path
from typing import Any

from fastcore_client._shared.arguments import parse_argument, positive
from fastcore_client._shared.exits import FAILED, NO_INPUT, OK, UNAVAILABLE, USAGE, CommandError
from fastcore_client._shared.units import parse_duration
from perf.loadgen.build import load_generator

EXAMPLES = """\
examples:
  python -m perf.loadgen http://127.0.0.1:8080/              64 connections for 10 s, at maximum throughput
  python -m perf.loadgen http://127.0.0.1:8080/ -c 256 -d 30s -R 20000   measure latency at a fixed request rate
  python -m perf.loadgen http://127.0.0.1:8080/ -n 100000 --no-keepalive --json
  python -m perf.loadgen http://127.0.0.1:8080/api -X POST -H 'Content-Type: text/xml' -b @order.xml

The exit status is 1 if any request fails or gets a 4xx or 5xx response. Ctrl-C prints the results so far."""

ERROR_LABELS = {
    "connect": "connection failed",
    "reset_before_response": "connection lost before the response",
    "cut_response": "truncated response",
    "timeout": "timed out",
    "bad_response": "invalid HTTP response",
}
CONNECTION_LABELS = {
    "closed_idle": "closed by the server between requests",
    "connects_failed": "attempts failed with no request pending",
    "unsolicited": "closed after unsolicited data",
}


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m perf.loadgen",
        description="Load-test a URL and print throughput and latencies.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("url", metavar="URL", help="http://host:port/path")
    parser.add_argument(
        "-c", "--connections", type=positive, default=64, metavar="N", help="number of connections (default: 64)"
    )
    parser.add_argument(
        "-d", "--duration", type=duration, metavar="TIME", help="test duration (default: 10s, unless -n is given)"
    )
    parser.add_argument("-n", "--requests", type=positive, metavar="N", help="stop after N requests")
    parser.add_argument(
        "-R", "--rate", type=positive, metavar="N", help="total requests per second (default: unlimited)"
    )
    parser.add_argument(
        "-w", "--warmup", type=duration, default=0, metavar="TIME", help="warm-up time before measuring"
    )
    parser.add_argument(
        "-p", "--pipeline", type=positive, default=1, metavar="N", help="pipelined requests per connection (default: 1)"
    )
    parser.add_argument("--no-keepalive", action="store_true", help="open a new connection for each request")
    parser.add_argument("-X", "--method", help="HTTP method (default: GET, or POST if there is a body)")
    parser.add_argument("-H", "--header", type=header, action="append", default=[], metavar="'NAME: VALUE'")
    parser.add_argument("-b", "--body", default="", metavar="TEXT", help="request body, or @FILE")
    parser.add_argument(
        "-t", "--timeout", type=duration, default=10_000, metavar="TIME", help="response timeout (default: 10s)"
    )
    parser.add_argument(
        "--connect-timeout", type=duration, default=3000, metavar="TIME", help="connect timeout (default: 3s)"
    )
    parser.add_argument("--json", action="store_true", help="print the whole report as JSON")
    return parser


def duration(text: str) -> int:
    """Parse a non-zero duration argument and return it in milliseconds."""
    milliseconds = parse_argument(parse_duration, text)
    if milliseconds == 0:
        raise argparse.ArgumentTypeError("the duration must be greater than zero")
    return milliseconds


def header(text: str) -> tuple[str, str]:
    """Parse a 'Name: value' argument."""
    name, colon, value = text.partition(":")
    if not colon or not name.strip():
        raise argparse.ArgumentTypeError("the header must have the form 'Name: value'")
    return name.strip(), value.strip()


def read_body(text: str) -> bytes:
    """Return the request body: the text itself, or the contents of FILE for `@FILE`."""
    if not text.startswith("@"):
        return text.encode()
    try:
        return Path(text[1:]).read_bytes()
    except OSError as error:
        raise CommandError(f"{text[1:]}: {error.strerror}", NO_INPUT) from None


def run(arguments: argparse.Namespace) -> int:
    """Run the load test, print the report and return the exit status."""
    loadgen = load_generator()
    body = read_body(arguments.body)
    seconds = arguments.duration / 1000 if arguments.duration else None if arguments.requests else 10.0
    on_terminal = sys.stderr.isatty()
    try:
        report = loadgen.run(
            arguments.url,
            progress=show_progress if on_terminal else None,
            connections=arguments.connections,
            duration=seconds,
            requests=arguments.requests,
            rate=arguments.rate,
            keepalive=not arguments.no_keepalive,
            pipeline=arguments.pipeline,
            method=arguments.method or ("POST" if body else "GET"),
            headers=arguments.header,
            body=body,
            timeout=arguments.timeout / 1000,
            connect_timeout=arguments.connect_timeout / 1000,
            warmup=arguments.warmup / 1000,
        )
    except ValueError as error:
        raise CommandError(str(error), USAGE) from None
    except loadgen.UnreachableError as error:
        raise CommandError(str(error), UNAVAILABLE) from None
    except OSError as error:
        raise CommandError(str(error)) from None
    if on_terminal:
        print("\r\033[K", end="", file=sys.stderr)
    print(json.dumps(report, indent=2) if arguments.json else format_report(report))
    error_responses = report["status_classes"]["4xx"] + report["status_classes"]["5xx"]
    return FAILED if report["failed"] or error_responses or not report["responses"] else OK


def show_progress(seconds: float, responses: int, failures: int, in_flight: int) -> None:
    """Redraw the status line on standard error."""
    rate = responses / seconds if seconds else 0
    line = f"{seconds:.0f} s  {responses} responses  {rate:.0f}/s  {failures} failed  {in_flight} in flight"
    print(f"\r\033[K{line}", end="", file=sys.stderr, flush=True)


def format_report(report: dict[str, Any]) -> str:
    """Format `report` as text, omitting the error categories that did not occur."""
    target_rate = report["options"]["rate"]
    target_note = f" (target {target_rate})" if target_rate else ""
    lines = [
        f"{report['url']}  {report['options']['connections']} connections"
        + ("" if report["options"]["keepalive"] else ", one for each request"),
        f"  requests   {report['requests']} in {report['seconds']:.2f} s, {report['responses']} completed",
        f"  rate       {report['rate']:.1f}/s{target_note}, {report['bytes_per_second'] / 1e6:.2f} MB/s",
    ]
    if (latency := report["latency_us"]) is not None:
        since = "from scheduled send time" if target_rate else "from actual send time"
        lines.append("  latency    " + "  ".join(f"{n} {readable_us(us)}" for n, us in latency.items()) + f"  {since}")
    lines.append("  statuses   " + ("  ".join(f"{s}: {n}" for s, n in report["statuses"].items()) or "none"))
    errors = [f"{ERROR_LABELS[kind]}: {n}" for kind, n in report["errors"].items() if n]
    causes = [f"{cause}: {n}" for cause, n in report["causes"].items()]
    lines.append(f"  failed     {report['failed']}" + (f"  ({'; '.join(errors + causes)})" if errors else ""))
    counts = report["connections"]
    unusual = [f", {counts[name]} {label}" for name, label in CONNECTION_LABELS.items() if counts[name]]
    lines.append(f"  connected  {counts['opened']} times{''.join(unusual)}")
    if report["unsent"]:
        lines.append(f"  unsent     {report['unsent']} scheduled requests; the target rate is too high")
    if report["interrupted"]:
        lines.append(f"  interrupted, {report['unfinished']} requests were in flight")
    return "\n".join(lines)


def readable_us(microseconds: float) -> str:
    """Format a latency with three significant digits and a unit: 85.2us, 1.27ms, 3.05s."""
    for limit, factor, unit in ((1e3, 1, "us"), (1e6, 1e3, "ms")):
        if microseconds < limit:
            return f"{microseconds / factor:.3g}{unit}"
    return f"{microseconds / 1e6:.3g}s"


def main(argv: list[str] | None = None) -> int:
    try:
        return run(make_parser().parse_args(argv))
    except CommandError as error:
        print(error, file=sys.stderr)
        return error.status


if __name__ == "__main__":
    sys.exit(main())
