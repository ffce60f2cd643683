"""Parses identities and channel grants from tokens, webhook results and API requests. Invalid fields raise
ValueError.
"""

import base64
import json
import time
from collections.abc import Mapping
from typing import Any

import msgspec

from fastcore._internal.jwt import CredentialError, numeric_date
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.codes import EXPIRED, INVALID_TOKEN, CommandError, DisconnectError
from fastcore_services.realtime.core.lenient_json import log_ignored, lowercase_names, replace_lone_surrogates
from fastcore_services.realtime.core.messages import encode, one_line

OVERRIDES = ("presence", "join_leave", "force_recovery", "force_positioning", "force_push_join_leave")
# Fields of Centrifugo PRO. The filter restricts a client, so it cannot be ignored like those that only add rights.
UNSUPPORTED = frozenset({"server_tags_filter", "caps", "allow", "labels", "cache_recover"})
Fields = Mapping[str, Any]

# A year, as in Centrifugo. centrifuge-java reads a `ttl` of 2^31 or more as negative, and then refreshes in a loop.
TTL_MAX = 365 * 24 * 3600


class Grant(msgspec.Struct, frozen=True):
    """Permission to subscribe to a channel, granted by a token, a webhook or the server API."""

    info: bytes = b""
    """Channel info (JSON) that other subscribers see about the client, or empty."""
    data: bytes = b""
    """JSON that is sent to the client in the subscribe reply."""
    expires: int = 0
    """Expiry as Unix time in seconds. 0 means never."""
    override: Mapping[str, bool] = {}

    def applied_to(self, options: ChannelOptions) -> ChannelOptions:
        """Return the channel's `options` with this subscription's overrides (`self.override`) applied."""
        if not self.override:
            return options
        # Recovery and positioning need history. Without it, they stay off even if the override turns them on.
        forced_off = {} if options.history_size else {"force_recovery": False, "force_positioning": False}
        if any(self.override.get(name) for name in forced_off):
            log_ignored("recovery or positioning in a channel without history")
        return options.model_copy(update={**self.override, **forced_off})

    def results_in(self, actual: ChannelOptions, configured: ChannelOptions) -> bool:
        """Return whether the overrides turn a channel's `configured` options into a subscription's `actual` ones."""
        return all(getattr(actual, name) == getattr(self.applied_to(configured), name) for name in OVERRIDES)


class Identity(msgspec.Struct, frozen=True):
    """The result of authenticating a connection."""

    user: str = ""
    """The user ID, or empty for an anonymous client."""
    info: bytes = b""
    expires: int = 0
    data: bytes = b""
    channels: Mapping[str, Grant] = {}
    """The channels to which the server subscribes the client when it connects, by name."""
    meta: bytes = b""
    """JSON that is hidden from clients and passed to webhooks."""


def identity(claims: Fields) -> Identity:
    """Return the client's identity from the claims of its connection token.

    A token with a `channel` claim is meant for subscribing, and is rejected (RFC 8725, section 3.12).
    """
    if claims.get("channel") not in (None, ""):
        raise ValueError("a connection token must not have a channel claim")
    return _identity(claims, _text(claims, "sub"), _expiry(claims), b"")


def webhook_identity(result: Fields) -> Identity:
    """Parse the connect webhook's result. One without a `user` stands for an anonymous client."""
    return _identity(result, _text(result, "user"), _seconds(result, "expire_at") or 0, json_field(result, "data"))


def _identity(fields: Fields, user: str, expires: int, data: bytes) -> Identity:
    _check_unsupported(fields)
    return Identity(user, json_field(fields, "info"), expires, data, _channels(fields), json_field(fields, "meta"))


def channel_token(claims: Fields, channel: str, user: str, client: str) -> Grant:
    """Parse a subscription token's claims. Raises DisconnectError if it is for another channel, user or client."""
    for name, expected in (("channel", channel), ("sub", user), ("client", client)):
        actual = _text(claims, name)
        if name == "client" and not actual:  # This claim is optional.
            continue
        if actual != expected:
            detail = f"the subscription token's {name} claim is {actual!r}, but must be {expected!r}"
            raise DisconnectError(INVALID_TOKEN, detail)
    return msgspec.structs.replace(grant(claims), expires=_expiry(claims))


def grant(fields: Fields) -> Grant:
    """Parse the permission to subscribe to a channel from a webhook result or a server API request."""
    _check_unsupported(fields)
    return Grant(
        json_field(fields, "info"), json_field(fields, "data"), _seconds(fields, "expire_at") or 0, _overrides(fields)
    )


def check_not_expired(fields: Fields, now: float) -> None:
    """Raise CommandError if the token claims or webhook result in `fields` have an `expire_at` time in the past.

    The subscriptions listed under `subs` are checked in the same way.
    """
    if "expire_at" not in fields and "subs" not in fields:
        return
    for part in (fields, *_subs(fields).values()):
        # A time that is absent or 0 means never.
        if 0 < (_seconds(part, "expire_at") or 0) <= now:
            raise CommandError(EXPIRED, "expire_at is in the past")


