"""Parses the `result` of the publish, rpc and refresh webhooks. Invalid fields raise ValueError."""

import time
from typing import NamedTuple

import msgspec

from fastcore_services.realtime.core import claims, payloads
from fastcore_services.realtime.core.claims import Fields, json_field
from fastcore_services.realtime.core.codes import EXPIRED, CommandError
from fastcore_services.realtime.core.messages import PublishOptions, encode
from fastcore_services.realtime.core.publications import USE_DELTA, Entry, stored_payload


def publication(entry: Entry, result: Fields) -> tuple[Entry, PublishOptions]:
    """Return the client's publication `entry` with the webhook's changes, and the options for publishing it."""
    options = msgspec.convert({name: value for name, value in result.items() if value is not None}, PublishOptions)
    data, extra = _payload(result) or (entry.data, entry.extra)
    tags = encode(options.tags) if options.tags else b""
    extra += USE_DELTA if options.delta else b""
    return Entry(data, entry.info, tags, entry.publisher, entry.is_anonymous, extra), options


def rpc_result(result: Fields) -> bytes:
    """Return the encoded result of the `rpc` command."""
    payload = _payload(result)
    return b'{"data":%s%s}' % payload if payload else b"{}"


def _payload(result: Fields) -> tuple[bytes, bytes] | None:
    """Return the result's `data` or `b64data` in the form of `stored_payload`, or None if it has neither."""
    data = result.get("data")
    if data is not None:
        return encode(data), b""
    text = msgspec.convert(result.get("b64data") or "", str)
    encoded = "".join(text.split())  # Some Base64 encoders insert line breaks.
    if not encoded:
        return None
    decoded = msgspec.convert(encoded, bytes)
    return stored_payload(*payloads.from_bytes(decoded))


class Extension(NamedTuple):
    """The new expiry of a connection or subscription. Empty `info` and `meta` keep the current values."""

    expires: int
    info: bytes
    meta: bytes


def extension(result: Fields) -> Extension:
    """Parse the result of `refresh` or `sub_refresh`. Raises CommandError unless it sets an expiry in the future."""
    grant = claims.grant(result)
    if result.get("expired") or grant.expires <= time.time():
        raise CommandError(EXPIRED, "the webhook returned `expired`, or no `expire_at` in the future")
    return Extension(grant.expires, grant.info, json_field(result, "meta"))
