"""Channels: how many listen, how much is said, and saying something to try them."""

from typing import Annotated, Any

import falcon
import msgspec
from msgspec import Struct

from fastcore_services.common.config import masking
from fastcore_services.common.control.audit import details
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.realtime.control.queries import PAGING, Workers, limit_of, link_next, only
from fastcore_services.realtime.core.codes import Refused
from fastcore_services.realtime.core.messages import one_line
from fastcore_services.realtime.core.publications import Entry
from fastcore_services.realtime.engine.base import EngineFailed

LATEST = 20  # publications that are shown
PRESENT = 100  # clients of those who are there
ORDERS = ("name", "clients", "rate")


class Channel(Struct, kw_only=True):
    channel: str
    clients: int
    rate: float
    """Messages a second that were published to it, over the last ten seconds."""


class ChannelDetails(Channel, kw_only=True):
    settings: dict[str, Any]
    """What its namespace says, where that is not the default."""
    offset: int
    epoch: str
    """Of the last publication, where there is a history."""
    publications: Annotated[list[Any], msgspec.Meta(description=f"the latest {LATEST}, newest first")]
    present: Annotated[list[Any], msgspec.Meta(description=f"up to {PRESENT} of who is there, where that is kept")]
    present_count: int


class ChannelViews:
    def __init__(self, workers: Workers):
        self._workers = workers
        bad = {400: "no such namespace, or no name"}
        self.endpoints = (
            Endpoint(
                "/channels",
                "Channels that somebody listens to, or something was published to lately.",
                self.listed,
                schema=list[Channel],
                query={
                    "text": "only those with this in their name",
                    "order": "name; clients or rate: the greatest first, on one page",
                    **PAGING,
                },
            ),
            Endpoint("/channels/{channel}", "One of them.", self.show, schema=ChannelDetails, errors=bad),
            Endpoint(
                "/channels/{channel}/publish",
                "Publishes the JSON that is sent.",
                self.publish,
                method="POST",
                body={},
                responses={200: "`offset` and `epoch`, where the channel has a history"},
                errors=bad,
            ),
        )

    def listed(self, req: falcon.Request, resp: falcon.Response) -> None:
        only(req, "text", "order", "limit", "after")
        limit, order = limit_of(req), req.get_param("order", default="name")
        if order not in ORDERS:
            raise falcon.HTTPBadRequest(description=f"order is {', '.join(ORDERS)}")
        text, after = req.get_param("text", default=""), req.get_param("after", default="")
        told = self._workers.ask("list_channels", text=text, order=order, after=after, limit=limit)
        names = sorted({name for names in told for name in names})
        channels = self._described(names[:limit] if order == "name" else names)
        if order != "name":
            channels.sort(key=lambda channel: getattr(channel, order), reverse=True)
        elif len(names) >= limit:
            link_next(req, resp, names[limit - 1])
        resp.media = [msgspec.to_builtins(channel) for channel in channels[:limit]]

    def _described(self, names: list[str]) -> list[Channel]:
        told = self._workers.ask("describe_channels", names=names) if names else []
        sums = [[sum(figures) for figures in zip(*each, strict=True)] for each in zip(*told, strict=True)]
        return [
            Channel(channel=name, clients=clients, rate=round(rate, 2))
            for name, (clients, rate) in zip(names, sums, strict=True)
        ]

    def show(self, req: falcon.Request, resp: falcon.Response, channel: str) -> None:
        node = self._workers.node
        options = self._options(channel)
        [figures] = self._described([channel])
        try:
            latest, position = node.engine.history(channel, options, None, LATEST, True)
            present = list(node.engine.present(channel).values()) if options.presence else []
        except EngineFailed as error:
            raise falcon.HTTPServiceUnavailable(description=str(error)) from None
        resp.media = msgspec.to_builtins(
            ChannelDetails(
                channel=channel,
                clients=figures.clients,
                rate=figures.rate,
                settings=masking.dump(options, exclude_defaults=True),
                offset=position.offset,
                epoch=position.epoch,
                publications=[msgspec.json.decode(one) for one in latest],
                present=[msgspec.json.decode(one) for one in present[:PRESENT]],
                present_count=len(present),
            )
        )

    def publish(self, req: falcon.Request, resp: falcon.Response, channel: str) -> None:
        options = self._options(channel)
        data = req.bounded_stream.read()
        try:
            data.decode()
            msgspec.json.decode(data, type=msgspec.Raw)
            position = self._workers.node.engine.publish(channel, Entry(one_line(data)), options)
        except (UnicodeDecodeError, msgspec.DecodeError, RecursionError) as error:
            raise falcon.HTTPBadRequest(description=f"no JSON: {error}") from None
        except EngineFailed as error:
            raise falcon.HTTPServiceUnavailable(description=str(error)) from None
        self._workers.node.figures.published(channel)
        details(req).update(bytes=len(data))
        resp.media = {"offset": position.offset, "epoch": position.epoch} if position.epoch else {}

    def _options(self, channel: str) -> Any:
        try:
            return self._workers.node.rules.options(channel)
        except Refused as refused:
            raise falcon.HTTPBadRequest(description=f"{channel}: {refused.error.message}") from None
