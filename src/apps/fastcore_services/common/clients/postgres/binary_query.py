"""Executes a query through psycopg's libpq wrapper, without cursors and type adaptation."""

import select
from collections.abc import Sequence
from typing import Any
from weakref import WeakKeyDictionary

import gevent.monkey
import gevent.socket
import psycopg
from psycopg import errors
from psycopg.pq import ExecStatus, Format
from psycopg.pq.abc import PGresult

_prepared: WeakKeyDictionary[psycopg.Connection[Any], dict[bytes, bytes] | None] = WeakKeyDictionary()
"""The names of each connection's prepared statements. It is None behind a pooler, which may switch sessions."""


def is_direct(connection: psycopg.Connection[Any]) -> bool:
    """Return whether the connection goes directly to PostgreSQL, rather than through a pooler such as PgBouncer.

    A pooler is detected because the process id in its handshake differs from `pg_backend_pid()`.
    """
    return connection.execute("SELECT pg_backend_pid()").fetchone() == (connection.info.backend_pid,)


def fetch_value(connection: psycopg.Connection[Any], query: bytes, values: Sequence[bytes]) -> bytes | None:
    """Execute a query with binary parameters, and return the first value of its first row. Raises psycopg.Error."""
    libpq = connection.pgconn
    formats = [Format.BINARY] * len(values)
    if connection not in _prepared:
        _prepared[connection] = {} if is_direct(connection) else None
    statement_names = _prepared[connection]
    # None means that the connection goes through a pooler. That may switch sessions, so nothing can be prepared.
    if statement_names is None:
        libpq.send_query_params(query, values, None, formats, Format.BINARY)
    else:
        if query not in statement_names:
            name = b"binary_%d" % len(statement_names)
            libpq.send_prepare(name, query)
            _await_result(connection)
            statement_names[query] = name
        libpq.send_query_prepared(statement_names[query], values, formats, Format.BINARY)
    return _await_result(connection).get_value(0, 0)


def _await_result(connection: psycopg.Connection[Any]) -> PGresult:
    """Finish sending a query, and return its first result. Raises psycopg.Error if any of its results is an error."""
    libpq = connection.pgconn
    # Read while output is left, because the server may be blocked on sending to this client.
    while libpq.flush():
        _poll(libpq.socket, select.POLLIN | select.POLLOUT)
        libpq.consume_input()
    results = []
    while True:
        while libpq.is_busy():
            _wait_readable(libpq.socket)
            libpq.consume_input()
        result = libpq.get_result()
        if result is None:
            break
        results.append(result)
    for result in results:  # A commit that fails adds an error after the rows.
        if result.status not in (ExecStatus.TUPLES_OK, ExecStatus.COMMAND_OK):
            raise errors.error_from_result(result, connection.info.encoding)
    return results[0]


def _wait_readable(fd: int) -> None:
    if gevent.monkey.is_module_patched("select"):
        gevent.socket.wait_read(fd)  # gevent's emulation of poll costs several times as much.
    else:
        _poll(fd, select.POLLIN)


def _poll(fd: int, events: int) -> None:
    poller = select.poll()
    poller.register(fd, events)
    poller.poll()
