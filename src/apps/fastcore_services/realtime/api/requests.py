"""What your backend sends to `/api/<method>`. Fields that are not here are ignored."""

from typing import Any

from msgspec import UNSET, Raw, Struct, UnsetType

from fastcore_services.realtime.core.messages import Offset


class _Publication(Struct, frozen=True):
    """data: any JSON; or b64data: the same, in base64."""

    data: Raw | UnsetType = UNSET
    b64data: str = ""
    skip_history: bool = False
    """Subscribers get it, nobody recovers it."""
    tags: dict[str, str] = {}
    idempotency_key: str = ""
    """Another publication to the channel with the same key within five minutes is the same one."""
    version: Offset = 0
    """Not sent when the channel's last one of this version_epoch was as new."""
    version_epoch: str = ""


class Publish(_Publication, frozen=True, kw_only=True):
    channel: str


class Broadcast(_Publication, frozen=True, kw_only=True):
    channels: list[str]


class ClientSelector(Struct, frozen=True, kw_only=True):
    """Selects all clients of `user`, or the one client with the id `client` or `session`."""

    user: str = ""
    client: str = ""
    session: str = ""


class Since(Struct, frozen=True):
    offset: Offset = 0
    epoch: str = ""


class Subscribe(ClientSelector, frozen=True, kw_only=True):
    channel: str
    info: Any = None
    b64info: str | None = None
    data: Any = None
    b64data: str | None = None
    recover_since: Since | None = None
    expire_at: int = 0
    override: dict[str, Any] | None = None


class Unsubscribe(ClientSelector, frozen=True, kw_only=True):
    channel: str = ""
    """Empty means all channels."""


class Farewell(Struct, frozen=True):
    code: int = 0
    """3000 to 4999; 0: 3503, after which he does not come back."""
    reason: str = ""


class Disconnect(ClientSelector, frozen=True, kw_only=True):
    whitelist: list[str] = []
    """Clients that may stay."""
    disconnect: Farewell | None = None


class Refresh(ClientSelector, frozen=True, kw_only=True):
    expired: bool = False
    """They end now."""
    expire_at: int | None = None
    """When they do; 0: never; without it that stays as it is."""
    info: Any = None
    """What others see of him from now on."""


class Channel(Struct, frozen=True):
    """presence, presence_stats, history_remove."""

    channel: str


class History(Struct, frozen=True, kw_only=True):
    channel: str
    limit: int = 0
    """0: the channel's position alone; -1: as many as `limits.history` allows."""
    since: Since | None = None
    reverse: bool = False


class Channels(Struct, frozen=True):
    pattern: str = ""
    """As `chat:*`."""


class Info(Struct, frozen=True):
    pass


class Rpc(Struct, frozen=True):
    """params: any JSON, which the function gets."""

    method: str
    params: Raw | UnsetType = UNSET


class Batch(Struct, frozen=True):
    """Each command is an object with one method: `{"publish": {...}}`."""

    commands: list[dict[str, Raw]]
    parallel: bool = False
