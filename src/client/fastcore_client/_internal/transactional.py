"""Enqueuing jobs inside the application's own PostgreSQL transaction."""

import logging
import os
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from fastcore_client._internal.databases import Database
from fastcore_client._internal.operation import Operation
from fastcore_client._shared.requests import to_json
from fastcore_client.errors import AuthenticationError, RejectedError, TasksError, TooLargeError, UnavailableError
from fastcore_client.job import Job

if TYPE_CHECKING:
    from fastcore_client.commands import Commands

log = logging.getLogger("fastcore.tasks")

SCHEMA_VARIABLE = "FASTCORE_TASKS_STORE_SCHEMA"
FIND_SCHEMAS = (
    "SELECT coalesce(string_agg(nspname, ' '), '') FROM pg_catalog.pg_class c"
    " JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE relname = 'inbox_seen'"
)


def check_schema(schema: str) -> str:
    if not re.fullmatch("[A-Za-z_][A-Za-z0-9_]{0,62}", schema):
        raise ValueError(f"the schema must be a name of letters, digits and underscores, not {schema!r}")
    return schema


def configured_schema(schema: str | None) -> str | None:
    """Return the PostgreSQL schema name: `schema` if given, or else FASTCORE_TASKS_STORE_SCHEMA, or else None."""
    if schema is None:
        schema = os.environ.get(SCHEMA_VARIABLE) or None
    return None if schema is None else check_schema(schema)


def push_op(broker: "Commands", connection: Any, jobs: Sequence[Job], schema: str | None) -> Operation[list[bool]]:
    """Insert jobs in the transaction of `connection`, and return whether each was created."""
    database = Database(connection)
    database.require_postgresql()
    if schema is None:
        if broker.store_schema is None:
            broker.store_schema = yield from _find_schema_op(broker, database)
        schema = broker.store_schema
    statement = f"""SELECT array_to_string("{schema}".push(CAST(%s AS text[])), ' ')"""
    try:
        outcomes = yield from database.query_op(statement, [to_json(job).decode() for job in jobs])
    except Exception as error:  # Each driver has its own exception classes.
        # SQLAlchemy's message also quotes the parameters, so only the first line is searched.
        rejection = re.match(r".*?(job rejected: .*)", str(error))
        if rejection is None:
            raise
        reason = rejection[1]
        if reason.startswith("job rejected: it has "):  # The message goes on with the job's size.
            raise TooLargeError(reason) from error
        raise RejectedError(reason) from error
    return [outcome == "created" for outcome in outcomes.split()]


def _find_schema_op(broker: "Commands", database: Database) -> Operation[str]:
    """Request the name of the task queue's schema from the broker or, if that fails, look it up in the database.

    Raises UnavailableError if the database does not have exactly one such schema, because a guess could send jobs to
    the wrong broker.
    """
    try:
        reply = yield from broker.call_op("INFO")
        server = msgspec.json.decode(reply or b"{}").get("server", {})
    except AuthenticationError:
        raise
    except TasksError as error:
        log.warning("cannot get the schema from the broker (%s); set App(schema=...) to skip this step", error)
    else:
        if not server.get("store_schema"):
            raise TasksError(
                "cannot enqueue in a database transaction, because the broker does not store its jobs in PostgreSQL; "
                "enqueue after the commit instead, which in Django is the enqueue mode 'on_commit'"
            )
        return check_schema(server["store_schema"])
    found = yield from database.query_op(FIND_SCHEMAS)
    schemas = found.split()
    if len(schemas) != 1:
        raise UnavailableError(
            "cannot choose a PostgreSQL schema for the job, because the broker is unreachable and the database has "
            f"{len(schemas)} task queue schemas; set App(schema=...)"
        )
    return check_schema(schemas[0])
