"""Executes a query through psycopg's libpq wrapper, without cursors and type adaptation."""

import select
from collections.abc import Sequence
from typing import Any

import gevent.monkey
import gevent.socket
import psycopg
from psycopg import errors
from psycopg.pq import ExecStatus, Format


def fetch_value(connection: psycopg.Connection[Any], query: bytes, values: Sequence[bytes]) -> bytes | None:
    """Execute a query with binary parameters, and return the first value of its first row. Raises psycopg.Error."""
    libpq = connection.pgconn
    libpq.send_query_params(query, values, None, [Format.BINARY] * len(values), Format.BINARY)
    while libpq.flush():
        _poll(libpq.socket, select.POLLIN | select.POLLOUT)
        libpq.consume_input()
    results = []
    while True:
        while libpq.is_busy():
            _wait_readable(libpq.socket)
            libpq.consume_input()
        if (result := libpq.get_result()) is None:
            break
        results.append(result)
    for result in results:  # A commit that fails adds an error after the rows.
        if result.status != ExecStatus.TUPLES_OK:
            raise errors.error_from_result(result, connection.info.encoding)
    return results[0].get_value(0, 0)


def _wait_readable(fd: int) -> None:
    if gevent.monkey.is_module_patched("select"):
        gevent.socket.wait_read(fd)  # gevent's emulation of poll costs several times as much.
    else:
        _poll(fd, select.POLLIN)


def _poll(fd: int, events: int) -> None:
    poller = select.poll()
    poller.register(fd, events)
    poller.poll()
