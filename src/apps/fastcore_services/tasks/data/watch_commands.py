"""The WATCH and UNWATCH commands, with which one connection waits for many jobs to end."""

from itertools import islice
from typing import Annotated

from msgspec import Meta, Struct

from fastcore_client._shared.job_options import Name
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.context import CommandContext, CommandHandler
from fastcore_services.tasks.data.protocol import OK, JsonReader
from fastcore_services.tasks.data.replies import DeferredReply, Reply

# The store does not report every end: FLUSH names no jobs, and PostgreSQL notifications can be lost. Each connection
# therefore looks up AUDIT_JOBS of its jobs in rotation, at most once in AUDIT_MS.
AUDIT_JOBS = 16
AUDIT_MS = 1000
EMPTY = protocol.bulk(b"{}")


class WatchRequest(Struct, forbid_unknown_fields=True):
    """The payload of WATCH: the jobs to add, and the seconds for which to wait until a watched job ends."""

    jids: list[Name] = []
    wait: Annotated[float, Meta(ge=0, le=30)] = 2.0


read_watch = JsonReader(WatchRequest)
read_jids = JsonReader(list[str])


def watch_jobs(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> Reply:
    """Handle WATCH: add jobs to the connection's watched jobs, and reply with those that have ended."""
    request = read_watch(rest)
    watches = context.watches
    watch = watches.add(client, request.jids, now)
    audited: list[str] = []
    # From time to time, look up some jobs even though the store has not reported their end.
    if abs(now - watch.audited_at) >= AUDIT_MS:  # `abs` covers a clock that was set back.
        watch.audited_at = now
        audited = list(islice(watch.jobs, AUDIT_JOBS))
        for jid in audited:
            watch.jobs[jid] = watch.jobs.pop(jid)  # Move it to the end, so that the next audit takes other jobs.
    reply = watches.collect(watch, context.store, now, audited)
    if reply is not None or not request.wait or client.requests:  # Waiting would delay the requests queued behind.
        return reply or EMPTY
    return DeferredReply(request.wait, lambda now: watches.collect(watch, context.store, now), EMPTY, is_watch=True)


def unwatch_jobs(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle UNWATCH: stop watching the jobs in a JSON array."""
    context.watches.remove(client, read_jids(rest))
    return OK


HANDLERS: dict[bytes, CommandHandler] = {b"WATCH": watch_jobs, b"UNWATCH": unwatch_jobs}
