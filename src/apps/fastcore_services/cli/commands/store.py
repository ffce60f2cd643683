"""`fastcore store`: inspect, repair, copy and back up a `fastcore.lsm` store."""

import argparse
import datetime
import json
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from fastcore._internal import directories
from fastcore_client._shared.arguments import parse_argument, positive
from fastcore_client._shared.exits import FAILED, OK, USAGE, CommandError
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import command, format_table
from fastcore_services.cli.directory_owner import become_owner, find_other_owner
from fastcore_services.cli.dump_format import json_line, text_line, unescaped
from fastcore_services.common.runtime.progress import Progress, readable_bytes

if TYPE_CHECKING:
    from fastcore.lsm import KeyspaceStats, Store, StoreStats
    from fastcore.lsm.integrity import CheckReport, RepairReport

EXIT_STATUSES = "exit status: 0 ok; 1 damage was found; 2 invalid arguments, not a store, locked, or disk full"

EXAMPLES = """\
  fastcore store verify /var/lib/app/store           check for corruption
  fastcore store repair /var/lib/app/store           repair the store; damaged files go to lost/
  fastcore store stats /var/lib/app/store            keyspaces, levels, sizes
  fastcore store dump /var/lib/app/store --prefix user/ --limit 10
  fastcore store checkpoint /var/lib/app/store /var/lib/app/copy
  fastcore store backup /var/lib/app/store /mnt/backups/app --keep 7
  fastcore store restore /mnt/backups/app /var/lib/app/store

For the data directory of a key-value node, use `fastcore kv repair` and `fastcore kv backup` instead.
A store that a program has open is locked: stop the program, or use its own Store.verify(), .checkpoint(), .backup().
To back up a running task broker, use `fastcore tasks backup`.
Each action has its own help: fastcore store verify --help"""

PROBLEMS_SHOWN = 100
NEXT_STEPS = """\
next steps:
  restore a backup, if you have one:       fastcore store restore BACKUPS NEW_DIR
  or recover the undamaged data:           cp -a {dir} {dir}.before && fastcore store repair {dir}"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `store` command and its actions."""
    parser = command(subparsers, "store", SUMMARIES["store"], EXAMPLES, EXIT_STATUSES)
    actions = parser.add_subparsers(metavar="ACTION", required=True)
    _add_verify(actions)
    _add_stats(actions)
    _add_dump(actions)
    _add_repair(actions)
    _add_checkpoint(actions)
    _add_backup(actions)
    _add_restore(actions)


def _action(
    actions: argparse._SubParsersAction[argparse.ArgumentParser],
    name: str,
    summary: str,
    examples: str,
    run: Callable[[argparse.Namespace], int],
    requires_store: bool = True,
) -> argparse.ArgumentParser:
    """Add and return the parser of an action that `run` executes. With `requires_store`, it takes a DIR."""
    parser = command(actions, name, summary, examples, EXIT_STATUSES)
    parser.set_defaults(run=lambda arguments: _run_action(run, arguments))
    if requires_store:
        parser.add_argument("dir", metavar="DIR", help="the store's directory")
    return parser


def _run_action(run: Callable[[argparse.Namespace], int], arguments: argparse.Namespace) -> int:
    """Run an action, and convert store errors to CommandError."""
    from fastcore import lsm

    if run is not _backup:  # It chooses the user itself, because it writes to two directories.
        become_owner(arguments.path if run is _restore else arguments.dir)
    try:
        return run(arguments)
    except lsm.CorruptionError as error:
        raise CommandError(f"{error.filename}: {error.strerror}", FAILED) from None
    except lsm.LockedError as error:
        advice = "stop the program that has it open, or let it call Store.verify(), .checkpoint() or .backup() itself"
        advice += "\nto back up a running task broker, use `fastcore tasks backup BACKUPS`"
        raise CommandError(f"{error.filename}: {error.strerror}\n{advice}", USAGE) from None
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        raise CommandError(
            f"cannot access the store or a related file: {where}{error.strerror or error}", USAGE
        ) from None


