"""Streams in Django views."""

from django.http import HttpResponse

from fastcore_client.realtime.redirect import BODY, JobId, redirect_headers


def stream_response(
    job_id: JobId | None = None, *, name: str | None = None, channel: str | None = None, from_start: bool = False
) -> HttpResponse:
    """Return the response that streams a job's events, a named stream or a channel. Check the user's access first.

    The proxy hands the connection to the real-time server. See `redirect_headers` for details.
    """
    return HttpResponse(BODY, headers=redirect_headers(job_id, name=name, channel=channel, from_start=from_start))
