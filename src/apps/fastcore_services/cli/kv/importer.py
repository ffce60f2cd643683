"""`fastcore kv import`: copies the data of an RDB file or a running Redis into a running store."""

import argparse
import hashlib
import os
import re
import sqlite3
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import unquote, urlsplit

from fastcore_client._shared.exits import NO_INPUT, OK, UNAVAILABLE, USAGE, CommandError
from fastcore_client._shared.urls import is_well_formed
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.backup import add_connection_flags, connect, load_tls
from fastcore_services.cli.kv.node_directory import read_password
from fastcore_services.common.runtime.progress import Progress

if TYPE_CHECKING:
    from fastcore_services.kv.backup.client import Address
    from fastcore_services.kv.importer.source import RedisSource
    from fastcore_services.kv.importer.transfer import RdbFile, Report

EXAMPLES = """\
  fastcore kv import dump.rdb                                  import a file into the local node, or its whole cluster
  fastcore kv import redis://10.0.0.9:6379                     import a running Redis, or a whole Redis Cluster
  fastcore kv import rediss://admin@redis.example.com --source-password-file redis.secret
  fastcore kv import dump.rdb --db 0 --db 20:1                 only database 0, and database 20 as database 1

Types, TTLs, databases, consumer groups and function libraries are imported, and then verified. The source is validated
first, and nothing is written if it is corrupt or if the store has different values under the same names. If an import
is interrupted, run it again to resume.

A running Redis is imported from a snapshot. Later writes to it are NOT imported, so stop its writers first."""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    """Register the `import` subcommand."""
    parser = command(subparsers, "import", "Import the data of a Redis into a running store.", EXAMPLES)
    parser.add_argument("source", metavar="SOURCE", help="an RDB file, or redis[s]://[[USER][:PASSWORD]@]HOST[:PORT]")
    existing = parser.add_mutually_exclusive_group()
    for flag, policy, verb in (("--replace", "replace", "overwrite"), ("--skip-existing", "skip", "keep")):
        existing.add_argument(
            flag, dest="existing", action="store_const", const=policy, help=f"{verb} the store's keys that differ"
        )
    parser.add_argument(
        "--db",
        type=_parse_database,
        action="append",
        default=[],
        metavar="N[:M]",
        help="import only database N, as database M; may be repeated (all databases)",
    )
    add_connection_flags(parser)
    live = parser.add_argument_group("options for a running Redis")
    live.add_argument("--source-password-file", metavar="FILE", help="file with the password of the source")
    live.add_argument("--source-ca", metavar="FILE", help="PEM file of trusted CAs for rediss:// (the system's CAs)")
    live.add_argument("--source-cert", metavar="FILE", help="PEM file with a client certificate and its key")
    live.add_argument("--scan", action="store_true", help="read key by key; Redis then need not fork for a snapshot")
    live.add_argument(
        "--work-dir", metavar="DIR", help="directory for the snapshot and the journal (~/.cache/fastcore)"
    )
    parser.set_defaults(run=run, existing="fail")


