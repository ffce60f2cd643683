"""Channel name validation, namespace lookup, and channel permissions."""

from typing import Literal

from fastcore._internal import regex
from fastcore_services.realtime.config.settings import ChannelOptions, Realtime
from fastcore_services.realtime.core.codes import BAD_REQUEST, LIMIT_EXCEEDED, UNKNOWN_CHANNEL, CommandError

PRIVATE_PREFIX = "$"
USER_SEPARATOR = "#"

Action = Literal["subscribe", "publish", "history", "presence", "join_leave", "recovery", "positioning"]


def split_namespace(channel: str) -> tuple[str | None, str]:
    """Split a channel name such as "chat:lobby" into ("chat", "lobby"), or (None, name) if it has no namespace.

    The `$` prefix of a private channel is dropped. A colon after `#` is part of a user ID and is not a separator.
    """
    name = channel.removeprefix(PRIVATE_PREFIX)
    namespace, colon, _ = name.partition(USER_SEPARATOR)[0].partition(":")
    return (namespace, name[len(namespace) + 1 :]) if colon else (None, name)


class Rules:
    """Resolves channel names to their options and decides which actions a client may perform."""

    def __init__(self, settings: Realtime):
        self._options = {None: settings.channels} | settings.namespaces
        self._patterns = {
            namespace: regex.compile(options.channel_regex)
            for namespace, options in self._options.items()
            if options.channel_regex
        }
        self._max_name_length = settings.limits.channel_bytes
        self._personal = f"{settings.user_channels}{USER_SEPARATOR}" if settings.user_channels else None

    def options(self, channel: str) -> ChannelOptions:
        """Return a channel's options. Raises CommandError if the name is invalid or its namespace is unknown."""
        if not channel or not channel.isascii() or not channel.isprintable():
            raise CommandError(BAD_REQUEST)
        if len(channel) > self._max_name_length:
            raise CommandError(LIMIT_EXCEEDED)
        namespace, rest = split_namespace(channel)
        options = self._options.get(namespace)
        if options is None:
            raise CommandError(UNKNOWN_CHANNEL)
        pattern = self._patterns.get(namespace)
        if pattern is not None and not pattern.fullmatch(rest.encode()):
            raise CommandError(BAD_REQUEST)
        return options

    def allows(self, action: Action, channel: str, options: ChannelOptions, user: str, is_subscribed: bool) -> bool:
        """Return whether the channel's `options` let `user` perform `action` in `channel`.

        `user` is empty for an anonymous client. The action "presence" also covers `presence_stats`. The action
        "subscribe" applies only to clients without a subscription token, and the caller must still call any subscribe
        webhook.
        """
        if not is_subscribed and not self._is_open_to(channel, options, user):
            return False
        match action:
            case "subscribe":
                if options.subscribe_webhook or self._listed_users(channel, options) is not None:
                    return True
            case "join_leave":
                return options.join_leave and self.allows("presence", channel, options, user, is_subscribed)
            case "recovery":
                return options.allow_recovery
            case "positioning":
                return options.allow_positioning
        if not user and not getattr(options, f"allow_{action}_for_anonymous"):
            return False
        if is_subscribed and action != "subscribe" and getattr(options, f"allow_{action}_for_subscriber"):
            return True
        return bool(getattr(options, f"allow_{action}_for_client"))

    def _is_open_to(self, channel: str, options: ChannelOptions, user: str) -> bool:
        """Return whether `user` may access the channel without a token.

        That excludes private (`$`) channels, and channels that are reserved for other users.
        """
        if channel.startswith(PRIVATE_PREFIX):
            return False
        users = self._listed_users(channel, options)
        return users is None or (bool(user) and user in users)

    def _listed_users(self, channel: str, options: ChannelOptions) -> list[str] | None:
        """Return the users that a personal or user-limited channel is reserved for, and None for other channels."""
        if self._personal is not None and channel.startswith(self._personal):
            # A personal channel is reserved for its user, regardless of the namespace's options.
            return [channel.removeprefix(self._personal)]
        if options.allow_user_limited_channels and USER_SEPARATOR in channel:
            return channel.rpartition(USER_SEPARATOR)[2].split(",")
        return None
