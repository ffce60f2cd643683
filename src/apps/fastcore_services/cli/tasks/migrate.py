"""`fastcore tasks migrate`: move the contents of an embedded store to PostgreSQL."""

import argparse
from contextlib import closing

from fastcore import lsm
from fastcore._internal import directories
from fastcore_client._shared.exits import NO_INPUT, OK, UNAVAILABLE, USAGE, CommandError
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.directory_owner import become_owner
from fastcore_services.cli.tasks.backup import add_data_flags, read_settings
from fastcore_services.common.runtime.progress import Progress
from fastcore_services.tasks.config import Tasks
from fastcore_services.tasks.core.timestamps import now_ms
from fastcore_services.tasks.store.embedded.database import MOVED, RESTORED, Database
from fastcore_services.tasks.store.interface import RejectedError, StoreUnavailableError

EXAMPLES = """\
  fastcore tasks migrate --data /srv/tasks --store postgresql:///jobs
  fastcore tasks migrate -c tasks.yaml                 take `data`, `store` and `store_schema` from the config file
  fastcore tasks migrate --data /srv/tasks --unlock    allow the directory to be used again

Stop the broker first. Workers can keep running, and keep their jobs. The database schema must be unused. Everything is
copied and verified in one transaction; if the command is interrupted, run it again. Afterwards, brokers refuse the
directory, so that no job runs from both stores. Use --unlock only if the copy in PostgreSQL will never be used."""
SEGMENT_BYTES = 1 << 20  # Small, because opening a store allocates log segments and little is written here.


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `migrate` subcommand."""
    parser = command(subparsers, "migrate", "Move a stopped embedded broker's contents to PostgreSQL.", EXAMPLES)
    add_data_flags(parser, "data directory of the embedded store (default: var/tasks)")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--store", metavar="URL", default=argparse.SUPPRESS, help="postgresql://user@host/database")
    mode.add_argument("--unlock", action="store_true", help="let brokers open the directory again; moves nothing back")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore tasks migrate` and return its exit status."""
    settings = read_settings(arguments)
    now = now_ms()
    if settings.store is None and not arguments.unlock:
        raise CommandError("the destination is missing; pass --store postgresql://user@host/database", USAGE)
    become_owner(settings.data)
    if directories.identify(settings.data) is None:
        raise CommandError(f"{settings.data}: no broker has stored data here; pass its directory as --data", NO_INPUT)
    try:
        db = Database(settings.data, lambda: now / 1000, SEGMENT_BYTES)
        with db.store:
            outcome = _unlock(db) if arguments.unlock else _move(db, settings, now)
            print(f"{settings.data}: {outcome}")
    except lsm.LockedError:
        raise CommandError(f"{settings.data}: the directory is in use; stop its broker first") from None
    except OSError as error:
        raise CommandError(f"{error.filename or settings.data}: {error.strerror or error}") from None
    except (RejectedError, StoreUnavailableError) as error:
        raise CommandError(str(error), UNAVAILABLE) from None
    return OK


def _unlock(db: Database) -> str:
    """Remove the marker that keeps brokers from opening a moved store, and return the message for the user."""
    if (moved := db.moved()) is None:
        return "the directory is not locked"
    # Treat the store like a restored backup, because brokers on PostgreSQL may have issued later fencing tokens.
    db.put(db.meta, RESTORED, b"")
    db.delete(db.meta, MOVED)
    db.sync()
    return f"unlocked; drop {moved.destination}, or its jobs can run twice"


def _move(db: Database, settings: Tasks, now: int) -> str:
    """Move the store's contents to PostgreSQL, and return the message for the user. Raises CommandError."""
    from fastcore_services.tasks.store.postgres.pool import ConnectionPool  # psycopg is an optional dependency.
    from fastcore_services.tasks.store.transfer.mover import Mover, TransferError

    assert settings.store is not None
    pool = ConnectionPool(settings.store.get_secret_value(), settings.store_schema)
    try:
        with closing(pool), Progress("migrate") as progress:
            counts = Mover(db, pool, now, settings.timeouts.worker, progress).run()
    except TransferError as error:
        raise CommandError(f"{settings.data}: {error}") from None
    if counts is None:
        return "already moved to this database; start the brokers with --store"
    summary = ", ".join(f"{name}: {counts[name]:,}" for name in ("jobs", "workflows", "schedules"))
    return f"moved and verified ({summary}); start the brokers with --store"
