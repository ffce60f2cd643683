"""`fastcore tasks`: run the task queue broker in the foreground."""

import argparse
import sys

from fastcore_client._shared.exits import OK
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import add_listen_flag, command, flags
from fastcore_services.cli.commands.process_flags import add_process_flags
from fastcore_services.cli.commands.service import run_service
from fastcore_services.tasks.config import CONFIG_VARIABLE
from fastcore_services.tasks.rpc import PROTO
from fastcore_services.tasks.serving import SERVICE

EXAMPLES = """\
  fastcore tasks                                   store jobs in var/tasks and listen on 127.0.0.1:7419
  fastcore tasks --data /srv/tasks                 use another data directory
  fastcore tasks --store postgresql:///jobs        store jobs in a database that brokers can share
  fastcore tasks -c tasks.yaml --listen :7419      accept remote clients (requires `password`)
  fastcore tasks --proto > fastcore_tasks_v1.proto export the schema to generate gRPC clients
  fastcore tasks backup DIR                        back up a running broker; see also `restore`
  fastcore tasks migrate --data DIR --store URL    move a stopped broker's contents to PostgreSQL

  curl 127.0.0.1:7420/queues                       show queue depths
  curl '127.0.0.1:7420/why?jid=JID'                explain why a job is not running
  kill -TERM <pid>                                 stop; acknowledged jobs are already on disk"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = command(subparsers, "tasks", SUMMARIES["tasks"], EXAMPLES)
    parser.add_argument("-c", "--config", metavar="FILE", help=f"YAML config file (env: {CONFIG_VARIABLE})")
    parser.add_argument("--data", metavar="DIR", help="data directory of the embedded store (default: var/tasks)")
    parser.add_argument("--store", metavar="URL", help="store jobs in PostgreSQL: postgresql://user@host/database")
    add_listen_flag(parser)
    parser.add_argument("--control", metavar="ADDRESS", help="address of the HTTP API, web console and metrics")
    parser.add_argument("--grpc", metavar="ADDRESS", help="also serve gRPC on this address, e.g. 127.0.0.1:7421")
    parser.add_argument("--proto", action="store_true", help="print the .proto file of the gRPC API and exit")
    parser.set_defaults(run=run)
    add_process_flags(parser)


def add_subcommands(parser: argparse.ArgumentParser) -> None:
    from fastcore_services.cli.tasks import backup, migrate

    commands = parser.add_subparsers(title="commands", metavar="COMMAND")
    backup.add(commands)
    migrate.add(commands)


def run(arguments: argparse.Namespace) -> int:
    if arguments.proto:
        sys.stdout.write(PROTO.read_text())
        return OK
    return run_service(SERVICE, arguments, flags(arguments, "data", "store", "grpc"))
