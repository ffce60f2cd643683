"""`fastcore kv import`: copies the data of an RDB file, a running Redis or another store into a running store."""

import argparse
import hashlib
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING
from urllib.parse import unquote, urlsplit

from fastcore_client._shared.exits import NO_INPUT, OK, UNAVAILABLE, USAGE, CommandError
from fastcore_client._shared.urls import is_well_formed
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.backup import add_connection_flags, connect, find_target, load_tls
from fastcore_services.cli.kv.node_directory import read_password
from fastcore_services.common.runtime.progress import Progress

if TYPE_CHECKING:
    from fastcore_services.kv.transfer.client import Address, StoreClient
    from fastcore_services.kv.transfer.source import RedisSource

EXAMPLES = """\
  fastcore kv import redis://10.0.0.9:6379 --follow            copy a running Redis, and its writes until the switch
  fastcore kv import redis://10.0.0.1:6380 --follow            the same from fastcore, for example to move to shards
  fastcore kv import redis://10.0.0.9:6379                     copy a snapshot of a Redis, or of a whole Redis Cluster
  fastcore kv import dump.rdb                                  import a file into the local node, or its whole cluster
  fastcore kv import rediss://admin@redis.example.com --source-password-file redis.secret
  fastcore kv import dump.rdb --db 0 --db 20:1                 only database 0, and database 20 as database 1
  fastcore kv import --accept                                  keep an unfinished copy whose source is gone

Types, TTLs, databases, consumer groups and function libraries are imported. Nothing is written if the source is corrupt
or if the store has keys with the same names. If an import is interrupted, run it again.

With --follow, wait for "caught up", stop the writers, wait for "safe to switch", and press Ctrl-C. Without it, writes
after the snapshot are NOT imported, so stop the writers first."""
NOTHING_IMPORTED = "nothing was imported"
ACCEPT_ADVICE = "If the source is gone, add --accept to the command to keep the keys as they are"
CANNOT_RESUME = (
    "the import cannot be resumed. If the application has switched to the store, add --accept to the command to keep "
    "the keys as they are. Otherwise empty the store with FLUSHALL (with shards, on every node), and import again"
)
ACCEPTED = "the copy is accepted as it is, and its keys expire; start the application with the store's address"


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `import` subcommand."""
    parser = command(subparsers, "import", "Import the data of a Redis or of another store.", EXAMPLES)
    parser.add_argument(
        "source", metavar="SOURCE", nargs="?", help="an RDB file, or redis[s]://[[USER][:PASSWORD]@]HOST[:PORT]"
    )
    parser.add_argument(
        "--accept", action="store_true", help="end an unfinished import without SOURCE, and keep the keys as they are"
    )
    existing = parser.add_mutually_exclusive_group()
    for flag, policy, verb in (("--replace", "replace", "overwrite"), ("--skip-existing", "skip", "keep")):
        existing.add_argument(
            flag, dest="existing", action="store_const", const=policy, help=f"{verb} the store's keys of the same names"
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
    live = parser.add_argument_group("options for a running source")
    live.add_argument("--follow", action="store_true", help="keep copying the source's writes until the switch")
    live.add_argument("--source-password-file", metavar="FILE", help="file with the password of the source")
    live.add_argument("--source-ca", metavar="FILE", help="PEM file of trusted CAs for rediss:// (the system's CAs)")
    live.add_argument("--source-cert", metavar="FILE", help="PEM file with a client certificate and its key")
    live.add_argument("--scan", action="store_true", help="read key by key; Redis then need not fork for a snapshot")
    live.add_argument("--work-dir", metavar="DIR", help="directory for temporary files (~/.cache/fastcore)")
    parser.set_defaults(run=run, existing="fail")


def _parse_database(text: str) -> tuple[int, int]:
    """Parse SOURCE or SOURCE:TARGET into the numbers of the source and target databases."""
    match = re.fullmatch(r"(\d{1,9})(?::(\d{1,9}))?", text)
    if not match:
        raise argparse.ArgumentTypeError(f"must be a database number or two, as in 20:1, not {text!r}")
    source, target = match.groups()
    return int(source), int(target or source)


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv import` and return its exit status."""
    from fastcore_services.kv.transfer.rdb import RdbImport
    from fastcore_services.kv.transfer.writer import Writer

    if arguments.accept:
        return _accept(arguments)
    if not arguments.source:
        raise CommandError("SOURCE is required: an RDB file, or the URL of a running server", USAGE)
    databases = dict(arguments.db)
    if len(databases) < len(arguments.db):
        raise CommandError("--db must not name a source database twice", USAGE)
    if len(set(databases.values())) < len(databases):
        raise CommandError("--db must not name a target database twice; import one after the other", USAGE)
    if arguments.follow and (databases or arguments.scan or arguments.existing != "fail"):
        raise CommandError("--follow cannot be combined with --db, --scan, --replace or --skip-existing", USAGE)
    source = _parse_url(arguments) if "://" in arguments.source else None
    location = source.address if source else Path(arguments.source).resolve()
    # The same command gets the same ID, which lets it resume an interrupted import.
    identity = repr((location, databases, arguments.follow))
    source_id = hashlib.sha256(identity.encode()).hexdigest()[:32]
    with ExitStack() as stack:
        with _translate_errors(NOTHING_IMPORTED):
            files = {} if source else {arguments.source: _open_file(arguments, stack)}
            store = stack.enter_context(connect(find_target(arguments)))
            _check_target(store)
            if source:
                directory = _make_work_directory(arguments)
                with _translate_source_errors(source, _advise_without_source(store)):
                    source = source.identify()
                    servers = source.find_servers()
                    _check_url_database(arguments, source)
                    _check_source(arguments, source, servers, store)
                if arguments.follow:
                    return _follow(source, store, source_id, directory)
                # Each node of a replicated cluster counts only the writes of its own clients.
                counting_servers = [*servers, *source.replicas]
                writes_before = source.count_writes(counting_servers)
                with _translate_source_errors(source):
                    for host, port in servers:
                        file = stack.enter_context(tempfile.TemporaryFile(dir=directory))
                        files[f"the snapshot of {host}:{port}"] = _download(source, (host, port), arguments.scan, file)
            writer = Writer(store, source_id)
            transfer = RdbImport(files, writer, Progress, databases, arguments.existing)
        with _translate_errors("the import is incomplete; run the same command again to resume it"):
            transfer.write()
            writer.finish()
    print(f"imported {transfer.summarize()}")
    if source:
        _print_later_writes(writes_before, source.count_writes(counting_servers))
    return OK


