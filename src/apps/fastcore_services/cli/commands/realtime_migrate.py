"""`fastcore realtime migrate`: copy the Yjs documents of a local directory to PostgreSQL."""

import argparse
import os
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

from fastcore_client._shared.exits import FAILED, NO_INPUT, OK, UNAVAILABLE, USAGE, CommandError
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.directory_owner import become_owner
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.realtime.collab.store.database import FILE
from fastcore_services.realtime.collab.store.local import LocalStore
from fastcore_services.realtime.collab.transfer import copy_documents
from fastcore_services.realtime.config.collab import Collab
from fastcore_services.realtime.config.settings import CONFIG_VARIABLE, checked

EXAMPLES = """\
  fastcore realtime migrate var/collab -c realtime.yaml    copy the documents to the database in `collab.store`

First stop the server that uses the directory, and replace `collab.directory` with `collab.store` in its config file.
A document that already exists in the database is merged with the copy, so you can run the command again, and once for
each node's directory. The documents also remain in the directory."""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `migrate` subcommand."""
    parser = command(subparsers, "migrate", "Copy local Yjs documents to PostgreSQL.", EXAMPLES)
    parser.add_argument("directory", metavar="DIR", help="the previous value of collab.directory")
    parser.add_argument(
        "-c", "--config", metavar="FILE", default=argparse.SUPPRESS, help=f"YAML config file (env: {CONFIG_VARIABLE})"
    )
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore realtime migrate` and return its exit status."""
    with translate_settings_errors():
        settings = checked(arguments.config or os.environ.get(CONFIG_VARIABLE), {}).settings
    assert settings is not None
    if settings.collab is None or settings.collab.store is None:
        raise CommandError("the destination is missing; set collab.store to a PostgreSQL URL in the config file", USAGE)
    if not Path(arguments.directory, FILE).exists():
        raise CommandError(f"{arguments.directory}: {FILE} is missing; pass the previous collab.directory", NO_INPUT)
    become_owner(arguments.directory)
    try:
        copied, failed = _copy(arguments.directory, settings.collab)
    except (OSError, sqlite3.Error) as error:
        raise CommandError(f"{arguments.directory}: {getattr(error, 'strerror', None) or error}") from None
    except StoreUnavailableError as error:
        raise CommandError(f"collab.store: {error}", UNAVAILABLE) from None
    print(f"{arguments.directory}: documents copied: {copied:,}; failed: {failed:,}")
    return FAILED if failed else OK


def _copy(directory: str, settings: Collab) -> tuple[int, int]:
    """Copy the documents in `directory` to PostgreSQL, and return how many were copied and how many failed."""
    from fastcore_services.realtime.collab.store.postgres import PostgresStore  # psycopg is an optional dependency.

    copied = 0
    failed = 0
    with closing(LocalStore(Collab(directory=directory))) as source, closing(PostgresStore(settings)) as destination:
        for name, error in copy_documents(source, destination, settings):
            if error is None:
                copied += 1
            else:
                failed += 1
                print(f"room {name!r} was not copied: {error}", file=sys.stderr)
    return copied, failed
