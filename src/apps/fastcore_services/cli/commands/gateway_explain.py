"""`fastcore gateway explain`: shows how the gateway would handle a request, without sending it."""

import argparse
import functools
import os
import sys
from ipaddress import ip_address

from fastcore_client._shared.arguments import parse_argument
from fastcore_client._shared.exits import OK, USAGE, CommandError
from fastcore_services.cli.commands.common import command, flags
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.config.base import field_token
from fastcore_services.common.config.user import worker_account
from fastcore_services.common.process.privileges import acting_as
from fastcore_services.gateway.config import checked
from fastcore_services.gateway.config.loader import PREFIX
from fastcore_services.gateway.explain.request import build_request, parse_header, parse_url
from fastcore_services.gateway.serving import CONFIG_VARIABLE

EXAMPLES = """\
  fastcore gateway explain -c gateway.yaml GET https://shop.example.com/api/orders
  fastcore gateway explain -c gateway.yaml POST /admin/ -H 'X-Version: 2' --client 10.1.2.3"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `explain` subcommand."""
    summary = "Show the route, policies, cache key and forwarded request for a URL, without sending anything."
    parser = command(subparsers, "explain", summary, EXAMPLES)
    parser.add_argument(
        "method", metavar="METHOD", type=functools.partial(parse_argument, field_token), help="such as GET"
    )
    parser.add_argument(
        "url",
        metavar="URL",
        type=functools.partial(parse_argument, parse_url),
        help="a URL, or a path on http://localhost",
    )
    # SUPPRESS keeps the value of a -c that precedes the subcommand.
    parser.add_argument(
        "-c",
        "--config",
        metavar="FILE",
        default=argparse.SUPPRESS,
        help=f"YAML config file (or environment {CONFIG_VARIABLE})",
    )
    parser.add_argument(
        "-H",
        "--header",
        action="append",
        default=[],
        type=functools.partial(parse_argument, parse_header),
        help="a request header as 'Name: value'; may be repeated",
    )
    parser.add_argument("--client", metavar="IP", type=ip_address, help="the peer's address (127.0.0.1)")
    parser.add_argument(
        "--listener", metavar="NAME", help="the listener's name (default: chosen by the URL's port and scheme)"
    )
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Print the explanation, and return the exit status."""
    # Imported lazily, because the gateway's master process does not need the proxy engine.
    from fastcore_services.gateway.explain.report import explain_file

    file = arguments.config or os.environ.get(CONFIG_VARIABLE)
    if not file:
        raise CommandError("a config file is required: fastcore gateway explain -c FILE METHOD URL", USAGE)
    with translate_settings_errors():
        loaded = checked(file, flags(arguments))
    assert loaded.settings is not None
    for warning in loaded.warnings:
        print(f"warning: {warning}", file=sys.stderr)
    try:
        request = build_request(
            loaded.settings, arguments.method, arguments.url, arguments.header, arguments.client, arguments.listener
        )
    except ValueError as error:
        raise CommandError(str(error), USAGE) from None
    with acting_as(worker_account(PREFIX, file, None)):  # Static files must be readable by the workers.
        sections = explain_file(loaded, request).sections
    for title, lines in sections.items():
        print(f"{title}:", *lines, sep="\n  ")
    return OK
