"""`fastcore kv`: a node of the key-value store in the foreground."""

import argparse

from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import add_listen_flag, command, flags
from fastcore_services.cli.commands.process_flags import add_process_flags
from fastcore_services.cli.commands.service import run_service
from fastcore_services.kv.config import CONFIG_VARIABLE
from fastcore_services.kv.serving import SERVICE

EXAMPLES = """\
  fastcore kv                              keys in var/kv, for Redis clients on 127.0.0.1:6380
  fastcore kv --data /srv/kv               use another data directory
  fastcore kv --write memory               no log: a crash loses all writes since the last snapshot
  fastcore kv cluster --nodes 3            run a local test cluster
  fastcore kv init --host 10.0.0.1         prepare the first node of a cluster; others `join` it
  fastcore kv convert --data /srv/kv       make a stopped standalone node the first node of a cluster
  fastcore kv bootstrap -c kv.yaml         once, to create a cluster from the running nodes in `peers`
  fastcore kv backup DIR                   back up a running node or cluster; see also `restore`
  fastcore kv import dump.rdb              import an RDB file, or a running Redis or store by its redis:// URL
  fastcore kv repair --data /srv/kv        recover a stopped node that no longer starts
  fastcore kv -c kv.yaml --listen :6380    for other machines: needs `password` in the file

  redis-cli -p 6380 set greeting hello     curl 127.0.0.1:6381/status
  kill -TERM <pid>                         stop after syncing all acknowledged writes"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `kv` subcommand."""
    parser = command(subparsers, "kv", SUMMARIES["kv"], EXAMPLES)
    parser.add_argument("-c", "--config", metavar="FILE", help=f"YAML config file (${CONFIG_VARIABLE})")
    parser.add_argument("--data", metavar="DIR", help="data directory (var/kv)")
    parser.add_argument(
        "--write",
        choices=["flushed", "quorum", "memory"],
        help="durability level at which writes are acknowledged (flushed)",
    )
    add_listen_flag(parser)
    parser.add_argument("--control", metavar="ADDRESS", help="address of the control plane (127.0.0.1:6381)")
    parser.add_argument(
        "--read",
        choices=["linearizable", "lease", "any"],
        help="consistency level of reads in a cluster (linearizable)",
    )
    parser.set_defaults(run=run)
    add_process_flags(parser)


def add_subcommands(parser: argparse.ArgumentParser) -> None:
    from fastcore_services.cli.kv import (
        backup,
        bootstrap,
        cluster,
        convert,
        importer,
        remove,
        repair,
        setup,
        status,
        verify,
    )

    commands = parser.add_subparsers(title="commands", metavar="COMMAND")
    for subcommand in (setup, convert, bootstrap, status, verify, repair, remove, cluster, backup, importer):
        subcommand.add(commands)


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv` and return its exit status."""
    return run_service(SERVICE, arguments, flags(arguments, "data", "write", "read"))
