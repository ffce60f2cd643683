"""`fastcore realtime`: the real-time backend in the foreground."""

import argparse

from fastcore_services.cli.commands.common import add_service_flags, command, flags
from fastcore_services.cli.commands.service import run_service
from fastcore_services.realtime.config.settings import CONFIG_VARIABLE
from fastcore_services.realtime.serving import SERVICE

EXAMPLES = """\
  fastcore realtime -c realtime.yaml               clients connect to ws://127.0.0.1:8000/connection/websocket
  fastcore realtime -c realtime.yaml --listen :8000    also those of other machines
  fastcore check -c realtime.yaml --service realtime   is the file right?

  curl -H "X-API-Key: $KEY" --json '{"channel":"news","data":{"text":"hi"}}' 127.0.0.1:8000/api/publish
  kill -HUP <pid>                                  read the settings again; clients come back to the new workers
  kill -TERM <pid>                                 send clients away little by little, and stop"""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "realtime", "Run the real-time backend, for clients of Centrifugo.", EXAMPLES)
    add_service_flags(parser, CONFIG_VARIABLE)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    return run_service(SERVICE, arguments.config, flags(arguments))
