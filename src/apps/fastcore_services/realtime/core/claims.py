"""What tokens, webhooks and the API say of a client and his channels. ValueError tells which part is no such thing."""

import base64
import binascii
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from fastcore_services.common.jwt.jws import CredentialError, numeric_date
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.codes import EXPIRED, Refused
from fastcore_services.realtime.core.messages import encode, one_line

OVERRIDES = ("presence", "join_leave", "force_recovery", "force_positioning", "force_push_join_leave")
Said = Mapping[str, Any]


class Grant(NamedTuple):
    """A channel that a token, a webhook or the server gives to a client."""

    info: bytes = b""
    """JSON that others see of him there; empty: nothing."""
    data: bytes = b""
    """JSON for him."""
    expires: int = 0
    """Seconds since 1970; 0: it does not."""
    override: Mapping[str, bool] = {}

    def applied_to(self, options: ChannelOptions) -> ChannelOptions:
        return options.model_copy(update=dict(self.override)) if self.override else options


class Identity(NamedTuple):
    user: str = ""
    """Empty: nobody."""
    info: bytes = b""
    expires: int = 0
    data: bytes = b""
    channels: Mapping[str, Grant] = {}
    """What the server subscribes him to."""
    meta: bytes = b""
    """JSON that nobody sees but your backend, when it is asked about him again."""


def identity(claims: Said) -> Identity:
    """Read a connection token. A `channel` claim marks a subscription token, which is rejected (RFC 8725 3.12)."""
    if "channel" in claims:
        raise ValueError("a connection token must not have a channel claim")
    return Identity(
        user=_text(claims, "sub"),
        info=json_of(claims, "info"),
        expires=_expiry(claims),
        channels=_channels(claims),
        meta=json_of(claims, "meta"),
    )


def introduction(answer: Said) -> Identity:
    """Read the connect webhook's result, which must name a user. An empty name requests an anonymous connection."""
    if answer.get("user") is None:
        raise ValueError("result.user is required")
    return Identity(
        user=_text(answer, "user"),
        info=json_of(answer, "info"),
        expires=_seconds(answer, "expire_at") or 0,
        data=json_of(answer, "data"),
        channels=_channels(answer),
        meta=json_of(answer, "meta"),
    )


def channel_token(claims: Said, channel: str, user: str, client: str) -> Grant | None:
    """Of a subscription token. None: it is another channel's, or another user's."""
    if claims.get("channel") != channel or _text(claims, "sub") != user or _text(claims, "client") not in ("", client):
        return None
    return Grant(json_of(claims, "info"), b"", _expiry(claims), _overrides(claims))


def grant(given: Said) -> Grant:
    """Of a webhook or the API."""
    return Grant(json_of(given, "info"), json_of(given, "data"), _seconds(given, "expire_at") or 0, _overrides(given))


def check_not_expired(given: Said, now: float) -> None:
    """Raise Refused (error 110) if `expire_at` has passed, at the top level or in one of `subs`."""
    for part in (given, *_subs(given).values()):
        if 0 < (_seconds(part, "expire_at") or 0) <= now:
            raise Refused(EXPIRED)


def json_of(given: Said, name: str) -> bytes:
    """The JSON under this name, or under b64 and the name; empty when neither is there."""
    if (value := given.get(name)) is not None:
        return encode(value)
    packed = _text(given, f"b64{name}")
    try:
        return checked_json(base64.b64decode(packed, validate=True)) if packed else b""
    except (binascii.Error, ValueError):
        raise ValueError(f"b64{name}: no JSON in base64") from None


def checked_json(data: bytes) -> bytes:
    """The same, in one line. Raises ValueError: what is no JSON would break the messages it is put into."""
    data.decode()  # msgspec does not look into strings that it passes over
    try:
        msgspec.json.decode(data, type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from None
    return one_line(data)


def _channels(given: Said) -> Mapping[str, Grant]:
    names = given.get("channels") or []
    if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
        raise ValueError("channels: a list of names")
    return {**{name: Grant() for name in names}, **{name: grant(one) for name, one in _subs(given).items()}}


def _subs(given: Said) -> Mapping[str, Said]:
    subs = given.get("subs") or {}
    if not isinstance(subs, Mapping) or not all(isinstance(one, Mapping) for one in subs.values()):
        raise ValueError("subs: an object of objects, by channel")
    return subs


def _expiry(claims: Said) -> int:
    """When what the token gives ends. `expire_at` 0: it does not, though the token does."""
    ends = _seconds(claims, "expire_at")
    return (_seconds(claims, "exp") or 0) if ends is None else ends


def _seconds(given: Said, name: str) -> int | None:
    try:
        seconds = numeric_date(dict(given), name) if given.get(name) is not None else None
    except CredentialError:
        raise ValueError(f"{name}: seconds since 1970") from None
    if seconds is None:
        return None
    return max(1, int(seconds)) if seconds else 0  # Only an exact 0 means "never"; 0.5 and -1 are in the past.


def _overrides(given: Said) -> Mapping[str, bool]:
    """`{"presence": {"value": true}}`: what is another way for this client than for the namespace."""
    override = given.get("override") or {}
    if not isinstance(override, Mapping):
        raise ValueError("override: an object")
    found = {}
    for name in OVERRIDES:
        if (setting := override.get(name)) is not None:
            if not isinstance(setting, Mapping) or not isinstance(setting.get("value"), bool):
                raise ValueError(f'override.{name}: an object as {{"value": true}}')
            found[name] = setting["value"]
    return found


def _text(given: Said, name: str) -> str:
    value = given.get(name)
    if value is None:
        return ""
    if not isinstance(value, str):
        raise ValueError(f"{name}: a string")
    return value