def _check_source(
    arguments: argparse.Namespace, source: RedisSource, servers: list[Address], store: StoreClient
) -> None:
    """Raise CommandError if `source` cannot be imported into `store`, and warn about what will not work there."""
    from fastcore_services.kv.transfer import sharding
    from fastcore_services.kv.transfer.source import read_replication_id
    from fastcore_services.kv.transfer.writer import TransferError

    with source.connect(source.address) as server:
        is_cluster = server.read_info("cluster").get("cluster_enabled") == "1"
        is_comparable = source.is_fastcore and not is_cluster  # A node with shards reports only its own number.
        replication_id = read_replication_id(server) if is_comparable else None
    if replication_id and replication_id == store.run(0, read_replication_id):
        raise CommandError("the source and the target are the same; --host and --port must name the new store", USAGE)
    if source.is_fastcore and is_cluster and (prefixes := source.list_leaderless_prefixes()):
        raise CommandError(
            f"the source has leaderless prefixes ({', '.join(prefixes)}), whose keys an import would omit; "
            "use `fastcore kv backup` and `fastcore kv restore` instead",
            USAGE,
        )
    # A Redis Cluster with one primary has a single replication stream, like any other Redis.
    if arguments.follow and is_cluster and (source.is_fastcore or len(servers) > 1):
        raise CommandError("--follow cannot read a sharded source; stop its writers, and import without it", USAGE)
    if not store.is_sharded:
        return
    for obstacle in sharding.list_obstacles(source):
        _warn(obstacle)
    if not arguments.db:
        try:
            sharding.check_databases(sharding.count_all_keys(source, servers))
        except TransferError as error:
            raise CommandError(f"{error}\n{NOTHING_IMPORTED}") from None


