"""The audit log of a control plane. Each change is written as one JSON line before the response is sent.

    {"time": "2026-01-31T23:59:59.123Z", "by": "192.0.2.7", "method": "PUT", "path": "/config", "status": 200,
     "number": 12, ...}

Rejected requests are also logged, with their status. Handlers can add fields through `details(req)`, but must not add
secrets. If a console forwarded the request, `by` is the console, and `forwarded_for` is the client that it reports.
"""

import json
import logging
import os
import select
from collections.abc import Collection
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import falcon
import gevent
import gevent.lock
import gevent.pool

from fastcore._internal import durable, logformat
from fastcore_services.common.control.guard import CLIENT_HEADER
from fastcore_services.common.runtime.threads import in_thread

log = logging.getLogger("fastcore.audit")
log.setLevel(logging.INFO)  # A higher `log_level` must not suppress audit entries.

SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
WAIT_SECONDS = 5.0  # How long an HTTP response waits for its audit log entry to be written and fsynced.


def details(req: falcon.Request) -> dict[str, Any]:
    """Return the dict in which a handler can put extra fields for this request's audit entry."""
    if "audit" not in req.context:
        req.context.audit = {}
    fields: dict[str, Any] = req.context.audit
    return fields


def record_failed_login(req: falcon.Request) -> None:
    """Mark the request's audit entry as a failed login, and write it even if the endpoint is excluded."""
    details(req)["login_failed"] = True
    req.context.login_failed = True


def forwarded_for(req: falcon.Request) -> str:
    """Return the client for which a console says that it forwarded `req`, or "" for a direct request."""
    return req.get_header(CLIENT_HEADER, default="")[:64]


class AuditTrail:
    """Falcon middleware that writes an audit log of the control plane requests that make changes.

    It must be the outermost middleware, so that it also sees refused requests.

    An entry that cannot be written in time is logged as an error instead, because the change has already been made.

    Args:
        path: `-` for the process log, `off`, or a file. The file is opened for each entry, so it can be rotated.
        exclude: The URI templates of endpoints that are not audited, such as those that enqueue jobs.
    """

    def __init__(self, path: str, exclude: Collection[str] = ()):
        self._path = path
        self._exclude = exclude
        # Allow only one write at a time, so that a hung disk cannot block every thread of the pool.
        self._writing = gevent.lock.Semaphore()
        self._overdue = gevent.pool.Group()

    def process_response(self, req: falcon.Request, resp: falcon.Response, resource: object, succeeded: bool) -> None:
        """Write the audit entry of a request that may have changed something, even if it was refused."""
        is_excluded = req.uri_template in self._exclude and "login_failed" not in req.context
        if req.method in SAFE_METHODS or self._path == "off" or is_excluded:
            return
        entry: dict[str, Any] = {
            "time": datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "by": req.env.get("REMOTE_ADDR") or "unix",
        }
        if client := forwarded_for(req):
            entry["forwarded_for"] = client
        entry["method"] = req.method
        entry["path"] = req.path
        entry["status"] = falcon.http_status_to_code(resp.status)
        entry.update(details(req))
        line = json.dumps(entry, default=str)
        if self._path == "-" and logformat.FORMATTER.is_json:
            log.info("%s %s: %d", req.method, req.path, entry["status"], extra={"fields": {"audit": entry}})
        elif self._path == "-":
            log.info("%s", line)
        elif problem := self._write_with_deadline(line):
            log.error(
                "audit_log: cannot write to %s: %s; the entry is logged here instead: %s", self._path, problem, line
            )

    def _write_with_deadline(self, line: str) -> str | None:
        """Write `line` to the audit file within WAIT_SECONDS. Return None on success, and otherwise the failure reason.

        No new write starts while an earlier one that timed out is still running.
        """
        if not self._overdue:
            writer: gevent.Greenlet[..., Any] = gevent.spawn(self._write, line)
            writer.join(WAIT_SECONDS)
            if writer.ready():
                problem: str | None = writer.get()
                return problem
            self._overdue.add(writer)
        return f"a write has taken more than {WAIT_SECONDS:g} seconds"

    def _write(self, line: str) -> str | None:
        try:
            with self._writing:
                in_thread(_append, Path(self._path), line.encode())
        except OSError as error:
            return error.strerror or str(error)
        return None


def _append(path: Path, line: bytes) -> None:
    """Append `line` to a file and sync it, or write it atomically to a pipe or device. Raises OSError."""
    if path.is_file() or not path.exists():
        durable.append_line(path, line)
        return
    # Pipe writes are atomic only up to PIPE_BUF bytes. A partially written line would corrupt the next log entry.
    if len(line) >= select.PIPE_BUF:
        raise OSError(
            "the audit log entry is too long for an atomic write to a pipe or device; it must be shorter than "
            f"{select.PIPE_BUF} bytes"
        )
    # Not durable: the path is a pipe or a device, which cannot be fsynced.
    fd = os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
    try:
        written = os.write(fd, line + b"\n")
        if written < len(line) + 1:
            raise OSError("incomplete write to the audit log: the device accepted only a part of the entry")
    finally:
        os.close(fd)
