"""Settings of the webhooks."""

from collections.abc import Iterator
from typing import Annotated

from pydantic import AfterValidator, Field, SecretStr

from fastcore_services.common.config import masking
from fastcore_services.common.config.base import FieldToken, Finding, Listed, Section, short_for, split_url
from fastcore_services.common.config.referenced_files import find_problem, read
from fastcore_services.common.config.units import Timeout, Whole
from fastcore_services.common.config.yaml_source import Path

NOTIFICATIONS = ("collab_change", "lifecycle")  # No client waits for these webhooks.
NAMES = ("connect", "refresh", "subscribe", "sub_refresh", "publish", "rpc", "collab", *NOTIFICATIONS)
SECRET_HEADER = "X-Webhook-Secret"  # noqa: S105
# A client that could set a framing header could smuggle a request of its own onto a pooled connection.
_RESERVED_HEADERS = ("connection", "content-length", "expect", "transfer-encoding", "upgrade", SECRET_HEADER.lower())
_NOT_A_HEADER_VALUE = "the value is sent in an HTTP header, so it must consist of printable ASCII characters"


def _url(value: str) -> str:
    parts = split_url(value)
    if parts.scheme not in ("http", "https") or not parts.hostname or "@" in parts.netloc:
        raise ValueError(
            "a webhook's address must be an HTTP URL without a user name, as in https://backend.example/path"
        )
    return value


def _header_name(name: str) -> str:
    if name.lower().replace("_", "-") in _RESERVED_HEADERS:
        raise ValueError(f"the header {name} is controlled by the server; remove it")
    return name


HeaderName = Annotated[FieldToken, AfterValidator(_header_name)]


class Webhook(Section):
    url: Annotated[str, AfterValidator(_url), masking.SecretUrl]
    """URL that receives the webhook as a POST request with a JSON body."""
    timeout: Timeout = 1_000
    """Time limit for the webhook call. Client libraries wait 5 s for their reply."""
    headers: Annotated[tuple[HeaderName, ...], Listed] = ("Cookie", "Authorization")
    """Headers of the client's handshake that are forwarded to the webhook. `X-Real-IP` and `X-Forwarded-For` are always
    sent, and contain only the client's address according to `trusted_proxies`."""
    static_headers: Annotated[dict[HeaderName, SecretStr], Field(default_factory=dict)]
    """Headers that are added to every request. They replace forwarded headers of the same name."""
    binary_encoding: bool = False
    """Send the client's payload as base64 in `b64data`, instead of as JSON in `data`. Without this setting, a
    payload that is not JSON is refused."""


OptionalWebhook = Annotated[Webhook, short_for("url")] | None


class Webhooks(Section):
    connect: OptionalWebhook = None
    """Called to authenticate a client that connects without a token."""
    refresh: OptionalWebhook = None
    """Called to extend or end a connection that `connect` authenticated, when its `expire_at` arrives."""
    subscribe: OptionalWebhook = None
    """Called to authorize subscriptions in namespaces with `subscribe_webhook`."""
    sub_refresh: OptionalWebhook = None
    """Called to extend or end an expired subscription in namespaces with `sub_refresh_webhook`."""
    publish: OptionalWebhook = None
    """Called to accept, change or refuse each publication by a client in namespaces with `publish_webhook`."""
    rpc: OptionalWebhook = None
    """Called for each `rpc` command."""
    collab: OptionalWebhook = None
    """Called to decide the access of each editor that joins a room at `/collab/`, with or without a token."""
    collab_change: OptionalWebhook = None
    """Called after a document has changed (see `collab.change_debounce`), and retried until the status is 2xx."""
    lifecycle: OptionalWebhook = None
    """Called with batches of `disconnect`, `occupied`, `vacated` and `reset` events, until the status is 2xx."""
    client_emulated_headers: Annotated[tuple[HeaderName, ...], Listed] = ()
    """Headers that a client may set in its `connect` command (the `headers` option of centrifuge-js); any other is
    ignored. Webhooks that list one in `headers` receive it, unless the handshake has it too. Clients choose the values,
    so never list a header that a proxy sets."""
    secret: SecretStr | None = None
    """Sent to every webhook in the header `X-Webhook-Secret`, so that your backend can reject other callers."""
    ca_file: str | None = None
    """PEM file with the CAs that may sign the certificates of `https` URLs. The default is the system's trust store."""
    refusal_statuses: Annotated[tuple[Annotated[int, Field(ge=400, le=499)], ...], Listed] = (401, 403)
    """HTTP statuses with which your backend refuses a client: 401 becomes error 101, and the others error 103. Any
    other status outside 2xx is a failure of the backend, and becomes the temporary error 100."""
    max_concurrent: Annotated[int, Field(ge=1, le=10_000), Whole] = 64
    """Maximum concurrent calls per webhook and worker; further ones wait. `connect` and `subscribe` share theirs, and
    make fewer while your backend's latency rises. The limit on open files can lower it."""

    def configured(self) -> dict[str, Webhook]:
        """Return the webhooks that are set, by name."""
        webhooks = {name: getattr(self, name) for name in NAMES}
        return {name: webhook for name, webhook in webhooks.items() if webhook is not None}


def check_webhooks(webhooks: Webhooks, at: Path) -> Iterator[Finding]:
    """Yield the errors in the webhook settings."""
    for name, webhook in webhooks.configured().items():
        if name in ("connect", "subscribe", "publish") and webhook.timeout > 4_500:
            yield (*at, name, "timeout"), "must be at most 4500ms, because clients wait only 5 s for a reply"
        for header, value in webhook.static_headers.items():
            if not _is_header_value(value):
                yield (*at, name, "static_headers", header), _NOT_A_HEADER_VALUE
        if name in NOTIFICATIONS:
            changed = webhook.model_dump(exclude_defaults=True)
            for key in sorted({"headers", "binary_encoding"} & changed.keys()):
                yield (*at, name, key), "does not apply, because no client causes this call; remove it"
    forwarded: set[str] = set()
    for webhook in webhooks.configured().values():
        forwarded.update(header.lower() for header in webhook.headers)
    for index, header in enumerate(webhooks.client_emulated_headers):
        if header.lower() not in forwarded:
            yield (*at, "client_emulated_headers", index), f"{header} must also be in the `headers` of a webhook"
    if webhooks.refresh is not None and webhooks.connect is None:
        yield (*at, "refresh"), "webhooks.refresh requires webhooks.connect; a client with a token refreshes it itself"
    if webhooks.secret is not None and not _is_header_value(webhooks.secret):
        yield (*at, "secret"), _NOT_A_HEADER_VALUE
    if webhooks.ca_file is not None:
        problem = _find_ca_problem(webhooks.ca_file)
        if problem:
            yield (*at, "ca_file"), problem


def _is_header_value(value: SecretStr) -> bool:
    text = value.get_secret_value()
    return text.isascii() and text.isprintable()


def _find_ca_problem(file: str) -> str | None:
    from cryptography import x509  # The master process must not import `ssl` before gevent has patched it.

    if problem := find_problem(file):
        return problem
    try:
        x509.load_pem_x509_certificates(read(file))
    except ValueError:
        return f"{file} must contain certificates in PEM format"
    return None
