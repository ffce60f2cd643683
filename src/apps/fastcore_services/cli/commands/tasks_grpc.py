"""`fastcore tasks-grpc`: run a standalone gRPC server in front of a remote broker."""

import argparse
import os
import sys

from fastcore._internal import logstream
from fastcore_services.cli.commands.common import command, flags
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.process import listeners, process_log
from fastcore_services.common.process.exits import OK, UNAVAILABLE, CommandError

EXAMPLES = """\
  fastcore tasks-grpc --proto > fastcore_tasks_v1.proto      export the schema to generate clients
  fastcore tasks --grpc 127.0.0.1:7421                       alternative: serve gRPC from the broker itself
  fastcore tasks-grpc --broker tcp://10.0.0.5:7419           serve local clients
  FASTCORE_TASKS_URL=tls://:PASSWORD@queue.example:7419 fastcore tasks-grpc --listen :7421"""
CONFIG_VARIABLE = "FASTCORE_TASKS_GRPC_CONFIG"


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "tasks-grpc", "Run a gRPC front end for a remote task queue broker.", EXAMPLES)
    parser.add_argument("-c", "--config", metavar="FILE", help=f"YAML config file (env: {CONFIG_VARIABLE})")
    parser.add_argument(
        "--broker", metavar="URL", help="broker URL: tcp://host:7419, tls:// or unix:// (env: FASTCORE_TASKS_URL)"
    )
    parser.add_argument(
        "--listen", metavar="ADDRESS", action="append", help="host:port (default: 127.0.0.1:7421); may be repeated"
    )
    parser.add_argument(
        "--control", metavar="ADDRESS", help="the broker's control plane (default: port 7420 on the broker's host)"
    )
    parser.add_argument("--proto", action="store_true", help="print the .proto file and exit")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    process_log.install()
    from fastcore_services.tasks.rpc import PROTO

    if arguments.proto:
        sys.stdout.write(PROTO.read_text())
        return OK
    # This import is deferred so that other commands do not load gRPC or the SDK.
    from fastcore_services.tasks.rpc.server_config import checked

    with translate_settings_errors():
        settings = checked(arguments.config or os.environ.get(CONFIG_VARIABLE), flags(arguments, "broker"))
    listeners.probe(settings.listen)
    from fastcore_services.tasks.rpc.server import serve

    logstream.install()
    try:
        serve(settings)
    except OSError as error:
        raise CommandError(str(error), UNAVAILABLE) from None
    return OK
