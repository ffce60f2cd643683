"""Which channel is whose: names, namespaces, and what a client may do without being asked for more."""

from typing import NamedTuple

from fastcore import regex
from fastcore_services.realtime.config import ChannelOptions, Realtime
from fastcore_services.realtime.core.codes import (
    BAD_REQUEST,
    LIMIT_EXCEEDED,
    PERMISSION_DENIED,
    UNKNOWN_CHANNEL,
    Refused,
)

PRIVATE = "$"
USERS = "#"


class Right(NamedTuple):
    """Settings that allow something: to every client, to subscribers, and whether to those without a user as well."""

    client: str
    subscriber: str | None
    anonymous: str


SUBSCRIBE = Right("allow_subscribe_for_client", None, "allow_subscribe_for_anonymous")
PUBLISH = Right("allow_publish_for_client", "allow_publish_for_subscriber", "allow_publish_for_anonymous")
HISTORY = Right("allow_history_for_client", "allow_history_for_subscriber", "allow_history_for_anonymous")
PRESENCE = Right("allow_presence_for_client", "allow_presence_for_subscriber", "allow_presence_for_anonymous")


def parts(channel: str) -> tuple[str | None, str]:
    """Its namespace, or None, and the rest of its name. Users, who are named behind `#`, may have colons."""
    name = channel.removeprefix(PRIVATE)
    namespace, colon, _ = name.partition(USERS)[0].partition(":")
    return (namespace, name[len(namespace) + 1 :]) if colon else (None, name)


class Rules:
    def __init__(self, settings: Realtime):
        self._options = {None: settings.channels} | settings.namespaces
        self._patterns = {
            namespace: regex.compile(options.channel_regex)
            for namespace, options in self._options.items()
            if options.channel_regex
        }
        self._longest = settings.limits.channel_bytes
        self._personal = f"{settings.user_channels}{USERS}" if settings.user_channels else None

    def options(self, channel: str) -> ChannelOptions:
        """Raises Refused for what is no name, or one of no namespace."""
        if not channel or not channel.isascii() or not channel.isprintable():
            raise Refused(BAD_REQUEST)
        if len(channel) > self._longest:
            raise Refused(LIMIT_EXCEEDED)
        namespace, rest = parts(channel)
        options = self._options.get(namespace)
        if options is None:
            raise Refused(UNKNOWN_CHANNEL)
        pattern = self._patterns.get(namespace)
        if pattern is not None and not pattern.fullmatch(rest.encode()):
            raise Refused(BAD_REQUEST)
        return options

    def check_subscribe(self, channel: str, options: ChannelOptions, user: str, is_asked: bool) -> None:
        """Whether a client may subscribe who has no token for the channel. is_asked: a webhook decides about those that
        are not reserved for somebody. Raises Refused."""
        if channel.startswith(PRIVATE):
            raise Refused(PERMISSION_DENIED)
        if self._personal is not None and channel.startswith(self._personal):
            is_his = channel == f"{self._personal}{user}"  # whatever the namespace allows
        elif options.allow_user_limited_channels and USERS in channel:
            is_his = user in channel.rpartition(USERS)[2].split(",")
        else:
            if not is_asked and not may(SUBSCRIBE, options, user, False):
                raise Refused(PERMISSION_DENIED)
            return
        if not user or not is_his:
            raise Refused(PERMISSION_DENIED)


def may(right: Right, options: ChannelOptions, user: str, is_subscribed: bool) -> bool:
    if not user and not getattr(options, right.anonymous):
        return False
    if getattr(options, right.client):
        return True
    return is_subscribed and right.subscriber is not None and bool(getattr(options, right.subscriber))
