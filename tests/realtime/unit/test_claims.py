"""Parsing of identities and channel grants from tokens, webhook results and API requests."""

import base64
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.claims import Grant, Identity, channel_token, grant, identity, webhook_identity
from fastcore_services.realtime.core.codes import DisconnectError

ANYTHING = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=5), inner, max_size=2),
    max_leaves=5,
)
NAMES = [
    "sub",
    "user",
    "channel",
    "client",
    "exp",
    "expire_at",
    "info",
    "b64info",
    "data",
    "channels",
    "subs",
    "override",
]


def test_connection_token_claims_are_parsed_into_identity() -> None:
    claims = {
        "sub": "ann",
        "exp": 100.9,
        "info": {"name": "Ann"},
        "meta": {"plan": "free"},
        "channels": ["a", "b"],
        "subs": {"b": {"data": 1, "override": {"presence": {"value": True}}}},
    }
    channels = {"a": Grant(), "b": Grant(b"", b"1", 0, {"presence": True})}
    assert identity(claims) == Identity("ann", b'{"name":"Ann"}', 100, b"", channels, b'{"plan":"free"}')
    assert identity({}) == Identity()


@pytest.mark.parametrize(
    ("claims", "expires"),
    [
        ({}, 0),
        ({"exp": 9}, 9),
        ({"exp": 9, "expire_at": 0}, 0),
        ({"exp": 9, "expire_at": 20}, 20),
        ({"expire_at": 5}, 5),
    ],
)
def test_token_expire_at_claim_takes_precedence_over_exp_claim(claims: dict[str, Any], expires: int) -> None:
    """`expire_at` is the expiry of the connection, and `exp` that of the token."""
    assert identity(claims).expires == expires
    assert channel_token({**claims, "channel": "a"}, "a", "", "c").expires == expires


def test_connect_webhook_result_is_parsed_into_identity() -> None:
    reply = {"user": "ann", "b64info": base64.b64encode(b'{"a":\n1}').decode(), "data": [1], "expire_at": 7, "exp": 5}
    assert webhook_identity(reply) == Identity("ann", b'{"a": 1}', 7, b"[1]", {})


def test_subscription_token_must_match_channel_user_and_client() -> None:
    token = {"sub": "ann", "channel": "$a", "info": 1}
    assert channel_token(token, "$a", "ann", "c") == Grant(b"1")
    assert channel_token({**token, "client": "c"}, "$a", "ann", "c") == Grant(b"1")
    for channel, user, client in (("$b", "ann", "c"), ("$a", "bob", "c"), ("$a", "", "c"), ("$a", "ann", "d")):
        with pytest.raises(DisconnectError):
            channel_token({**token, "client": "c"}, channel, user, client)


def test_server_tags_filter_is_rejected() -> None:
    fields = {"server_tags_filter": {"key": "t", "cmp": "eq", "val": "a"}}
    for parse in (identity, webhook_identity, grant, lambda claims: channel_token(claims, "a", "", "c")):
        with pytest.raises(ValueError, match="not supported"):
            parse({**fields, "user": "", **({} if parse is identity else {"channel": "a"})})
    with pytest.raises(ValueError, match="not supported"):
        identity({"subs": {"a": fields}})


def test_unknown_override_is_ignored_and_an_empty_one_means_false() -> None:
    assert grant({"override": {"recover": {"value": True}}}).override == {}
    assert grant({"override": {"presence": {}}}).override == {"presence": False}


def test_override_claim_takes_precedence_over_the_configured_channel_options() -> None:
    options = ChannelOptions(presence=True)
    assert grant({}).applied_to(options) is options
    changed = grant({"override": {"presence": {"value": False}, "join_leave": None}}).applied_to(options)
    assert changed == ChannelOptions(presence=False)


@given(st.dictionaries(st.sampled_from(NAMES), ANYTHING))
def test_parsing_arbitrary_token_claims_returns_well_formed_fields_or_raises_value_error(
    claims: dict[str, Any],
) -> None:
    for parse in (identity, webhook_identity, grant):
        try:
            parsed: Identity | Grant = parse(claims)  # type: ignore[operator]
        except ValueError:
            continue
        for part in (parsed.info, parsed.data):
            assert not part or json.loads(part) is not None or part == b"null"
            assert b"\n" not in part
        assert isinstance(parsed.expires, int)
