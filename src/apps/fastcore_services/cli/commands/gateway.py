"""`fastcore gateway`: runs the API gateway in the foreground."""

import argparse

from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import add_service_flags, command, flags
from fastcore_services.cli.commands.process_flags import add_process_flags
from fastcore_services.cli.commands.service import run_service
from fastcore_services.gateway.serving import CONFIG_VARIABLE, SERVICE

EXAMPLES = """\
  fastcore gateway -c gateway.yaml                 use the configured addresses (default: 127.0.0.1:8080)
  fastcore gateway -c gateway.yaml --workers 4 --listen :80 --listen [::1]:8080
  FASTCORE_GATEWAY_TIMEOUTS_CONNECT=1s fastcore gateway -c gateway.yaml
  fastcore gateway apply gateway.yaml              give all running gateways the routes of this file

  kill -HUP <pid>   reload the config and replace the workers without dropping requests
  kill -TERM <pid>  finish in-flight requests and stop
  kill -USR2 <pid>  upgrade: start a new master alongside the old one"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = command(subparsers, "gateway", SUMMARIES["gateway"], EXAMPLES)
    add_service_flags(parser, CONFIG_VARIABLE)
    parser.set_defaults(run=run)
    add_process_flags(parser)


def add_subcommands(parser: argparse.ArgumentParser) -> None:
    from fastcore_services.cli.commands import (
        gateway_backup,
        gateway_config,
        gateway_consumers,
        gateway_explain,
        gateway_import,
        gateway_usage,
    )

    subcommands = parser.add_subparsers(metavar="[SUBCOMMAND]")
    gateway_explain.add(subcommands)
    gateway_config.add(subcommands)
    gateway_consumers.add(subcommands)
    gateway_usage.add(subcommands)
    gateway_backup.add(subcommands)
    gateway_import.add(subcommands)


def run(arguments: argparse.Namespace) -> int:
    return run_service(SERVICE, arguments, flags(arguments))