def seconds_left(expires: int) -> int:
    """Return the seconds until the Unix time `expires`, from 1 to TTL_MAX, or 0 if it is 0, which means never."""
    return min(max(1, expires - int(time.time())), TTL_MAX) if expires else 0


def json_field(fields: Fields, name: str) -> bytes:
    """Return the encoded JSON in the field `name` or in its base64 variant `b64<name>`, or b"" if neither is set."""
    value = fields.get(name)
    if value is not None:
        try:
            return encode(value)
        except UnicodeEncodeError:
            # The value has a lone surrogate. The json module writes it as an escape, which can then be replaced.
            repaired = replace_lone_surrogates(json.dumps(value).encode())
            return encode(json.loads(repaired))
    encoded_name = "b64" + name
    if encoded_name not in fields:
        return b""
    encoded = _text(fields, encoded_name)
    try:
        return validate_json(base64.b64decode(encoded)) if encoded else b""
    except ValueError:
        raise ValueError(f"the field b64{name} must be base64-encoded JSON") from None


def validate_json(data: bytes) -> bytes:
    """Validate JSON that will be embedded in messages, and return it without line breaks. Raises ValueError."""
    data.decode()  # Decode only to check for valid UTF-8, which msgspec does not do when it parses into `Raw`.
    try:
        msgspec.json.decode(data, type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from None
    return one_line(data)


def _check_unsupported(fields: Fields) -> None:
    """Log the fields of Centrifugo PRO that are set. Raises ValueError for one that is not safe to ignore."""
    for name in UNSUPPORTED.intersection(fields):
        if not fields.get(name):
            continue
        if name == "server_tags_filter":
            raise ValueError("the field server_tags_filter is not supported; use separate channels")
        log_ignored(f"the field {name!r} of a token or webhook result")


def _channels(fields: Fields) -> Mapping[str, Grant]:
    if "channels" not in fields and "subs" not in fields:
        return {}
    names = _field(fields, "channels", list[str]) or []
    return {**{name: Grant() for name in names}, **{name: grant(sub) for name, sub in _subs(fields).items()}}


def _subs(fields: Fields) -> Mapping[str, Fields]:
    subs = _field(fields, "subs", dict[str, dict[str, Any]]) or {}
    return {channel: lowercase_names(options) for channel, options in subs.items()}


def _expiry(claims: Fields) -> int:
    """Return when the connection or subscription expires: `expire_at` if present, or else `exp`. 0 means never."""
    expire_at = _seconds(claims, "expire_at")
    return (_seconds(claims, "exp") or 0) if expire_at is None else expire_at


def _seconds(fields: Fields, name: str) -> int | None:
    """Return the Unix time in the field `name` in whole seconds, or None if it is absent. Raises ValueError."""
    value = fields.get(name)
    if value is None:
        return None
    try:
        seconds = numeric_date({name: value}, name)
    except CredentialError:
        raise ValueError(f"the field {name} must be a Unix time in seconds") from None
    # Callers treat 0 as "never expires". Clamp other timestamps to at least 1, so that a past time such as 0.5 is not
    # truncated to 0.
    return max(1, int(seconds)) if seconds else 0


def _overrides(fields: Fields) -> Mapping[str, bool]:
    """Parse per-client overrides of namespace options, such as `{"presence": {"value": true}}`."""
    overrides = {}
    override = _field(fields, "override", dict) or {}
    for name, setting in lowercase_names(override).items():
        if name not in OVERRIDES:
            log_ignored(f"the option {name[:64]!r} of override")
            continue
        if setting is None:
            continue
        value = None
        if setting == {}:  # Go's JSON encoder omits a false `value`.
            value = False
        elif isinstance(setting, dict):
            value = lowercase_names(setting).get("value")
        if not isinstance(value, bool):
            raise ValueError(f'override.{name} must be {{"value": true}} or {{"value": false}}')
        overrides[name] = value
    return overrides


def _field(fields: Fields, name: str, expected: Any) -> Any:
    """Return the field `name`, which must have the type `expected`, or None if it is absent or empty."""
    value = fields.get(name)
    if not value:
        return None
    try:
        return msgspec.convert(value, expected)
    except msgspec.ValidationError as error:
        raise ValueError(f"the field {name} is invalid: {error}") from None


def _text(fields: Fields, name: str) -> str:
    """Return the string in the field `name`, or "" if it is absent. Raises ValueError if it is not valid text."""
    value = fields.get(name)
    if value is None:
        return ""
    if not isinstance(value, str):
        raise ValueError(f"the field {name} must be a string")
    try:
        value.encode()
    except UnicodeEncodeError:
        raise ValueError(f"the field {name} must be valid Unicode, without lone surrogates") from None
    return value