def _follow(source: RedisSource, store: StoreClient, source_id: str, directory: Path) -> int:
    """Import a snapshot of `source` and then its later writes, until SIGINT or SIGTERM. Return the exit status."""
    from fastcore_services.kv.transfer.follow import PAUSE_MS, Follower

    follower = Follower(source, store, source_id, directory, Progress, lambda line: print(line, flush=True))

    def describe_consequence() -> str:
        if not follower.has_written:
            return NOTHING_IMPORTED
        advice = CANNOT_RESUME
        if follower.can_resume:
            advice = f"the import is incomplete; run the same command again to resume it. {ACCEPT_ADVICE}"
        if follower.pauses_expiry:
            advice += f". Do either within {PAUSE_MS // 60_000} minutes; until then, no key expires in the store"
        return advice

    with ExitStack() as stack:
        for number in (signal.SIGINT, signal.SIGTERM):
            old_handler = signal.signal(number, lambda *_: follower.stop())
            stack.callback(signal.signal, number, old_handler)
        with _translate_errors(describe_consequence):
            is_confirmed = follower.run()
    if is_confirmed:
        print("the import is complete; start the application with the store's address")
        return OK
    last_contact = time.strftime("%H:%M:%S", time.localtime(follower.caught_up_at))
    _warn(f"the source does not respond, so the store lacks any writes that it has received after {last_contact}")
    print(ACCEPTED)
    return OK


def _accept(arguments: argparse.Namespace) -> int:
    """End an unfinished import without contacting its source. Return the exit status."""
    from fastcore_services.kv.transfer.follow import accept

    with _translate_errors("run the same command again"), connect(find_target(arguments)) as store:
        _check_target(store)
        warning = accept(store)
    if warning:
        _warn(warning)
        print(ACCEPTED)
    else:
        print("the store has no unfinished import, and its keys expire")
    return OK


def _check_target(store: StoreClient) -> None:
    if not store.is_fastcore():
        raise CommandError("the target is not a fastcore node; --host and --port must name the new store")


def _advise_without_source(store: StoreClient) -> str:
    """Return a further line for the error that the source is unreachable, if the store has an unfinished import."""
    from fastcore_services.kv.transfer.writer import read_marker

    is_unfinished = read_marker(store) is not None
    return f"\nthe store has an unfinished import. {ACCEPT_ADVICE}" if is_unfinished else ""


def _open_file(arguments: argparse.Namespace, stack: ExitStack) -> IO[bytes]:
    """Open the RDB file to import. Raises CommandError if it cannot be read, or if a flag requires a live source."""
    for name in ("source_password_file", "source_ca", "source_cert", "scan", "follow", "work_dir"):
        if getattr(arguments, name):
            raise CommandError(f"--{name.replace('_', '-')} requires a redis:// or rediss:// source", USAGE)
    path = Path(arguments.source)
    if path.exists() and not path.is_file():
        raise CommandError(f"{path} must be an RDB file; for a backup directory, use `fastcore kv restore`", NO_INPUT)
    try:
        return stack.enter_context(path.open("rb"))
    except OSError as error:
        raise CommandError(f"cannot open {path}: {error.strerror}", NO_INPUT) from None


def _parse_url(arguments: argparse.Namespace) -> RedisSource:
    """Return the Redis that the source URL and the --source-* flags describe. Raises CommandError."""
    from fastcore_services.kv.transfer.source import RedisSource

    # The message omits the URL, because it may contain a password.
    invalid = CommandError("the URL must have the form redis[s]://[[USER][:PASSWORD]@]HOST[:PORT]", USAGE)
    if not is_well_formed(arguments.source):
        raise invalid
    url = urlsplit(arguments.source)
    if url.scheme not in ("redis", "rediss") or not url.hostname:
        raise invalid
    if url.query or not re.fullmatch(r"/?\d*", url.path):
        raise invalid
    if url.scheme == "redis" and (arguments.source_ca or arguments.source_cert):
        raise CommandError("--source-ca and --source-cert require a rediss:// URL", USAGE)
    file = arguments.source_password_file
    password = read_password(file) if file else unquote(url.password or "")
    tls = load_tls(arguments.source_ca, arguments.source_cert) if url.scheme == "rediss" else None
    return RedisSource((url.hostname, url.port or 6379), unquote(url.username or ""), password, tls)


