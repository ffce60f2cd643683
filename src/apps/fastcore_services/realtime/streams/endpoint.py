"""The endpoint to which a proxy redirects the responses of `stream_response`."""

import time
from collections.abc import Iterator
from typing import Any

from fastcore._internal.fanout import ConnectionOptions, Encoding
from fastcore_client._shared import stream_grants
from fastcore_services.common.config.credentials import accepted_values
from fastcore_services.realtime.core import server_sent_events as sse
from fastcore_services.realtime.core.codes import CommandError
from fastcore_services.realtime.core.origins import is_origin_allowed
from fastcore_services.realtime.data.http_streams import STREAM_HEADERS, Headers, Response
from fastcore_services.realtime.data.node import Connection, Node
from fastcore_services.realtime.data.upgrade import UpgradeHandler, UpgradeRejectedError
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.streams.channels import ChannelReaders
from fastcore_services.realtime.streams.followers import Followers
from fastcore_services.realtime.streams.jobs import JobOutcomes
from fastcore_services.realtime.streams.reader import Reader

CONTENT_TYPE = ("Content-Type", "text/event-stream; charset=utf-8")


class StreamEndpoint:
    """Serves the signed requests. The application's view has decided on access, so the signature is the only check."""

    def __init__(self, node: Node, upgrade_handler: UpgradeHandler):
        settings = node.settings
        self._node = node
        self._upgrade_handler = upgrade_handler
        self._api_keys = [key.strip().encode() for key in accepted_values(settings, "api_key")]
        jobs = JobOutcomes(settings.tasks.get_secret_value()) if settings.tasks else None
        self._streams = Followers(node.engine, jobs)
        self._channels = ChannelReaders(node)
        self._options = ConnectionOptions(
            ping=node.timeouts["ping"],
            pong=0,
            write=node.timeouts["write"],
            text=sse.KEEP_ALIVE,
            queue=settings.streams.max_bytes * 4,  # One event may fill the whole stream.
            encoding=Encoding(node.fanout, self._channels.convert, "stream"),
        )

    def stop(self) -> None:
        self._streams.stop()

    def readers(self) -> Iterator[Connection]:
        yield from self._streams.readers()
        yield from self._channels.readers()

    def serve(self, environ: dict[str, Any], address: str) -> Response | None:
        """Return the response to a request, or None if it has become a stream. Raises UpgradeRejectedError."""
        try:
            grant = stream_grants.verify(environ["QUERY_STRING"], self._api_keys, time.time())
        except ValueError as error:
            raise UpgradeRejectedError("403 Forbidden", str(error)) from None
        method = environ["REQUEST_METHOD"]
        if method not in ("GET", "HEAD"):
            raise UpgradeRejectedError("405 Method Not Allowed", "allowed methods: GET, HEAD", [("Allow", "GET, HEAD")])
        headers = [CONTENT_TYPE, *STREAM_HEADERS, *self._cors_headers(environ)]
        last_id = environ.get("HTTP_LAST_EVENT_ID", "")
        if last_id == sse.END_ID:
            return Response("204 No Content", headers)
        if method == "HEAD":
            return Response("200 OK", headers)

        since = sse.read_id(last_id)

        def connect(reader: Reader) -> None:
            self._upgrade_handler.stream(environ, reader, self._options, headers).send(sse.RETRY)

        try:
            if grant.kind in ("channel", "history"):
                self._channels.follow(grant.name, since, connect, from_start=grant.kind == "history")
            else:
                self._streams.follow(grant.kind, grant.name, since, connect)
        except CommandError as error:
            raise UpgradeRejectedError("404 Not Found", error.detail) from None
        except (EngineError, UpgradeRejectedError) as error:
            if isinstance(error, UpgradeRejectedError) and not error.status.startswith("503"):
                raise
            # An EventSource gives up after any error status, but returns after a response without events.
            self._node.metrics.connections_rejected["503"].inc()
            self._node.refusals.record("handshake", 503, str(error), address=address)
            return Response("200 OK", [*headers, ("Content-Length", str(len(sse.KEEP_ALIVE)))], sse.KEEP_ALIVE)
        return None

    def _cors_headers(self, environ: dict[str, Any]) -> Headers:
        """Let the pages of `origins` read the response. nginx drops the view's own CORS headers."""
        origin = environ.get("HTTP_ORIGIN")
        if origin is None or not is_origin_allowed(origin, environ.get("HTTP_HOST", ""), self._node.settings.origins):
            return []
        return [("Access-Control-Allow-Origin", origin), ("Access-Control-Allow-Credentials", "true")]
