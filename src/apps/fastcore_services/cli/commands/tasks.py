"""`fastcore tasks`: the task queue in the foreground."""

import argparse

from fastcore_services.cli.commands.common import command, flags
from fastcore_services.cli.commands.service import run_service
from fastcore_services.tasks.config import CONFIG_VARIABLE
from fastcore_services.tasks.serving import SERVICE

EXAMPLES = """\
  fastcore tasks                                   jobs in var/tasks, Faktory's protocol on 127.0.0.1:7419
  fastcore tasks --data /srv/tasks                 jobs elsewhere
  fastcore tasks --store postgresql:///jobs        jobs in a database, which any number of brokers share
  fastcore tasks -c tasks.yaml --listen :7419      for other machines: needs `password_file` in the file

  curl 127.0.0.1:7420/queues                       how long they are        curl '127.0.0.1:7420/why?jid=JID'
  kill -TERM <pid>                                 stop; what was answered is on the disk"""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "tasks", "Run the task queue, which clients of Faktory can talk to.", EXAMPLES)
    parser.add_argument("-c", "--config", metavar="FILE", help=f"settings in YAML (or environment {CONFIG_VARIABLE})")
    parser.add_argument("--data", metavar="DIR", help="where the jobs are (var/tasks)")
    parser.add_argument("--store", metavar="URL", help="postgresql://user@host/database: jobs there, for many brokers")
    parser.add_argument(
        "--listen", metavar="ADDRESS", action="append", help="host:port, [ipv6]:port or unix:/path; may be repeated"
    )
    parser.add_argument("--control", metavar="ADDRESS", help="address of health, metrics, queues and jobs")
    parser.add_argument("--grpc", metavar="ADDRESS", help="gRPC as well, as on 127.0.0.1:7421")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    given = dict(flags(arguments))
    for name in ("data", "store", "grpc"):
        if (value := getattr(arguments, name)) is not None:
            given[(name,)] = (f"--{name}", value)
    return run_service(SERVICE, arguments.config, given)