def _open(arguments: argparse.Namespace) -> Store:
    from fastcore.lsm import Store

    if not Path(arguments.dir).is_dir():
        raise CommandError(f"{arguments.dir}: there is no such directory", USAGE)
    # Opening a store allocates disk space. Minimize that with small log segments and no ballast (reserve) file.
    return Store(arguments.dir, create_if_missing=False, segment_bytes=1 << 20, ballast=False)


def _key(text: str) -> bytes:
    return parse_argument(unescaped, text)


def _count(n: int, noun: str) -> str:
    return f"{n:,} {noun}" if n == 1 else f"{n:,} {noun}s"


# --- verify ----------------------------------------------------------------------------------------------------------


def _add_verify(actions: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    examples = """\
  fastcore store verify /var/lib/app/store
  fastcore store verify /var/lib/app/store --json | jq '.problems[]'

Reads every block of every table, the manifest and the log, and changes nothing. Unreferenced files are harmless:
the store removes them when it is opened."""
    parser = _action(actions, "verify", "Read a whole store and report any damage.", examples, _verify)
    parser.add_argument("--json", action="store_true", help="print the whole report as JSON")


def _verify(arguments: argparse.Namespace) -> int:
    from fastcore.lsm.integrity import verify

    with Progress("verify") as progress:
        report = verify(arguments.dir, progress=progress)
    if arguments.json:
        problems = [problem._asdict() for problem in report.problems]
        print(json.dumps({"ok": report.ok, **report._asdict(), "problems": problems}, indent=2))
    else:
        _print_check(arguments.dir, report)
    return OK if report.ok else FAILED


def _print_check(directory: str, report: CheckReport) -> None:
    """Print the problems that `verify` has found, a summary, and the next steps if the store is damaged."""
    harmful = [problem for problem in report.problems if problem.kind != "leftover"]
    leftovers = len(report.problems) - len(harmful)
    for problem in harmful[:PROBLEMS_SHOWN]:
        print(f"{problem.file}:{problem.offset}: {problem.reason}")
    if report.damages > PROBLEMS_SHOWN:
        print(f"... and {report.damages - PROBLEMS_SHOWN:,} more; --json prints them")
    summary = (
        f"{_count(report.keyspaces, 'keyspace')}, {_count(report.tables, 'table')}, {report.entries:,} entries,"
        f" {_count(report.log_records, 'log record')}, {readable_bytes(report.bytes)}"
    )
    if report.log_torn_bytes:
        print(f"the log ends with {report.log_torn_bytes:,} bytes of incomplete records, which opening discards")
    if leftovers:
        print(f"{_count(leftovers, 'unreferenced file')}: harmless, and removed when the store is opened")
    if report.ok:
        print(f"{directory}: ok ({summary})")
    else:
        print(f"{directory}: {_count(report.damages, 'problem')} ({summary})")
        quoted_path = shlex.quote(str(Path(directory).resolve()))
        print(_advise_kv_repair(directory) or NEXT_STEPS.format(dir=quoted_path))


def _advise_kv_repair(directory: str) -> str:
    """Return advice to run `fastcore kv repair` if `directory` is the store of a key-value node, and otherwise "".

    `fastcore store repair` is unsafe for such a store, which holds replicated CRDT keys: the other nodes would
    interpret every key that the repair drops as a deletion.
    """
    # A node keeps this store in its subdirectory "available". The path may lead there through a symbolic link, or that
    # subdirectory may be a link itself.
    for store in Path(directory).absolute(), Path(directory).resolve():
        if store.name == "available" and directories.identify(store.parent) is directories.Format.KV:
            repair = f"fastcore kv repair --data {shlex.quote(str(store.parent))}"
            return f"this store belongs to a key-value node; to repair it, stop the node and run `{repair}`"
    return ""


# --- repair ----------------------------------------------------------------------------------------------------------


def _add_repair(actions: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    examples = """\
  cp -a /var/lib/app/store /var/lib/app/store.before    copy it first, because a repair cannot be undone
  fastcore store repair /var/lib/app/store

Keeps intact tables and the intact blocks of damaged tables, reads the log past any damage, and rebuilds a lost manifest
from the tables. Damaged files are moved to DIR/lost, and lost data is listed with its key range. If a deletion is lost,
an older value may reappear. An undamaged store is not modified."""
    parser = _action(actions, "repair", "Repair a damaged store, keeping all intact data.", examples, _repair)
    parser.add_argument("--json", action="store_true", help="print the whole report as JSON")


def _key_as_json(key: bytes | None) -> object:
    """Return a key in the form that it has in a dump, or None for an open end of a range."""
    return None if key is None else json.loads(json_line(key, b""))


def _repair(arguments: argparse.Namespace) -> int:
    from fastcore.lsm.integrity import repair

    if advice := _advise_kv_repair(arguments.dir):
        raise CommandError(f"{arguments.dir}: {advice}", USAGE)
    with Progress("repair") as progress:
        report = repair(arguments.dir, progress=progress)
    if arguments.json:
        losses = [
            {
                **loss._asdict(),
                "first": _key_as_json(loss.first),
                "last": _key_as_json(loss.last),
            }
            for loss in report.losses
        ]
        print(json.dumps({**report._asdict(), "losses": losses}, indent=2))
    else:
        _print_repair(arguments.dir, report)
    return FAILED if report.losses else OK


def _print_repair(directory: str, report: RepairReport) -> None:
    """Print the data that a repair has lost, and a summary of what it has done."""
    if not report.changed:
        print(f"{directory}: nothing is damaged, nothing was changed")
        return
    summary_parts = [f"{_count(report.tables_intact, 'table')} intact"]
    if report.tables_salvaged:
        summary_parts.append(f"{_count(report.tables_salvaged, 'table')} salvaged")
    if report.tables_lost:
        summary_parts.append(f"{_count(report.tables_lost, 'table')} lost")
    if report.log_records:
        summary_parts.append(f"{_count(report.log_records, 'log record')} read into tables")
    if report.keyspaces_rebuilt:
        summary_parts.append(f"{_count(report.keyspaces_rebuilt, 'keyspace')} rebuilt")
    if report.manifest_lost:
        summary_parts.append("manifest rebuilt")
    if report.log_replaced:
        summary_parts.append("log replaced")
    for loss in report.losses[:PROBLEMS_SHOWN]:
        print(f"lost: {loss.file}:{loss.offset}: {loss.reason}{_format_range(loss.keyspace, loss.first, loss.last)}")
    if len(report.losses) > PROBLEMS_SHOWN:
        print(f"... and {len(report.losses) - PROBLEMS_SHOWN:,} more; --json prints them")
    print(f"{directory}: repaired ({', '.join(summary_parts)})")
    if report.moved:
        moved = _count(len(report.moved), "file")
        print(f"{moved} moved to {Path(directory) / 'lost'}; delete that directory once you have checked your data")


def _format_range(keyspace: str | None, first: bytes | None, last: bytes | None) -> str:
    """Describe the keys that a loss may affect, as a suffix for its line. None is an open end of the range."""
    if first is None and last is None:
        return "" if keyspace is None else f"; keyspace {keyspace}, any keys"
    # The slices remove the prefix `b` of a bytes literal.
    begin = "the first key" if first is None else repr(first)[1:]
    end = "the last key" if last is None else repr(last)[1:]
    keys = f"; keys from {begin} to {end}"
    return keys if keyspace is None else f"{keys} of keyspace {keyspace}"


# --- stats -----------------------------------------------------------------------------------------------------------


def _add_stats(actions: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    examples = """\
  fastcore store stats /var/lib/app/store
  fastcore store stats /var/lib/app/store --json | jq '.keyspaces.default.levels'"""
    parser = _action(actions, "stats", "Print keyspaces, levels and sizes of a store.", examples, _stats)
    parser.add_argument("--json", action="store_true", help="print all statistics as JSON")


def _stats(arguments: argparse.Namespace) -> int:
    with _open(arguments) as store:
        stats = store.stats()
    if arguments.json:
        print(json.dumps(_as_dict(stats), indent=2))
    else:
        print(_table(stats))
    return OK


def _as_dict(value: object) -> object:
    """Recursively convert named tuples to dictionaries."""
    if isinstance(value, dict):
        return {name: _as_dict(item) for name, item in value.items()}
    if isinstance(value, tuple):
        fields = getattr(value, "_fields", None)
        if fields:
            return {name: _as_dict(item) for name, item in zip(fields, value, strict=True)}
        return [_as_dict(item) for item in value]
    return value


def _table(stats: StoreStats) -> str:
    """Format the statistics as a table of the keyspaces' levels, followed by the log and the manifest."""
    rows: list[tuple[str, ...]] = [("keyspace", "level", "tables", "bytes", "entries", "deletions")]
    for name, keyspace in sorted(stats.keyspaces.items()):
        rows += _keyspace_rows(name, keyspace)
    lines = list(format_table(rows, text_columns=2))
    log = stats.log
    lines.append("")
    lines.append(
        f"log       {readable_bytes(log.end - log.first)} in use, {_count(log.records, 'record')} read on opening"
    )
    lines.append(f"manifest  {readable_bytes(stats.manifest_bytes)}")
    lines.append(f"sequence  {stats.sequence:,}")
    return "\n".join(lines)


def _keyspace_rows(name: str, keyspace: KeyspaceStats) -> list[tuple[str, ...]]:
    """Return the table's rows for a keyspace: one for its memtable, and one for each level that has tables."""
    rows: list[tuple[str, ...]] = []
    if keyspace.memtable_entries:
        rows.append((name, "memory", "", readable_bytes(keyspace.memtable_bytes), f"{keyspace.memtable_entries:,}", ""))
    for level_number, level in enumerate(keyspace.levels):
        if level.tables:
            cells = (readable_bytes(level.bytes), f"{level.entries:,}", f"{level.deletes:,}")
            rows.append((name, str(level_number), f"{level.tables:,}", *cells))
    return rows or [(name, "empty", "", "", "", "")]


# --- dump ------------------------------------------------------------------------------------------------------------


def _add_dump(actions: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    examples = r"""  fastcore store dump /var/lib/app/store --prefix user/ --limit 10
  fastcore store dump /var/lib/app/store --keyspace sessions --from a --to b
  fastcore store dump /var/lib/app/store --prefix '\x00\x01'      a binary prefix, escaped as in the text format
  fastcore store dump /var/lib/app/store --format json | jq -r .key

text: one tab-separated key and value per line, with the escapes \n, \r, \t, \\ and \xNN.
json: one object per line with "key" and "value", or "key_base64" and "value_base64" for data that is not UTF-8."""
    parser = _action(actions, "dump", "Print keys and values in order.", examples, _dump)
    parser.add_argument(
        "--keyspace", default="default", metavar="NAME", help="the keyspace to print (default: `default`)"
    )
    parser.add_argument("--prefix", type=_key, metavar="KEY", help="print only keys with this prefix")
    parser.add_argument("--from", type=_key, dest="start", metavar="KEY", help="start of the key range (inclusive)")
    parser.add_argument("--to", type=_key, dest="stop", metavar="KEY", help="end of the key range (exclusive)")
    parser.add_argument("--limit", type=positive, metavar="N", help="print at most N entries")
    parser.add_argument("--reverse", action="store_true", help="print in descending key order")
    parser.add_argument("--format", choices=("text", "json"), default="text", help="output format (default: text)")


def _dump(arguments: argparse.Namespace) -> int:
    from fastcore.lsm import KeyspaceError

    format_line = json_line if arguments.format == "json" else text_line
    if arguments.prefix is not None and (arguments.start is not None or arguments.stop is not None):
        raise CommandError("--prefix must not be combined with --from or --to", USAGE)
    with _open(arguments) as store:
        try:
            keyspace = store.keyspace(arguments.keyspace, create=False)
        except KeyspaceError:
            available = ", ".join(store.keyspaces())
            raise CommandError(
                f"the store {arguments.dir} has no keyspace {arguments.keyspace!r}; available keyspaces: {available}",
                USAGE,
            ) from None
        entries = keyspace.scan(
            arguments.start,
            arguments.stop,
            prefix=arguments.prefix,
            reverse=arguments.reverse,
            limit=arguments.limit,
            fill_cache=False,
        )
        with entries:
            for key, value in entries:
                sys.stdout.write(format_line(key, value) + "\n")
    return OK


# --- checkpoint, backup, restore -------------------------------------------------------------------------------------


def _add_checkpoint(actions: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    examples = """\
  fastcore store checkpoint /var/lib/app/store /var/lib/app/yesterday

A checkpoint is an independent store whose table files are hard links, so it must be on the same filesystem. It is quick
to create and uses space only as the stores diverge. It is not a backup: corruption of a shared file affects both."""
    parser = _action(actions, "checkpoint", "Copy a store using hard links.", examples, _checkpoint)
    parser.add_argument("path", metavar="PATH", help="a new directory on the same filesystem")


def _checkpoint(arguments: argparse.Namespace) -> int:
    with _open(arguments) as store:
        store.checkpoint(arguments.path)
    print(f"{arguments.path}: created a checkpoint of {arguments.dir}")
    return OK


def _add_backup(actions: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    examples = """\
  fastcore store backup /var/lib/app/store /mnt/backups/app            create an incremental backup
  fastcore store backup /var/lib/app/store /mnt/backups/app --keep 7   also remove all but the newest seven
  fastcore store backup --list /mnt/backups/app"""
    parser = _action(
        actions, "backup", "Back up a store, or list its backups.", examples, _backup, requires_store=False
    )
    parser.add_argument("dir", metavar="DIR", nargs="?", help="the store's directory (omit with --list)")
    parser.add_argument("backups", metavar="BACKUPS", help="the backup directory; created if it does not exist")
    parser.add_argument(
        "--keep", type=positive, metavar="N", help="after the backup, remove all but the newest N backups"
    )
    parser.add_argument("--list", action="store_true", help="list the existing backups instead of creating one")


def _backup(arguments: argparse.Namespace) -> int:
    """Create a backup and purge the old ones, or only list the backups. Return the exit status."""
    from fastcore.lsm.backup import backup, backups, purge
    from fastcore_services.cli.store_backup import back_up_for_root

    if arguments.list:
        for info in backups(arguments.backups):
            when = datetime.datetime.fromtimestamp(info.created, datetime.UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
            print(f"{info.number:>6}  {when}  {readable_bytes(info.bytes):>7}  {_count(info.tables, 'table')}")
        return OK
    if arguments.dir is None:
        raise CommandError(
            "give the store directory and the backup directory: fastcore store backup DIR BACKUPS", USAGE
        )
    # If the store is a user's but the backups are root's, no single user can do the whole backup safely.
    if find_other_owner(arguments.dir) and not find_other_owner(arguments.backups):
        with Progress("backup") as progress:
            info = back_up_for_root(Path(arguments.dir), lambda: _open(arguments), arguments.backups, progress)
    else:
        become_owner(arguments.dir)
        become_owner(arguments.backups)
        with _open(arguments) as store, Progress("backup") as progress:
            info = backup(store, arguments.backups, progress=progress)
    copied = f"{readable_bytes(info.copied_bytes)} in {_count(info.copied_tables, 'table')} copied"
    print(f"{arguments.backups}: backup {info.number} ({readable_bytes(info.bytes)}; {copied})")
    removed = purge(arguments.backups, keep=arguments.keep) if arguments.keep else []
    if removed:
        print(f"removed: {', '.join(map(str, removed))}")
    return OK


def _add_restore(actions: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    examples = """\
  fastcore store restore /mnt/backups/app /var/lib/app/store             restore the newest backup
  fastcore store restore /mnt/backups/app /var/lib/app/store --number 12

Every block is checked first, unless --no-verify is given."""
    parser = _action(actions, "restore", "Restore a store from a backup.", examples, _restore, requires_store=False)
    parser.add_argument("backups", metavar="BACKUPS", help="the backup directory")
    parser.add_argument("path", metavar="PATH", help="a new or empty directory, such as the root of a new volume")
    parser.add_argument("--number", type=positive, metavar="N", help="the backup to restore (default: the newest)")
    parser.add_argument(
        "--no-verify",
        action="store_true",
        help="skip verification, so that a damaged backup can be restored and repaired",
    )


def _restore(arguments: argparse.Namespace) -> int:
    from fastcore.lsm.backup import restore

    with Progress("restore") as progress:
        info = restore(
            arguments.backups, arguments.path, arguments.number, verify=not arguments.no_verify, progress=progress
        )
    print(f"{arguments.path}: restored from backup {info.number} ({readable_bytes(info.bytes)})")
    return OK
