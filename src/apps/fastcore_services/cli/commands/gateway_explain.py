"""`fastcore gateway explain`: shows how the gateway would handle a request, without sending it."""

import argparse
import functools
import os
import sys
from ipaddress import ip_address
from urllib.parse import SplitResult

from fastcore_services.cli.commands.common import command, flags, parse_argument
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.config.base import field_token, split_url
from fastcore_services.common.runtime.exits import OK, USAGE, CommandError
from fastcore_services.common.runtime.privileges import acting_as
from fastcore_services.gateway.config import checked
from fastcore_services.gateway.config.listeners import Listener
from fastcore_services.gateway.config.loader import worker_account
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.serving import CONFIG_VARIABLE

HEAD_BYTES_MAX = 100_000
EXAMPLES = """\
  fastcore gateway explain -c gateway.yaml GET https://shop.example.com/api/orders
  fastcore gateway explain -c gateway.yaml POST /admin/ -H 'X-Version: 2' --client 10.1.2.3"""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    """Register the `explain` subcommand."""
    summary = "Show the route, policies, cache key and forwarded request for a URL, without sending anything."
    parser = command(subparsers, "explain", summary, EXAMPLES)
    parser.add_argument(
        "method", metavar="METHOD", type=functools.partial(parse_argument, field_token), help="such as GET"
    )
    parser.add_argument(
        "url", metavar="URL", type=functools.partial(parse_argument, _url), help="a URL, or a path on http://localhost"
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
        type=functools.partial(parse_argument, _header),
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
    from fastcore_services.gateway.explain.dry_run import Request
    from fastcore_services.gateway.explain.report import explain

    file = arguments.config or os.environ.get(CONFIG_VARIABLE)
    if not file:
        raise CommandError("a config file is required: fastcore gateway explain -c FILE METHOD URL", USAGE)
    with translate_settings_errors():
        loaded = checked(file, flags(arguments))
    assert loaded.settings is not None
    for warning in loaded.warnings:
        print(f"warning: {warning}", file=sys.stderr)
    url = arguments.url
    listener = _listener(loaded.settings, url, arguments.listener)
    https = url.scheme == "https" or _serves_https(loaded.settings, listener)
    client = arguments.client or ip_address("127.0.0.1")
    if listener.address.path and not listener.proxy_protocol:
        if arguments.client:
            raise CommandError(
                f"--client must be omitted, because peers of {listener.address} have no IP address", USAGE
            )
        client = None
    request = Request(_head(arguments.method, url, arguments.header), client, https, listener.name)
    with acting_as(worker_account(file)):  # Static files must be readable by the workers.
        print(*explain(loaded, request), sep="\n")
    return OK


def _url(text: str) -> SplitResult:
    before, _, query = text.partition("#")[0].partition("?")
    url = split_url(f"http://localhost{before}" if text.startswith("/") else before)
    if url.scheme not in ("http", "https") or not url.hostname or "@" in url.netloc or not query.isprintable():
        raise ValueError("the URL must have the form http://HOST/PATH, https://HOST/PATH or /PATH")
    host, colon, port = url.netloc.partition(":")
    return url._replace(netloc=host.encode("idna").decode() + colon + port, query=query.replace(" ", "%20"))


def _header(line: str) -> str:
    if ":" not in line or "\r" in line or "\n" in line:
        raise ValueError("a header must be one line of the form 'Name: value'")
    if field_token(line.partition(":")[0]).lower() in ("transfer-encoding", "expect"):
        raise ValueError("the request has no body; use Content-Length to explain an upload")
    return line


def _head(method: str, url: SplitResult, headers: list[str]) -> bytes:
    target = (url.path or "/") + (f"?{url.query}" if url.query else "")
    host = [] if any(line.lower().startswith("host:") for line in headers) else [f"Host: {url.netloc}"]
    head = os.fsencode("\r\n".join([f"{method.upper()} {target} HTTP/1.1", *host, *headers, "", ""]))
    if len(head) > HEAD_BYTES_MAX:
        raise CommandError(f"the URL and the headers must not exceed {HEAD_BYTES_MAX} bytes", USAGE)
    return head


def _listener(settings: Gateway, url: SplitResult, name: str | None) -> Listener:
    """Return the listener that best fits the URL's port, scheme and host, among those named `name` if it is given."""
    listeners = [one for one in (*settings.listen, *settings.tls.listen) if name in (None, one.name)]
    if not listeners:
        raise CommandError(f"--listener: the configuration has no listener named {name!r}", USAGE)
    https = url.scheme == "https"
    return max(
        listeners,
        key=lambda one: (
            one.address.port == (url.port or (443 if https else 80)),
            https == _serves_https(settings, one),
            one.address.host == url.hostname,
            not one.address.path,
        ),
    )


def _serves_https(settings: Gateway, listener: Listener) -> bool:
    return listener.behind_tls or listener in settings.tls.listen
