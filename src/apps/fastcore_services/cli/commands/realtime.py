"""`fastcore realtime`: runs the real-time server in the foreground."""

import argparse

from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import add_service_flags, command, flags
from fastcore_services.cli.commands.process_flags import add_process_flags
from fastcore_services.cli.commands.service import run_service
from fastcore_services.realtime.config.settings import CONFIG_VARIABLE
from fastcore_services.realtime.serving import SERVICE

EXAMPLES = """\
  fastcore realtime -c realtime.yaml                   serve ws://127.0.0.1:8000/connection/websocket
  fastcore realtime -c realtime.yaml --listen :8000    listen on all interfaces
  fastcore check -c realtime.yaml --service realtime   validate the configuration
  fastcore realtime migrate DIR -c realtime.yaml       copy local Yjs documents to PostgreSQL

  curl -H "X-API-Key: $KEY" --json '{"channel":"news","data":{"text":"hi"}}' 127.0.0.1:8000/api/publish
  kill -HUP <pid>                                      reload the configuration; clients reconnect to new workers
  kill -TERM <pid>                                     disconnect clients gradually, then exit"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = command(subparsers, "realtime", SUMMARIES["realtime"], EXAMPLES)
    add_service_flags(parser, CONFIG_VARIABLE)
    parser.set_defaults(run=run)
    add_process_flags(parser)


def add_subcommands(parser: argparse.ArgumentParser) -> None:
    from fastcore_services.cli.commands import realtime_migrate

    realtime_migrate.add(parser.add_subparsers(title="commands", metavar="COMMAND"))


def run(arguments: argparse.Namespace) -> int:
    return run_service(SERVICE, arguments, flags(arguments))
