"""The response with which a view hands its connection to the real-time server, apart from any framework."""

import time
from uuid import UUID

from fastcore_client._shared import stream_grants
from fastcore_client.realtime import settings

JobId = str | UUID

CONTENT_TYPE = "text/event-stream; charset=utf-8"
BODY = (
    b"event: error\n"
    b"data: This response must pass through fastcore's gateway or nginx, which replaces it with the stream. "
    b"Under `fastcore up`, open the site at the gateway's address.\n\n"
)
"""Only a client that has bypassed the proxy sees this."""


def redirect_headers(
    job_id: JobId | None = None, *, name: str | None = None, channel: str | None = None, from_start: bool = False
) -> dict[str, str]:
    """Return the headers of a response that streams a job's events, a named stream or a channel to the client.

    The caller must have checked that the client may read it. This makes no request, so async views can call it too.

    Args:
        from_start: Read the channel from its first publication, instead of the next one. Streams are always read so.

    Raises:
        RealtimeError: No real-time server is configured.
        TypeError: Not exactly one argument is given.
        ValueError: The ID or name is invalid.
    """
    channel_kind: stream_grants.Kind = "history" if from_start else "channel"
    targets: dict[stream_grants.Kind, JobId | None] = {"job": job_id, "named": name, channel_kind: channel}
    given = [(kind, target) for kind, target in targets.items() if target is not None]
    if len(given) != 1:
        raise TypeError("pass exactly one of job_id, name and channel")
    [(kind, target)] = given
    if not isinstance(target, str | UUID | int):
        raise TypeError(f"the ID or name must be a string, not {type(target).__name__}")
    expires_at = int(time.time()) + stream_grants.VALID_SECONDS
    grant = stream_grants.Grant(kind, stream_grants.check_name(str(target)), expires_at)
    return {
        "Content-Type": CONTENT_TYPE,
        "Cache-Control": "no-store, no-transform",
        "X-Accel-Redirect": stream_grants.sign(grant, settings.server_api().api_key.strip().encode()),
    }
