"""Admin endpoints that list and inspect channels and publish test messages."""

from typing import Annotated, Any, Literal

import falcon
import msgspec
from msgspec import Struct

from fastcore_services.common.config import masking
from fastcore_services.common.control.audit import details
from fastcore_services.common.control.inputs import Parameter, link_next_page, read_bytes
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.realtime.control.queries import PAGING, Workers
from fastcore_services.realtime.core.claims import validate_json
from fastcore_services.realtime.core.codes import CommandError
from fastcore_services.realtime.core.publications import Entry
from fastcore_services.realtime.data.request_handlers import publish_one
from fastcore_services.realtime.engine.base import Publication

PUBLICATIONS_MAX = 20  # Maximum number of recent publications in a channel's details.
PRESENCE_MAX = 100  # Maximum number of presence entries in a channel's details.
Order = Literal["name", "clients", "rate"]


class Channel(Struct, kw_only=True):
    """A channel's client count and publication rate, summed over all workers."""

    channel: str
    clients: int
    rate: float
    """Publications per second, averaged over the last ten seconds."""


class ChannelDetails(Channel, kw_only=True):
    """A channel's statistics, options, recent publications and presence."""

    settings: dict[str, Any]
    """The channel's options that differ from the defaults."""
    offset: int
    epoch: str
    """The ID of the channel's history, which changes when its offsets start again. Empty if history is disabled."""
    publications: Annotated[
        list[Any], msgspec.Meta(description=f"The latest {PUBLICATIONS_MAX} publications, newest first")
    ]
    presence: Annotated[list[Any], msgspec.Meta(description=f"Up to {PRESENCE_MAX} clients, if presence is enabled")]
    presence_count: int


class ChannelViews:
    """The `/channels` endpoints, which list and inspect channels and publish test messages."""

    def __init__(self, workers: Workers):
        self._workers = workers
        invalid_channel = {400: "The channel name is invalid or its namespace is unknown"}
        self.endpoints = (
            Endpoint(
                "/channels",
                "List the channels that have subscribers or recent publications.",
                self.list_channels,
                schema=list[Channel],
                query={
                    "text": Parameter("Return only channels whose name contains this text", str, ""),
                    "order": Parameter(
                        "Sort by name, or descending by clients or rate (first page only)", Order, "name"
                    ),
                    **PAGING,
                },
            ),
            Endpoint(
                "/channels/{channel}",
                "Return a channel's details.",
                self.show,
                schema=ChannelDetails,
                errors=invalid_channel,
            ),
            Endpoint(
                "/channels/{channel}/publish",
                "Publish the JSON request body to a channel.",
                self.publish,
                method="POST",
                body={},
                responses={200: "`offset` and `epoch`, if the channel has history"},
                errors=invalid_channel,
            ),
        )

    def list_channels(
        self, req: falcon.Request, resp: falcon.Response, text: str, order: Order, limit: int, after: str | None
    ) -> None:
        """Merge the workers' channel names into one page. Only the order by name has further pages."""
        replies = self._workers.query("list_channels", text=text, order=order, after=after or "", limit=limit)
        names: list[str] = sorted(set().union(*replies))
        channels = self._summaries(names[:limit] if order == "name" else names)
        if order != "name":
            channels.sort(key=lambda channel: getattr(channel, order), reverse=True)
        elif len(names) >= limit:
            link_next_page(req, resp, after=names[limit - 1])
        resp.media = msgspec.to_builtins(channels[:limit])

    def _summaries(self, names: list[str]) -> list[Channel]:
        """Return each channel's number of clients and publication rate, summed over all workers."""
        replies = self._workers.query("describe_channels", names=names) if names else []
        channels = []
        # Each worker replies with (clients, rate) for every name. The inner `zip` regroups those by channel.
        for name, per_worker in zip(names, zip(*replies, strict=True), strict=True):
            total_clients = sum(clients for clients, _ in per_worker)
            total_rate = sum(rate for _, rate in per_worker)
            channels.append(Channel(channel=name, clients=total_clients, rate=round(total_rate, 2)))
        return channels

    def show(self, req: falcon.Request, resp: falcon.Response, channel: str) -> None:
        node = self._workers.node
        options = self._options(channel)
        [stats] = self._summaries([channel])
        latest, position = node.engine.broker.history(
            channel, options, since=None, limit=PUBLICATIONS_MAX, reverse=True
        )
        presence = list(node.engine.presence.get(channel).values()) if options.presence else []
        # Payloads stay JSON text, because a client can publish numbers that do not fit a float.
        resp.data = msgspec.json.encode(
            ChannelDetails(
                **msgspec.structs.asdict(stats),
                settings=masking.dump(options, exclude_defaults=True),
                offset=position.offset,
                epoch=position.epoch,
                publications=[msgspec.Raw(item) for item in latest],
                presence=[msgspec.Raw(item) for item in presence[:PRESENCE_MAX]],
                presence_count=len(presence),
            )
        )

    def publish(self, req: falcon.Request, resp: falcon.Response, channel: str) -> None:
        options = self._options(channel)
        data = read_bytes(req)
        try:
            position = publish_one(self._workers.node, Publication([channel], Entry(validate_json(data)), options))
        except ValueError as error:
            raise falcon.HTTPBadRequest(description=f"the request body must be valid JSON: {error}") from None
        except CommandError as rejection:
            raise falcon.HTTPBadRequest(description=rejection.error.message) from None
        details(req).update(bytes=len(data))
        resp.media = {"offset": position.offset, "epoch": position.epoch} if position.epoch else {}

    def _options(self, channel: str) -> Any:
        try:
            return self._workers.node.rules.options(channel)
        except CommandError as rejection:
            raise falcon.HTTPBadRequest(description=f"{channel}: {rejection.error.message}") from None
