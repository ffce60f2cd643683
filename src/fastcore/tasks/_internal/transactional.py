"""SQL statements and schema lookup for enqueuing jobs inside the application's own PostgreSQL transaction."""

import logging
import os
import re
from collections.abc import Mapping
from typing import Any

from fastcore.tasks.commands import Commands, from_json
from fastcore.tasks.errors import AuthenticationError, TasksError, UnavailableError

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
    schema = os.environ.get(SCHEMA_VARIABLE) or None if schema is None else schema
    return None if schema is None else check_schema(schema)


def fetch_schema(broker: Commands) -> str | None:
    """Ask the broker which PostgreSQL schema it uses. Return None if the request fails."""
    try:
        server = from_json(broker.call("INFO") or b"{}").get("server", {})
    except AuthenticationError:
        raise
    except TasksError as error:
        log.warning("cannot get the schema from the broker (%s); set App(schema=...) to skip this step", error)
        return None
    if not server.get("store_schema"):
        raise TasksError("enqueue_with requires a broker that stores its jobs in PostgreSQL; use enqueue instead")
    return check_schema(server["store_schema"])


def only_schema(row: Any) -> str:
    """Return the name of the task queue's PostgreSQL schema from `row`, the result of the FIND_SCHEMAS query.

    Raises UnavailableError unless there is exactly one such schema, because a guess could send jobs to the wrong
    broker.
    """
    schemas = _text(row).split()
    if len(schemas) != 1:
        raise UnavailableError(
            "cannot choose a PostgreSQL schema for the job, because the broker is unreachable and the database has "
            f"{len(schemas)} task queue schemas; set App(schema=...)"
        )
    return check_schema(schemas[0])


def push_statement(schema: str) -> str:
    """Return the SQL statement that enqueues jobs in `schema`. Its one parameter is a list of JSON-encoded jobs."""
    return f"""SELECT array_to_string("{schema}".push(%s), ' ')"""


def read_created(row: Any) -> list[bool]:
    """Return whether each job was created, from the result of `push_statement`."""
    return [outcome == "created" for outcome in _text(row).split()]


def _text(row: Any) -> str:
    """Return a row's only column, whichever row factory the application's connection has."""
    return row if isinstance(row, str) else str(next(iter(row.values() if isinstance(row, Mapping) else row)))
