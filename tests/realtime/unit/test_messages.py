"""Encoding and decoding of client protocol messages."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore_services.realtime.core.claims import validate_json
from fastcore_services.realtime.core.messages import error_reply, one_line, push, read_commands, reply
from fastcore_services.realtime.core.publications import PUSH_TAIL, Entry, push_body, push_head

texts = st.text(st.characters(exclude_categories=[]))  # Includes lone surrogates, which JavaScript allows.
values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | texts,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(texts, inner, max_size=3),
    max_leaves=8,
)


def without_lone_surrogates(text: str) -> str:
    """Replace each lone surrogate with U+FFFD."""
    return text.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace")


@given(texts, st.booleans())
def test_lone_surrogates_in_commands_are_replaced(text: str, is_escaped: bool) -> None:
    whole = text if is_escaped else without_lone_surrogates(text)  # Lone surrogates can be sent only as JSON escapes.
    line = json.dumps({"id": 1, "publish": {"channel": whole, "data": [whole]}}, ensure_ascii=is_escaped)
    (command,) = read_commands(line.encode())
    assert command.publish is not None
    assert command.publish.channel == without_lone_surrogates(text)
    assert json.loads(bytes(command.publish.data)) == [without_lone_surrogates(text)]


@given(st.lists(st.tuples(st.integers(0, 2**32 - 1), values), min_size=1, max_size=5), st.sampled_from([None, 2]))
def test_commands_with_arbitrary_payloads_are_parsed_in_order(
    sent: list[tuple[int, object]], indent: int | None
) -> None:
    lines = [json.dumps({"id": number, "new": value, "send": {"data": value}}, indent=indent) for number, value in sent]
    commands = read_commands("\n".join(lines).encode())
    assert [command.id for command in commands] == [number for number, _ in sent]


@given(st.binary(max_size=40) | st.text(alphabet='{}[]",:\\ud8019\n id', max_size=40).map(str.encode))
def test_parsing_arbitrary_bytes_returns_commands_or_raises_value_error(data: bytes) -> None:
    try:
        commands = read_commands(data)
    except ValueError:
        return
    assert commands


@given(
    st.text(max_size=9),
    values,
    st.none() | values,
    st.dictionaries(st.text(), st.text(), max_size=2),
    st.integers(1, 2**63),
)
def test_pre_encoded_publication_is_valid_as_both_client_message_and_history_entry(
    channel: str, data: object, info: object, tags: dict[str, str], offset: int
) -> None:
    entry = Entry(*(json.dumps(part).encode() if part else b"" for part in (data or [data], info, tags)))
    expected = {"data": data or [data], **({"info": info} if info else {}), **({"tags": tags} if tags else {})}
    for number in (b"", b"%d" % offset):
        before, after = push_body(entry, bool(number))
        text = before + number + after
        wanted = {**expected, "offset": offset} if number else expected
        assert json.loads(push_head(channel) + text) == {"push": {"channel": channel, "pub": wanted}}
        assert json.loads(text[:-PUSH_TAIL]) == wanted


@given(values, st.sampled_from([None, 1]))
def test_compacting_json_to_one_line_preserves_its_value(value: object, indent: int | None) -> None:
    text = json.dumps(value, indent=indent, ensure_ascii=True).replace("\n", "\r\n").encode()
    assert json.loads(one_line(text)) == value
    assert not {10, 13} & set(one_line(text))


@pytest.mark.parametrize("data", [b"", b"1 2", b"{", b'"\xff"', b'"\t"', b"NaN", b"[" * 100_000, b'"\\ud800"'])
def test_invalid_json_payload_is_rejected(data: bytes) -> None:
    with pytest.raises(ValueError):
        validate_json(data)


def test_replies_errors_and_pushes_are_encoded_in_the_centrifugo_json_format() -> None:
    assert json.loads(reply(7, "publish")) == {"id": 7, "publish": {}}
    assert json.loads(error_reply(7, 111, "slow down", True)) == {
        "id": 7,
        "error": {"code": 111, "message": "slow down", "temporary": True},
    }
    assert "temporary" not in json.loads(error_reply(7, 103, "no", False))["error"]
    assert json.loads(push('a"b', "join", b"{}")) == {"push": {"channel": 'a"b', "join": {}}}
