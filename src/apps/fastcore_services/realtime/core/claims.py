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
from fastcore_services.realtime.core.messages import encode, one_line, replace_lone_surrogates

OVERRIDES = ("presence", "join_leave", "force_recovery", "force_positioning", "force_push_join_leave")
# Fields with which Centrifugo PRO controls access. Ignoring one would give a client other rights than its issuer meant.
UNSUPPORTED = ("caps", "allow", "server_tags_filter")
Fields = Mapping[str, Any]

TTL_MAX = (1 << 32) - 1  # The largest value of the Protobuf field `ttl`.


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
        return options.model_copy(update=dict(self.override)) if self.override else options

    def results_in(self, actual: ChannelOptions, configured: ChannelOptions) -> bool:
        """Return whether the overrides turn a channel's `configured` options into a subscription's `actual` ones."""
        return all(getattr(actual, name) == self.override.get(name, getattr(configured, name)) for name in OVERRIDES)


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
    if "channel" in claims:
        raise ValueError("a connection token must not have a channel claim")
    _reject_unsupported(claims)
    return Identity(
        user=_text(claims, "sub"),
        info=json_field(claims, "info"),
        expires=_expiry(claims),
        channels=_channels(claims),
        meta=json_field(claims, "meta"),
    )


def webhook_identity(result: Fields) -> Identity:
    """Parse the connect webhook's result. It must have a `user` field; an empty value means an anonymous client."""
    if result.get("user") is None:
        raise ValueError(
            "result.user is required in the connect webhook's reply; use an empty string for an anonymous client"
        )
    _reject_unsupported(result)
    return Identity(
        user=_text(result, "user"),
        info=json_field(result, "info"),
        expires=_seconds(result, "expire_at") or 0,
        data=json_field(result, "data"),
        channels=_channels(result),
        meta=json_field(result, "meta"),
    )


def channel_token(claims: Fields, channel: str, user: str, client: str) -> Grant:
    """Parse a subscription token's claims. Raises DisconnectError if it is for another channel, user or client."""
    if "channel" not in claims:
        raise DisconnectError(INVALID_TOKEN, "a subscription token must have a channel claim")
    actual = {"channel": claims["channel"], "sub": _text(claims, "sub"), "client": _text(claims, "client") or client}
    for name, expected in (("channel", channel), ("sub", user), ("client", client)):
        if actual[name] != expected:
            detail = f"the subscription token's {name} claim is {actual[name]!r}, but must be {expected!r}"
            raise DisconnectError(INVALID_TOKEN, detail)
    return msgspec.structs.replace(grant(claims), expires=_expiry(claims))


def grant(fields: Fields) -> Grant:
    """Parse the permission to subscribe to a channel from a webhook result or a server API request."""
    _reject_unsupported(fields)
    return Grant(
        json_field(fields, "info"), json_field(fields, "data"), _seconds(fields, "expire_at") or 0, _overrides(fields)
    )


def check_not_expired(fields: Fields, now: float) -> None:
    """Raise CommandError if the token claims or webhook result in `fields` have an `expire_at` time in the past.

    The subscriptions listed under `subs` are checked in the same way.
    """
    for part in (fields, *_subs(fields).values()):
        if 0 < (_seconds(part, "expire_at") or 0) <= now:
            raise CommandError(EXPIRED, "expire_at is in the past")


def seconds_left(expires: int) -> int:
    """Return the seconds until the Unix time `expires`, at least 1. Return 0 if `expires` is 0, which means never."""
    return min(max(1, expires - int(time.time())), TTL_MAX) if expires else 0


def json_field(fields: Fields, name: str) -> bytes:
    """Return the encoded JSON in the field `name` or in its base64 variant `b64<name>`, or b"" if neither is set."""
    if (value := fields.get(name)) is not None:
        try:
            return encode(value)
        except UnicodeEncodeError:
            return encode(json.loads(replace_lone_surrogates(json.dumps(value).encode())))
    encoded = _text(fields, f"b64{name}")
    try:
        return validate_json(base64.b64decode(encoded, validate=True)) if encoded else b""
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


def _reject_unsupported(fields: Fields) -> None:
    for name in UNSUPPORTED:
        if fields.get(name):
            raise ValueError(f"the field {name} is not supported; use the namespace's allow_* settings or a webhook")


def _channels(fields: Fields) -> Mapping[str, Grant]:
    if "channels" not in fields and "subs" not in fields:
        return {}
    names = fields.get("channels") or []
    if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
        raise ValueError("the field `channels` must be a list of channel names as strings")
    return {**{name: Grant() for name in names}, **{name: grant(sub) for name, sub in _subs(fields).items()}}


def _subs(fields: Fields) -> Mapping[str, Fields]:
    subs = fields.get("subs") or {}
    if not isinstance(subs, Mapping) or not all(isinstance(sub, Mapping) for sub in subs.values()):
        raise ValueError(
            "the field subs must be an object that maps channel names to objects with subscription options"
        )
    return subs


def _expiry(claims: Fields) -> int:
    """Return when the connection or subscription expires: `expire_at` if present, or else `exp`. 0 means never."""
    expire_at = _seconds(claims, "expire_at")
    return (_seconds(claims, "exp") or 0) if expire_at is None else expire_at


def _seconds(fields: Fields, name: str) -> int | None:
    if (value := fields.get(name)) is None:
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
    override = fields.get("override") or {}
    if not isinstance(override, Mapping):
        raise ValueError("the field `override` must be an object that maps channel options to their values")
    overrides = {}
    for name, setting in override.items():
        if name not in OVERRIDES:
            raise ValueError(f"override does not support {name!r}; the options are {', '.join(OVERRIDES)}")
        if setting is not None:
            # Go's JSON encoder omits a false `value`, so an empty object means false.
            value = setting.get("value", None if setting else False) if isinstance(setting, Mapping) else None
            if not isinstance(value, bool):
                raise ValueError(f'override.{name} must be {{"value": true}} or {{"value": false}}')
            overrides[name] = value
    return overrides


def _text(fields: Fields, name: str) -> str:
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
