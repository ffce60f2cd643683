"""`fastcore api-key`: generates an API key and its entry for the gateway's config file."""

import argparse
import hashlib
import sys

from fastcore_client._shared.exits import OK
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import command
from fastcore_services.gateway.consumers.editor import generate_key

EXAMPLES = """\
  fastcore api-key alice                     print a new key for alice and its config entry
  fastcore api-key alice --from-stdin        print the config entry for an existing key"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = command(subparsers, "api-key", SUMMARIES["api-key"], EXAMPLES)
    parser.add_argument("subject", help="user or service that owns the key")
    parser.add_argument("--scope", action="append", default=[], help="scope to grant; may be repeated")
    parser.add_argument("--from-stdin", action="store_true", help="read an existing key from standard input")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Print the config entry for a key. A new key goes to standard error, so that the entry can be redirected."""
    key = sys.stdin.readline().rstrip("\r\n") if arguments.from_stdin else generate_key()
    digest = hashlib.sha256(key.encode()).hexdigest()
    scopes = f", scopes: [{', '.join(arguments.scope)}]" if arguments.scope else ""
    if not arguments.from_stdin:
        print(f"key: {key}", file=sys.stderr)
    print(f"- {{sha256: {digest}, subject: {arguments.subject}{scopes}}}")
    return OK
