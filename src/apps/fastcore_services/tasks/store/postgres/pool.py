"""The task queue's connection pool, which reports conflicts and invalid values with the store's own exceptions."""

import json
import re
import time
from collections.abc import Callable
from typing import TypeVar

import msgspec
import psycopg
from psycopg import errors

from fastcore_services.common.clients.postgres import pool
from fastcore_services.common.clients.postgres.pool import Row as Row
from fastcore_services.tasks.store.interface import RejectedError, StoreUnavailableError
from fastcore_services.tasks.store.postgres.constants import CONFLICT_SQLSTATE, expand_constants

BLOCKED_SECONDS = 9.0
"""A statement counts as blocked after this long, which is just before the SDK's default timeout of 10 seconds."""
UNREAD_MS = 5000
"""The database ends a session whose broker has accepted no data for this long.

A statement keeps its locks until all its rows are sent, so a broker that freezes during a large result would otherwise
keep them until it returns.
"""

P = TypeVar("P")
T = TypeVar("T")


class ConflictError(Exception):
    """A statement was rolled back because rows that it depends on were modified after the caller read them.

    `names` identifies those rows, for example by job id.
    """

    def __init__(self, names: frozenset[str]):
        super().__init__(", ".join(sorted(names)))
        self.names = names


class ConnectionPool(pool.ConnectionPool):
    """A pool whose `run` also raises ConflictError, and RejectedError if PostgreSQL cannot store one of the values.

    Its statements may use the names in `constants.py`.
    """

    def __init__(self, dsn: str, schema: str = "fastcore"):
        super().__init__(dsn, schema)
        self._is_utf8 = False
        self._started: dict[object, float] = {}
        """When each statement in progress was started, by the monotonic clock."""

    def connect(self) -> psycopg.Connection[Row]:
        connection = super().connect()
        self._is_utf8 = connection.info.parameter_status("server_encoding") == "UTF8"
        try:
            # Behind a pooler, the process ids differ. The setting would outlast this session there, so it is left out.
            connection.execute(
                "SELECT set_config('tcp_user_timeout', %s, false) WHERE pg_backend_pid() = %s",
                (str(UNREAD_MS), connection.info.backend_pid),
            )
        except psycopg.Error as error:
            connection.close()
            raise self._failed(error) from error
        return connection

    def storable_json(self, text: str) -> str:
        """Return equivalent JSON that the database's encoding can represent."""
        if self._is_utf8:
            return text
        # Replace each run of non-ASCII characters with its escapes, which `json.dumps` returns in quotes.
        return re.sub(r"[^\x00-\x7f]+", lambda match: json.dumps(match[0])[1:-1], text)

    def check_storable(self, text: str) -> None:
        """Raise RejectedError if the database cannot store `text`. Only doubtful text needs a query."""
        if "\0" in text or not (self._is_utf8 or text.isascii()):
            self.run("SELECT length(%s::text)", (text,))

    @property
    def is_blocked(self) -> bool:
        """Whether a statement has been in progress for BLOCKED_SECONDS."""
        now = time.monotonic()
        return now - min(self._started.copy().values(), default=now) >= BLOCKED_SECONDS

    def _run(self, execute: Callable[[psycopg.Connection[Row], bytes, P], T], statement: str, parameters: P) -> T:
        key = object()
        self._started[key] = time.monotonic()
        try:
            return super()._run(execute, expand_constants(statement), parameters)
        finally:
            del self._started[key]

    def check_not_resent(self, lost_results: int) -> None:
        """Raise StoreUnavailableError if a result was lost since `self.lost_results` had the given value.

        Call this before reporting that there was nothing to change, because the lost attempt may have made the change.
        """
        if self.lost_results != lost_results:
            raise StoreUnavailableError("the database connection broke, so the outcome of a change is unknown")

    def translate(self, error: psycopg.Error) -> Exception:
        if error.sqlstate == CONFLICT_SQLSTATE:
            return ConflictError(frozenset(msgspec.json.decode(error.diag.message_detail or "[]", type=list[str])))
        if isinstance(error, psycopg.DataError | errors.ProgramLimitExceeded):
            return RejectedError("ERR", f"invalid value: {error.diag.message_primary or error}")
        return super().translate(error)
