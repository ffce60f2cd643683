"""Where our server answers differently from Centrifugo. The migration guide describes each of these."""

from typing import Any, NamedTuple


class Difference(NamedTuple):
    """The outcomes of the steps whose names match the pattern `steps`, without the fields in which they agree."""

    steps: str
    centrifugo: Any
    ours: Any
    phrase: str
    """The words by which to find the difference in docs/realtime/migrate-centrifugo.md."""


def error(code: int, **fields: Any) -> dict[str, Any]:
    return {"error": {"code": code, **fields}}


def closed(code: int) -> dict[str, Any]:
    return {"closed": code}


def subscribed(**fields: Any) -> dict[str, Any]:
    return {"subscribe": fields}


def connected(**fields: Any) -> dict[str, Any]:
    return {"connect": {"client": "another client", "ping": 25, "pong": True, **fields}}


INTERNAL = error(100, temporary=True)
REFUSAL_STATUS = "By default, 401 and 403 refuse the client"
STRICTER = "do not open private or user-limited channels to everyone"
SUB_REFRESH = "`sub_refresh` has an expired, a malformed or no token"
NO_CHANNEL = "A command has no channel, or an unknown `delta`"
UNPROVEN = "recovers from an offset without its epoch, or in a channel without history"
REPLY_OFFSET = "The offset in a subscribe reply"
MALFORMED = "An API request is not JSON, or has a field of the wrong type"
REVERSE = "`history` in reverse from offset 0"
NO_PUBLICATIONS = {"epoch": "epoch 1", "offset": 7, "publications": []}

DIFFERENCES = {
    "connection_tokens": [
        Difference("expired within the leeway", error(109), connected(expires=True, ttl="0 min"), "have a tolerance"),
        Difference("not valid yet", error(109), INTERNAL, "A token is not valid yet"),
        Difference("forbidden origin", {"status": 403}, closed(3507), "origin is not allowed"),
    ],
    "subscription_tokens": [
        Difference(
            "subscribe, distant expiry", subscribed(ttl="over a year"), subscribed(ttl="525600 min"), "more than a year"
        ),
        Difference("subscribe, for a connection", error(103), closed(3500), "A connection token is used to subscribe"),
        Difference("refresh, expired", {"sub_refresh": {}}, error(109, temporary=True), SUB_REFRESH),
        Difference("refresh, malformed", closed(3500), error(103), SUB_REFRESH),
        Difference("refresh, empty", error(107), closed(3501), SUB_REFRESH),
    ],
    "permissions": [
        Difference("ann, chat:a#bob, [ph]*", "allowed", {"code": 103}, STRICTER),
        Difference("ann, $chat:a, [ph]*", "allowed", {"code": 103}, STRICTER),
    ],
    "invalid_commands": [
        Difference("channel that partly matches the pattern", subscribed(), error(107), "must match the whole name"),
        Difference("unknown delta type", closed(3501), error(107), NO_CHANNEL),
        Difference("[sph]* without channel", closed(3501), error(107), NO_CHANNEL),
        Difference("unsubscribe without channel", closed(3501), {"unsubscribe": {}}, NO_CHANNEL),
    ],
    "recovery": [
        Difference(
            "no epoch",
            subscribed(offset=6, recovered=True, publications=[{"data": 7, "offset": 7}]),
            subscribed(offset=7),
            UNPROVEN,
        ),
        Difference(
            "without history",
            subscribed(epoch="epoch 3", positioned=True, recoverable=True, recovered=True),
            subscribed(),
            UNPROVEN,
        ),
    ],
    "cache_recovery": [
        Difference(
            "new subscriber",
            subscribed(),
            subscribed(recovered=True, publications=[{"data": 3, "offset": 3}]),
            "A new subscriber with `force_recovery_mode: cache`",
        ),
        Difference("without position", subscribed(), subscribed(offset=3), REPLY_OFFSET),
        Difference("behind", subscribed(offset=1), subscribed(offset=3), REPLY_OFFSET),
    ],
    "tag_filters": [Difference("recovered from 2", subscribed(offset=2), subscribed(offset=3), REPLY_OFFSET)],
    "versions": [
        Difference("versioned, received", ["first", "outdated"], ["first", "restarted"], "has an outdated `version`"),
    ],
    "api_errors": [
        Difference("publish to a long channel", {"result": {}}, error(107), "It also applies to the server API"),
        Difference("wrong type", {"status": 400}, error(107), MALFORMED),
        Difference("malformed JSON", {"status": 400}, error(107), MALFORMED),
        Difference("empty batch", {}, {"replies": []}, "A `batch` has no commands"),
        Difference("subscribe without user", {"result": {}}, error(107), "has neither `user` nor `client`"),
    ],
    "history": [
        Difference("unused channel", {"result": {"epoch": "epoch 1"}}, {"result": {"epoch": ""}}, "never been used"),
        Difference("API, *, reverse True, since 0", error(100), {"result": NO_PUBLICATIONS}, REVERSE),
        Difference("client, *, reverse True, since 0", error(107), {"history": NO_PUBLICATIONS}, REVERSE),
    ],
    "history_expiry": [Difference("oldest publication *", "first", "later", "It applies to each publication")],
    "api_commands": [
        Difference(
            "push after a second subscribe", ["channel", "subscribe"], ["channel", "pub"], "is already subscribed"
        ),
    ],
    "connect_webhook": [
        Difference("empty result", connected(), closed(3501), "The connect webhook's result has no `user`"),
        Difference("status 403", INTERNAL, error(103), REFUSAL_STATUS),
        Difference("expiry", {"connect": {"expires": True, "ttl": "10 min"}}, {"connect": {}}, "no refresh webhook"),
    ],
    "command_webhooks": [
        Difference("subscribe, empty reply", subscribed(), INTERNAL, "not with `{}`"),
        Difference("publish, empty reply", {"publish": {}}, INTERNAL, "not with `{}`"),
        Difference("*, status 403", INTERNAL, error(103), REFUSAL_STATUS),
    ],
}
"""The differences in each conversation, by the name of its function."""