def _check_url_database(arguments: argparse.Namespace, source: RedisSource) -> None:
    """Raise CommandError if it matters whether a URL that ends with a database means only that one."""
    db = urlsplit(arguments.source).path.lstrip("/")
    if not db or arguments.db:
        return
    others = [str(other) for other in source.list_databases() if other != int(db)]
    if others:
        raise CommandError(
            f"the URL names database {db}, but the source also has keys in database {', '.join(others)}; add --db {db} "
            f"to import only that one, or remove /{db} to import all",
            USAGE,
        )


def _make_work_directory(arguments: argparse.Namespace) -> Path:
    """Create and return the directory for temporary files. Raises CommandError if it is not writable."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))  # noqa: PTH111
    directory = Path(arguments.work_dir or cache / "fastcore")
    try:
        # Not durable: it holds only temporary files.
        directory.mkdir(0o700, parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=directory).close()
    except OSError as error:
        raise CommandError(f"cannot write to {directory}: {error.strerror}; choose another with --work-dir") from None
    return directory


def _download(source: RedisSource, server: Address, scan: bool, file: IO[bytes]) -> IO[bytes]:
    """Write the data of `server` to `file` in RDB format. With `scan`, or if it refuses SYNC, read it key by key."""
    from fastcore.resp import ReplyError

    if not scan:
        try:
            with Progress("download") as progress:
                source.download_snapshot(server, file, progress)
            return file
        except ReplyError as error:
            host, port = server
            _warn(f"{host}:{port} refused SYNC ({error}), so it is read key by key, not at one point in time")
    with Progress("download") as progress:
        source.download_keys(server, file, progress)
    return file


def _warn(message: str) -> None:
    print(f"warning: {message}", file=sys.stderr)


def _print_later_writes(before: int | None, after: int | None) -> None:
    """Tell the user whether the import may lack writes, given the source's count of them before and after.

    A count is None if it is unknown. One that has decreased was reset, so it tells nothing either.
    """
    if before is None or after is None or after < before:
        _warn("any writes that reached the source during the import may be missing from the store")
    elif after > before:
        _warn(
            f"the source executed {after - before:,} write commands during the import, which may be missing "
            "from the store. For an exact copy, empty the store and import again with --follow"
        )
    else:
        print("the source executed no write commands during the import; later ones will not be imported")


@contextmanager
def _translate_source_errors(source: RedisSource, advice: str = "") -> Iterator[None]:
    """Convert errors to a CommandError. `advice` is appended if the source cannot be reached."""
    from fastcore.resp import RespError

    host, port = source.address
    problem = f"cannot download the data of the Redis at {host}:{port}"
    try:
        yield
    except RespError as error:
        raise CommandError(f"{problem}: {error}") from None
    except OSError as error:
        raise CommandError(f"{problem}: {error.strerror or error}{advice}", UNAVAILABLE) from None


@contextmanager
def _translate_errors(consequence: str | Callable[[], str]) -> Iterator[None]:
    """Convert errors to a CommandError whose last line is `consequence`, or what that returns after the error."""
    from fastcore.resp import RespError
    from fastcore_services.kv.transfer.writer import TransferError

    describe = consequence if callable(consequence) else lambda: consequence
    try:
        yield
    except TransferError as error:
        raise CommandError(f"{error}\n{describe()}") from None
    except RespError as error:
        raise CommandError(f"the store rejected a command: {error}\n{describe()}") from None
    except OSError as error:
        raise CommandError(f"I/O error: {error.strerror or error}\n{describe()}") from None
    except KeyboardInterrupt:
        print(describe(), file=sys.stderr)
        raise SystemExit(130) from None  # A shell reports Ctrl-C as 128 + SIGINT.
