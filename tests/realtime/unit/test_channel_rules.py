"""Channel name validation and channel permissions."""

import itertools

import pytest

from fastcore_services.realtime.config.settings import ChannelOptions, load_settings
from fastcore_services.realtime.core.channel_rules import Action, Rules
from fastcore_services.realtime.core.codes import CommandError

SETTINGS = """
user_channels: personal
limits: {channel_bytes: 20}
channels: {history_size: 1, history_ttl: 1s}
namespaces:
  any: {channel_regex: '.+'}
  chat: {channel_regex: '[a-z]+', allow_subscribe_for_client: true}
  teams: {allow_user_limited_channels: true, allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}
"""


@pytest.fixture(scope="module")
def rules() -> Rules:
    loaded = load_settings(text=SETTINGS, environ={})
    assert loaded.settings is not None, loaded.problems
    return Rules(loaded.settings)


def code(call: object, *arguments: object) -> int:
    """Return the error code that the call raises, or 0 if it succeeds."""
    try:
        call(*arguments)  # type: ignore[operator]
    except CommandError as refused:
        return refused.error.code
    return 0


@pytest.mark.parametrize(
    ("channel", "expected"),
    [
        *(("news", 0), ("$news", 0), ("chat:room", 0), ("$chat:room", 0), ("a b", 0), ("x" * 20, 0)),
        *(("x" * 21, 107), ("", 107), ("é", 107), ("a\n", 107), ("\x00workers", 107), ("\x7f", 107)),
        *(("chat:room1", 107), ("chat:", 107), ("no:such", 102), (":news", 0), ("$", 0), ("teams:a:b", 0)),
        *(("personal#google:42", 0), ("teams:x#google:42", 0), ("no#such:x", 0)),
        *(("any:é", 0), ("any:" + "é" * 9, 107), ("any:\x85", 107), ("any:\ud83d", 107), ("personal#Zoë", 0)),
    ],
)
def test_valid_channel_names_are_accepted_and_invalid_ones_are_rejected(
    rules: Rules, channel: str, expected: int
) -> None:
    assert code(rules.client_options, channel) == expected


def test_channel_gets_options_of_its_namespace(rules: Rules) -> None:
    assert rules.options("news").history_size
    assert rules.options("$chat:room") is rules.options("chat:room")
    assert not rules.options("chat:room").history_size


@pytest.mark.parametrize(
    ("channel", "user", "expected"),
    [
        *(("chat:room", "ann", 0), ("chat:room", "", 103), ("$chat:room", "ann", 103), ("news", "ann", 103)),
        *(
            ("teams:x", "", 0),
            ("teams:x#ann", "ann", 0),
            ("teams:x#bob,ann", "ann", 0),
            ("teams:a#ann#bob", "ann", 103),
        ),
        *(("teams:x#ann", "bob", 103), ("teams:x#ann", "an", 103), ("teams:x#", "", 103), ("teams:x#,ann", "", 103)),
        *(("personal#ann", "ann", 0), ("personal#ann", "bob", 103), ("personal#", "", 103), ("personal", "ann", 103)),
        *(("personal#a,b", "a", 103), ("personal#a,b", "a,b", 0), ("personal#x#ann", "ann", 103)),
        ("personal#google:42", "google:42", 0),
    ],
)
def test_permission_to_subscribe_without_a_token_depends_on_the_channel_and_the_user(
    rules: Rules, channel: str, user: str, expected: int
) -> None:
    assert code(rules.require, "subscribe", channel, rules.options(channel), user, False) == expected


def test_subscribe_webhook_cannot_grant_access_to_private_or_other_users_channels(rules: Rules) -> None:
    options = ChannelOptions(subscribe_webhook=True, allow_user_limited_channels=True)
    for channel, expected in (("news", True), ("$news", False), ("teams:x#ann", False), ("personal#ann", False)):
        assert (not rules.denial("subscribe", channel, options, "bob", False)) == expected


#: The users that may use each kind of channel without a subscription. The empty name is an anonymous client.
OPEN_TO = {"news": {"", "ann", "bob"}, "$news": set(), "$x#ann": set(), "x#eve,ann": {"ann"}, "personal#ann": {"ann"}}
FLAGS = (False, True)


@pytest.mark.parametrize("action", ["publish", "history", "presence", "join_leave"])
def test_channel_access_is_correct_for_all_combinations_of_client_subscriber_and_anonymous_permissions(
    rules: Rules, action: Action
) -> None:
    setting = "presence" if action == "join_leave" else action
    others = {name: True for name in ChannelOptions.model_fields if name.startswith("allow_")}
    for for_client, for_subscriber, for_anonymous in itertools.product(FLAGS, repeat=3):
        own = {"client": for_client, "subscriber": for_subscriber, "anonymous": for_anonymous}
        options = ChannelOptions.model_validate(
            {**others, "join_leave": True, **{f"allow_{setting}_for_{role}": value for role, value in own.items()}}
        )
        for channel, user, is_subscribed in itertools.product(OPEN_TO, ("", "ann", "bob"), FLAGS):
            granted = (for_client or for_subscriber) if is_subscribed else (for_client and user in OPEN_TO[channel])
            assert (not rules.denial(action, channel, options, user, is_subscribed)) == (
                granted and (bool(user) or for_anonymous)
            ), (own, channel, user, is_subscribed)


@pytest.mark.parametrize(
    ("action", "setting"),
    [("recovery", "allow_recovery"), ("positioning", "allow_positioning"), ("join_leave", "join_leave")],
)
def test_client_may_request_a_subscription_feature_only_if_the_channel_enables_it(
    rules: Rules, action: Action, setting: str
) -> None:
    for channel, is_on in itertools.product(OPEN_TO, FLAGS):
        options = ChannelOptions.model_validate({setting: is_on, "allow_presence_for_subscriber": True})
        assert (not rules.denial(action, channel, options, "bob", True)) == is_on


@pytest.mark.parametrize("action", ["recovery", "positioning"])
@pytest.mark.parametrize("setting", ["allow_history_for_subscriber", "allow_history_for_client"])
def test_permission_to_read_the_history_implies_recovery_and_positioning(
    rules: Rules, action: Action, setting: str
) -> None:
    options = ChannelOptions.model_validate({setting: True, "history_size": 1, "history_ttl": "1s"})
    assert not rules.denial(action, "news", options, "bob", True)
    assert "allow_history_for_anonymous" in rules.denial(action, "news", options, "", True)
    assert "history_size" in rules.denial(action, "news", ChannelOptions.model_validate({setting: True}), "bob", True)


def test_subscribe_webhook_is_not_called_for_a_channel_that_lists_its_users(rules: Rules) -> None:
    options = ChannelOptions(subscribe_webhook=True, allow_user_limited_channels=True)
    assert rules.needs_webhook("teams:x", options)
    assert not rules.needs_webhook("teams:x#ann", options)
    assert rules.needs_webhook("teams:x#ann", ChannelOptions(subscribe_webhook=True))
