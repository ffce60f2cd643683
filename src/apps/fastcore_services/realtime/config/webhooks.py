"""Settings of the authorization webhooks."""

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
        raise ValueError(
            "a webhook's address must be an HTTP URL without a user name, as in https://backend.example/path"
        )
    return value


class Webhook(Section):
    url: Annotated[str, AfterValidator(_url), masking.SecretUrl]
    """URL that receives the webhook as a POST request with a JSON body."""
    timeout: Timeout = 1_000
    """Time limit for the whole webhook call. Client libraries wait 5 s for their reply."""
    headers: Annotated[tuple[FieldToken, ...], Listed] = ("Cookie", "Authorization")
    """Headers of the client's handshake that are forwarded to the webhook."""


class Webhooks(Section):
    renamed_keys = {"at_once": "max_concurrent", "waiting": "max_pending"}

    connect: Annotated[Webhook, short_for("url")] | None = None
    """Called to authenticate a client that connects without a token."""
    subscribe: Annotated[Webhook, short_for("url")] | None = None
    """Called to authorize subscriptions in namespaces with `subscribe_webhook`."""
    collab: Annotated[Webhook, short_for("url")] | None = None
    """Called to decide the access of each editor that joins a room at `/collab/`, with or without a token."""
    max_concurrent: Annotated[int, Field(ge=1, le=10_000), Whole] = 64
    """Concurrent webhook calls per worker; further ones wait. The limit on open files can lower it."""
    max_pending: Annotated[int, Field(ge=0, le=1_000_000), Whole] = 4_096
    """Maximum queued webhook calls per worker. Beyond it, clients get a temporary error and retry."""


def check_webhooks(webhooks: Webhooks, at: Path) -> Iterator[Finding]:
    """Yield the errors in the webhook settings."""
    for name in ("connect", "subscribe"):
        webhook = getattr(webhooks, name)
        if webhook is not None and webhook.timeout > 4_500:
            yield (*at, name, "timeout"), "must be at most 4500ms, because clients wait only 5 s for a reply"
