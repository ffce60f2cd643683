"""Channel name validation, namespace lookup, and channel permissions."""

import re
from typing import Literal

from fastcore._internal.regex import Regex
from fastcore_services.realtime.config.settings import ChannelOptions, Realtime
from fastcore_services.realtime.core.codes import BAD_REQUEST, PERMISSION_DENIED, UNKNOWN_CHANNEL, CommandError

PRIVATE_PREFIX = "$"
USER_SEPARATOR = "#"
_CONTROL_OR_SURROGATE = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")

Action = Literal["subscribe", "publish", "history", "presence", "join_leave", "recovery", "positioning"]


def split_namespace(channel: str) -> tuple[str | None, str]:
    """Split a channel name such as "chat:lobby" into ("chat", "lobby"), or (None, name) if it has no namespace.

    The `$` prefix of a private channel is dropped. A colon after `#` is part of a user ID and is not a separator.
    """
    name = channel.removeprefix(PRIVATE_PREFIX)
    if ":" not in name:
        return None, name
    before_users, _, _ = name.partition(USER_SEPARATOR)
    namespace, colon, _ = before_users.partition(":")
    if not colon:
        return None, name
    return namespace or None, name[len(namespace) + 1 :]


class Rules:
    """Resolves channel names to their options and decides which actions a client may perform."""

    def __init__(self, settings: Realtime):
        self._options: dict[str | None, ChannelOptions] = {}
        self._patterns: dict[str | None, Regex] = {}
        # The key None stands for the channels without a namespace.
        options_by_namespace = {None: settings.channels} | settings.namespaces
        for namespace, options in options_by_namespace.items():
            # Pushing join and leave events to all subscribers implies that the channel has these events.
            if options.force_push_join_leave:
                options = options.model_copy(update={"join_leave": True})
            self._options[namespace] = options
            if options.channel_regex:
                self._patterns[namespace] = Regex(options.channel_regex)
        self._max_name_length = settings.limits.channel_bytes
        # The prefix of the names of personal channels.
        self._personal = None if settings.user_channels is None else settings.user_channels + USER_SEPARATOR

    def options(self, channel: str) -> ChannelOptions:
        """Return a channel's options. Raises CommandError if the name is invalid or its namespace is unknown."""
        # `isprintable` is only a fast test that saves the regex search for most names.
        if not channel or (not channel.isprintable() and _CONTROL_OR_SURROGATE.search(channel)):
            raise CommandError(BAD_REQUEST, "the channel name must not be empty or contain control characters")
        if len(channel.encode()) > self._max_name_length:
            detail = f"the channel name is longer than {self._max_name_length} bytes (limits.channel_bytes)"
            raise CommandError(BAD_REQUEST, detail)
        namespace, _ = split_namespace(channel)
        options = self._options.get(namespace)
        if options is None:
            raise CommandError(UNKNOWN_CHANNEL, f"the namespace {namespace!r} is not in the namespaces setting")
        return options

    def client_options(self, channel: str) -> ChannelOptions:
        """Return the options of a channel that a client has named. Unlike the application, it must obey the regex."""
        options = self.options(channel)
        # Without a regex, any ASCII name is valid.
        if not self._patterns and channel.isascii():
            return options
        namespace, rest = split_namespace(channel)
        pattern = self._patterns.get(namespace)
        is_valid = channel.isascii() if pattern is None else pattern.matches(rest.encode())
        if not is_valid and not self._is_personal(channel):  # A personal channel's name may end in any user ID.
            rule = "match channel_regex" if pattern else "be ASCII, unless its namespace has a channel_regex"
            raise CommandError(BAD_REQUEST, f"the channel name must {rule}")
        return options

    def require(self, action: Action, channel: str, options: ChannelOptions, user: str, is_subscribed: bool) -> None:
        """Raise CommandError unless the channel's `options` let `user` perform `action`. See `denial`."""
        reason = self.denial(action, channel, options, user, is_subscribed)
        if reason:
            raise CommandError(PERMISSION_DENIED, reason)

    def denial(self, action: Action, channel: str, options: ChannelOptions, user: str, is_subscribed: bool) -> str:
        """Return why the channel's `options` do not let `user` perform `action`, or an empty string if they do.

        `user` is empty for an anonymous client. The action "presence" also covers `presence_stats`. The action
        "subscribe" applies only to clients without a subscription token, and the caller must still call the subscribe
        webhook if `needs_webhook` says so. Likewise, it must call the publish webhook if `publish_webhook` is set.
        """
        reason = "" if is_subscribed else self.restriction(channel, options, user)
        if reason:
            return reason
        match action:
            case "subscribe":
                if options.subscribe_webhook or self._listed_users(channel, options) is not None:
                    return ""
            case "publish" if options.publish_webhook:
                return ""
            case "join_leave":
                if not options.join_leave:
                    return "join_leave is not set for the channel"
                return self.denial("presence", channel, options, user, is_subscribed)
            case "recovery" | "positioning":
                if getattr(options, f"allow_{action}"):
                    return ""
                if not options.history_size:
                    return "the channel has no history; set history_size and history_ttl"
                reason = self.denial("history", channel, options, user, is_subscribed)
                return f"allow_{action} is not set, and {reason}" if reason else ""
        # Otherwise the channel's allow_<action>_for_* options decide.
        for_subscriber = action != "subscribe" and getattr(options, f"allow_{action}_for_subscriber")
        for_client = getattr(options, f"allow_{action}_for_client")
        if not for_client and not (for_subscriber and is_subscribed):
            if action == "subscribe":
                return "there is no token, and neither allow_subscribe_for_client nor subscribe_webhook is set"
            if for_subscriber:
                return f"the client is not subscribed, and allow_{action}_for_client is not set"
            return f"neither allow_{action}_for_subscriber nor allow_{action}_for_client is set"
        if not user and not getattr(options, f"allow_{action}_for_anonymous"):
            return f"the client is anonymous, and allow_{action}_for_anonymous is not set"
        return ""

    def needs_webhook(self, channel: str, options: ChannelOptions) -> bool:
        """Return whether the subscribe webhook decides on a subscription without a token.

        As in Centrifugo, it is not called for a channel whose name lists its users.
        """
        return options.subscribe_webhook and self._listed_users(channel, options) is None

    def restriction(self, channel: str, options: ChannelOptions, user: str) -> str:
        """Return why `user` needs a token to access the channel, or an empty string if its name requires none."""
        if channel.startswith(PRIVATE_PREFIX):
            return "a private ($) channel requires a subscription token"
        users = self._listed_users(channel, options)
        if users is not None and not (user and user in users):
            return "the channel is reserved for the users that its name lists after #"
        return ""

    def _is_personal(self, channel: str) -> bool:
        return self._personal is not None and channel.startswith(self._personal)

    def _listed_users(self, channel: str, options: ChannelOptions) -> list[str] | None:
        """Return the users that a personal or user-limited channel is reserved for, and None for other channels."""
        if self._is_personal(channel):
            # A personal channel is reserved for its user, regardless of the namespace's options.
            return [channel.removeprefix(self._personal or "")]
        if options.allow_user_limited_channels and USER_SEPARATOR in channel:
            _, _, user_list = channel.rpartition(USER_SEPARATOR)
            return user_list.split(",")
        return None