def _parse_database(text: str) -> tuple[int, int]:
    if not (match := re.fullmatch(r"(\d{1,9})(?::(\d{1,9}))?", text)):
        raise argparse.ArgumentTypeError(f"must be a database number or two, as in 20:1, not {text!r}")
    return int(match[1]), int(match[2] or match[1])


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv import` and return its exit status."""
    from fastcore_services.kv.importer.index import KeyIndex
    from fastcore_services.kv.importer.target import Target
    from fastcore_services.kv.importer.transfer import Transfer

    databases = dict(arguments.db)
    if len(databases) < len(arguments.db):
        raise CommandError("--db must not name a source database twice", USAGE)
    source = _parse_url(arguments) if "://" in arguments.source else None
    with ExitStack() as stack:
        with _translate_errors("nothing was imported"):
            files = [] if source else [_open_file(arguments, stack)]
            target = Target(stack.enter_context(connect(arguments)))
            journal = None
            if source:
                journal = _locate_journal(arguments, source)
                with _translate_source_errors(source):
                    servers = source.find_servers()
                    _check_url_database(arguments, source)
                    writes = source.count_writes(servers)
                    files = [_download(source, server, arguments.scan, journal.parent, stack) for server in servers]
            transfer = Transfer(files, target, stack.enter_context(closing(KeyIndex(journal))), Progress, databases)
            transfer.prepare(arguments.existing)
        with _translate_errors("the import is incomplete; run the same command again to resume it"):
            report = transfer.write()
    _print_report(report)
    if source:
        _print_later_writes(writes, source.count_writes(servers))
    return OK


def _open_file(arguments: argparse.Namespace, stack: ExitStack) -> "RdbFile":
    from fastcore_services.kv.importer.transfer import RdbFile

    for name in ("source_password_file", "source_ca", "source_cert", "scan", "work_dir"):
        if getattr(arguments, name):
            raise CommandError(f"--{name.replace('_', '-')} requires a redis:// or rediss:// source", USAGE)
    path = Path(arguments.source)
    if path.exists() and not path.is_file():
        raise CommandError(f"{path} must be an RDB file; for a backup directory, use `fastcore kv restore`", NO_INPUT)
    try:
        return RdbFile(str(path), stack.enter_context(path.open("rb")))
    except OSError as error:
        raise CommandError(f"cannot open {path}: {error.strerror}", NO_INPUT) from None


def _parse_url(arguments: argparse.Namespace) -> "RedisSource":
    from fastcore_services.kv.importer.source import RedisSource

    # The message omits the URL, because it may contain a password.
    invalid = CommandError("the URL must have the form redis[s]://[[USER][:PASSWORD]@]HOST[:PORT]", USAGE)
    if not is_well_formed(arguments.source):
        raise invalid
    url = urlsplit(arguments.source)
    if url.scheme not in ("redis", "rediss") or not url.hostname or url.query or not re.fullmatch(r"/?\d*", url.path):
        raise invalid
    if url.scheme == "redis" and (arguments.source_ca or arguments.source_cert):
        raise CommandError("--source-ca and --source-cert require a rediss:// URL", USAGE)
    password = read_password(file) if (file := arguments.source_password_file) else unquote(url.password or "")
    tls = load_tls(arguments.source_ca, arguments.source_cert) if url.scheme == "rediss" else None
    return RedisSource((url.hostname, url.port or 6379), unquote(url.username or ""), password, tls)


def _check_url_database(arguments: argparse.Namespace, source: "RedisSource") -> None:
    """Raise CommandError if it matters whether a URL that ends with a database means only that one."""
    db = urlsplit(arguments.source).path.lstrip("/")
    if db and not arguments.db and (others := [str(other) for other in source.list_databases() if other != int(db)]):
        raise CommandError(
            f"the URL names database {db}, but the source also has keys in database {', '.join(others)}; add --db {db} "
            f"to import only that one, or remove /{db} to import all",
            USAGE,
        )


def _locate_journal(arguments: argparse.Namespace, source: "RedisSource") -> Path:
    """Create the work directory, and return the path in it that belongs to this source and target."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))  # noqa: PTH111
    directory = Path(arguments.work_dir or cache / "fastcore")
    identity = repr((source.address, arguments.host, arguments.port, sorted(arguments.db)))
    journal = directory / f"import-{hashlib.sha256(identity.encode()).hexdigest()[:16]}.sqlite"
    try:
        # Not durable: without its journal, a rerun reports the keys that differ instead of overwriting them.
        directory.mkdir(0o700, parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=directory).close()
    except OSError as error:
        raise CommandError(f"cannot write to {directory}: {error.strerror}; choose another with --work-dir") from None
    return journal


def _download(source: "RedisSource", server: "Address", scan: bool, directory: Path, stack: ExitStack) -> "RdbFile":
    from fastcore.resp import ReplyError
    from fastcore_services.kv.importer.transfer import RdbFile

    name = f"the snapshot of {server[0]}:{server[1]}"
    file = stack.enter_context(tempfile.TemporaryFile(dir=directory))  # noqa: SIM115
    if not scan:
        try:
            with Progress("download") as progress:
                source.download_snapshot(server, file, progress)
            return RdbFile(name, file)
        except ReplyError as error:
            _warn(f"{server[0]}:{server[1]} refused SYNC ({error}), so it is read key by key, not at one point in time")
    with Progress("download") as progress:
        source.download_keys(server, file, progress)
    return RdbFile(name, file, may_repeat=True)


def _warn(message: str) -> None:
    print(f"warning: {message}", file=sys.stderr)


def _count(n: int, singular: str, plural: str = "") -> str:
    return f"{n:,} {singular if n == 1 else plural or singular + 's'}"


def _print_report(report: "Report") -> None:
    from fastcore_services.kv.importer.index import Action

    keys, skipped = report.keys, report.keys[Action.SKIP]
    libraries = _count(report.libraries, "function library", "function libraries")
    print(f"imported and verified {_count(keys.total() - skipped, 'key')} and {libraries}")
    for count, outcome in (
        (keys[Action.NONE], "keys that the store already had"),
        (keys[Action.REPLACE], "keys that replaced a different value"),
        (skipped, "keys left out because the store has a different value"),
        (report.skipped_libraries, "libraries left out because the store has different code"),
        (report.expired, "keys left out because they have expired"),
        (report.removed, "keys of an interrupted import removed because the source no longer has them"),
    ):
        if count:
            print(f"  {outcome}: {count:,}")
    if report.modules:
        _warn(f"the data of modules, such as search indexes, was left out: {', '.join(sorted(report.modules))}")


def _print_later_writes(before: int | None, after: int | None) -> None:
    if before is None or after is None or after < before:
        _warn("any writes that reached the source during the import may be missing from the store")
    elif after > before:
        _warn(
            f"the source executed {_count(after - before, 'write command')} during the import, which may be missing "
            "from the store. For an exact copy, stop the writers, empty the store and import again"
        )
    else:
        print("the source executed no write commands during the import; later ones will not be imported")


@contextmanager
def _translate_source_errors(source: "RedisSource") -> Iterator[None]:
    from fastcore.resp import RespError

    problem = f"cannot download the data of the Redis at {source.address[0]}:{source.address[1]}"
    try:
        yield
    except RespError as error:
        raise CommandError(f"{problem}: {error}") from None
    except OSError as error:
        raise CommandError(f"{problem}: {error.strerror or error}", UNAVAILABLE) from None


@contextmanager
def _translate_errors(consequence: str) -> Iterator[None]:
    """Convert errors to a CommandError whose last line is `consequence`."""
    from fastcore.resp import RespError
    from fastcore_services.kv.importer.errors import ImportFailedError

    try:
        yield
    except ImportFailedError as error:
        raise CommandError(f"{error}\n{consequence}") from None
    except RespError as error:
        raise CommandError(f"the store rejected a command: {error}\n{consequence}") from None
    except sqlite3.Error as error:
        raise CommandError(f"cannot store the list of keys in $TMPDIR or --work-dir: {error}\n{consequence}") from None
    except OSError as error:
        raise CommandError(f"I/O error: {error.strerror or error}\n{consequence}") from None
    except KeyboardInterrupt:
        print(consequence, file=sys.stderr)
        raise
