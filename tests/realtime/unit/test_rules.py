"""Who may do what in which channel."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore_services.realtime.config import ChannelOptions, load_settings
from fastcore_services.realtime.core.codes import Refused
from fastcore_services.realtime.core.rules import HISTORY, PRESENCE, PUBLISH, SUBSCRIBE, Right, Rules, may

SETTINGS = """
user_channels: personal
limits: {channel_bytes: 20}
channels: {history_size: 1, history_ttl: 1s}
namespaces:
  chat: {channel_regex: '[a-z]+', allow_subscribe_for_client: true}
  teams: {allow_user_limited_channels: true, allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}
"""


@pytest.fixture(scope="module")
def rules() -> Rules:
    loaded = load_settings(text=SETTINGS, environ={})
    assert loaded.settings is not None, loaded.problems
    return Rules(loaded.settings)


def code(call: object, *arguments: object) -> int:
    """Of the refusal; 0: there is none."""
    try:
        call(*arguments)  # type: ignore[operator]
    except Refused as refused:
        return refused.error.code
    return 0


@pytest.mark.parametrize(
    ("channel", "expected"),
    [
        *(("news", 0), ("$news", 0), ("chat:room", 0), ("$chat:room", 0), ("a b", 0), ("x" * 20, 0)),
        *(("x" * 21, 106), ("", 107), ("é", 107), ("a\n", 107), ("\x00workers", 107), ("\x7f", 107)),
        *(("chat:room1", 107), ("chat:", 107), ("no:such", 102), (":news", 102), ("$", 0), ("teams:a:b", 0)),
        *(("personal#google:42", 0), ("teams:x#google:42", 0), ("no#such:x", 0)),
    ],
)
def test_names(rules: Rules, channel: str, expected: int) -> None:
    assert code(rules.options, channel) == expected


def test_namespaces(rules: Rules) -> None:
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
def test_who_may_subscribe_without_a_token(rules: Rules, channel: str, user: str, expected: int) -> None:
    assert code(rules.check_subscribe, channel, rules.options(channel), user, False) == expected


def test_a_webhook_decides_about_what_nobody_reserved(rules: Rules) -> None:
    for channel, expected in (("news", 0), ("$news", 103), ("teams:x#ann", 103), ("personal#ann", 103)):
        assert code(rules.check_subscribe, channel, rules.options(channel), "bob", True) == expected


@given(st.sampled_from([SUBSCRIBE, PUBLISH, HISTORY, PRESENCE]), st.tuples(*[st.booleans()] * 3))
def test_rights(right: Right, allowed: tuple[bool, bool, bool]) -> None:
    for_client, for_subscriber, for_anonymous = allowed
    names = {right.client: for_client, right.anonymous: for_anonymous}
    if right.subscriber is not None:
        names[right.subscriber] = for_subscriber
    options = ChannelOptions(**names)  # type: ignore[arg-type]
    for user, is_subscribed in itertools.product(("", "ann"), (False, True)):
        has_right = for_client or (for_subscriber and is_subscribed and right.subscriber is not None)
        assert may(right, options, user, is_subscribed) == (has_right and (bool(user) or for_anonymous))
