"""Settings of the questions to the operator's backend."""

from collections.abc import Iterator
from typing import Annotated

from pydantic import AfterValidator, Field

from fastcore_services.common.config import masking
from fastcore_services.common.config.base import FieldToken, Finding, Listed, Section, short_for, split_url
from fastcore_services.common.config.units import Timeout, Whole
from fastcore_services.common.config.yaml_source import Path


def _url(value: str) -> str:
    parts = split_url(value)
    if parts.scheme not in ("http", "https") or not parts.hostname or "@" in parts.netloc:
        raise ValueError("must be an HTTP URL without a user name, as in https://backend.example/path")
    return value


class Webhook(Section):
    url: Annotated[str, AfterValidator(_url), masking.SecretUrl]
    """Where the question is sent, as POST with JSON."""
    timeout: Timeout = 1_000
    """For the whole answer. Clients wait 5 s for theirs."""
    headers: Annotated[tuple[FieldToken, ...], Listed] = ("Cookie", "Authorization")
    """Fields of the client's handshake that go with it."""


class Webhooks(Section):
    connect: Annotated[Webhook, short_for("url")] | None = None
    """Asked when a client connects without a token: who is it?"""
    subscribe: Annotated[Webhook, short_for("url")] | None = None
    """Asked about subscriptions in namespaces with `subscribe_webhook`."""
    collab: Annotated[Webhook, short_for("url")] | None = None
    """Asked about each editor who comes to a room of `/collab/`, with a token or without: what may he do there?"""
    at_once: Annotated[int, Field(ge=1, le=10_000), Whole] = 64
    """Concurrent webhook calls per worker; further ones wait. The limit on open files can lower it."""
    waiting: Annotated[int, Field(ge=0, le=1_000_000), Whole] = 4_096
    """How many may wait; beyond it clients are answered with a temporary error, and come again."""


def check_webhooks(webhooks: Webhooks, at: Path) -> Iterator[Finding]:
    for name in ("connect", "subscribe"):
        webhook = getattr(webhooks, name)
        if webhook is not None and webhook.timeout > 4_500:
            yield (*at, name, "timeout"), "clients wait 5 s for their answer: write 4500ms or less"
