"""`fastcore kv repair`: make a stopped node's data directory usable again."""

import argparse
import re
from pathlib import Path

from fastcore_client._shared.exits import FAILED, NO_INPUT, OK, USAGE, CommandError
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.directory_owner import become_owner
from fastcore_services.cli.kv.node_directory import read_settings
from fastcore_services.kv.cluster.metadata.state import EntryId

EXAMPLES = """\
  fastcore kv repair --data /srv/kv --dry-run        name the problems and what would be lost; exit with 1 if any
  fastcore kv repair --data /srv/kv                  repair them
  fastcore kv repair -c kv.yaml --replace            discard this replica; the node gets the data from the others
  fastcore kv repair -c kv.yaml --skip-entry 3:97:2  run on every node, if an entry crashes all replicas
  fastcore kv repair -c kv.yaml --force-new-cluster  run on one survivor, if the majority is lost for good
  fastcore kv repair -c kv.yaml --force-new-cluster --merge /mnt/kv2 --merge /mnt/kv3
                                                     also use the replicas of other survivors

The node must be stopped. Replaced files are kept in repair-backup-N in the data directory. If a repair is interrupted,
run it again. See docs/kv/repair.md."""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `repair` subcommand."""
    parser = command(subparsers, "repair", "Repair the data directory of a stopped node.", EXAMPLES)
    # --config and --data may also precede the subcommand, as in `fastcore kv --data DIR repair`. Use SUPPRESS, because
    # argparse would overwrite those values with any default that is set here.
    parser.add_argument("-c", "--config", metavar="FILE", default=argparse.SUPPRESS, help="the node's settings")
    parser.add_argument("--data", metavar="DIR", default=argparse.SUPPRESS, help="its data directory (var/kv)")
    parser.add_argument("--dry-run", action="store_true", help="change nothing")
    parser.add_argument(
        "--entry-timeout",
        type=_parse_seconds,
        default=20.0,
        metavar="SECONDS",
        help="CPU time after which a log entry counts as hanging (20)",
    )
    method = parser.add_mutually_exclusive_group()
    method.add_argument("--truncate", action="store_true", help="standalone: also discard all writes after a lost one")
    method.add_argument("--replace", action="store_true", help="cluster: discard the data and rejoin as a new member")
    method.add_argument(
        "--skip-entry",
        type=_parse_entry,
        action="append",
        default=[],
        metavar="GROUP:INDEX:TERM",
        help="cluster: skip an entry once all of its replicas request it; may be repeated",
    )
    method.add_argument(
        "--force-new-cluster",
        action="store_true",
        help="cluster: make this node the only member of a new cluster; acknowledged writes may be lost",
    )
    parser.add_argument(
        "--merge",
        type=Path,
        action="append",
        default=[],
        metavar="DIR",
        help="with --force-new-cluster: also read another survivor's data directory; may be repeated",
    )
    parser.add_argument(
        "--allow-empty-groups",
        action="store_true",
        help="with --force-new-cluster: give up the keys of groups that have no surviving replica",
    )
    parser.set_defaults(run=run)


def _parse_seconds(text: str) -> float:
    if not 0.001 <= (seconds := float(text)) <= 86_400:
        raise argparse.ArgumentTypeError(f"the number of seconds must be between 0.001 and 86400, not {text}")
    return seconds


def _parse_entry(text: str) -> EntryId:
    match = re.fullmatch(r"(\d{1,4}):(\d{1,15}):(\d{1,15})", text)
    if not match:
        raise argparse.ArgumentTypeError(f"the log entry must be GROUP:INDEX:TERM, not {text!r}")
    group, index, term = map(int, match.groups())
    return group, index, term


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv repair` and return its exit status."""
    from fastcore_services.kv.repair.directory import RepairError
    from fastcore_services.kv.repair.procedures import Options, repair

    if (arguments.merge or arguments.allow_empty_groups) and not arguments.force_new_cluster:
        raise CommandError("--merge and --allow-empty-groups require --force-new-cluster", USAGE)
    settings = None if arguments.data else read_settings(arguments.config)
    path = Path(settings.data if settings else arguments.data)
    for given in path, *arguments.merge:
        if not given.is_dir():
            raise CommandError(f"cannot repair: there is no data directory at {given}", NO_INPUT)
    options = Options(
        arguments.dry_run,
        arguments.truncate,
        arguments.replace,
        arguments.force_new_cluster,
        arguments.skip_entry,
        arguments.entry_timeout,
        list(dict.fromkeys(other.resolve() for other in arguments.merge)),
        arguments.allow_empty_groups,
        has_cluster_settings=bool(settings and settings.is_clustered),
    )
    become_owner(path)
    try:
        needed_repair = repair(path, options, lambda line: print(line, flush=True))
    except RepairError as error:
        raise CommandError(f"{path}: {error}", FAILED) from None
    except OSError as error:
        message = f"{error.filename or path}: {error.strerror or error}. Remove the cause and run the repair again"
        raise CommandError(message, FAILED) from None
    return FAILED if needed_repair and arguments.dry_run else OK
