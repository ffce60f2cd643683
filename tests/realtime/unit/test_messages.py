"""What clients say and are told, as text."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore_services.realtime.core.claims import checked_json
from fastcore_services.realtime.core.messages import error_reply, one_line, push, read_commands, reply
from fastcore_services.realtime.core.publications import Entry, push_parts

texts = st.text(st.characters(exclude_categories=[]))  # halves of characters too, as in JavaScript
values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | texts,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(texts, inner, max_size=3),
    max_leaves=8,
)


def readable(text: str) -> str:
    """U+FFFD for each half that has lost the other."""
    return text.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace")


@given(texts, st.booleans())
def test_texts_that_a_script_has_cut(text: str, is_escaped: bool) -> None:
    whole = text if is_escaped else readable(text)  # JSON.stringify escapes halves, and they cannot be sent otherwise
    line = json.dumps({"id": 1, "publish": {"channel": whole, "data": [whole]}}, ensure_ascii=is_escaped)
    (command,) = read_commands(line.encode())
    assert command.publish is not None
    assert command.publish.channel == readable(text)
    assert json.loads(bytes(command.publish.data)) == [readable(text)]


@given(st.lists(st.tuples(st.integers(0, 2**32 - 1), values), min_size=1, max_size=5), st.sampled_from([None, 2]))
def test_commands_come_in_order_whatever_is_in_them(said: list[tuple[int, object]], indent: int | None) -> None:
    lines = [json.dumps({"id": number, "new": value, "send": {"data": value}}, indent=indent) for number, value in said]
    commands = read_commands("\n".join(lines).encode())
    assert [command.id for command in commands] == [number for number, _ in said]


@given(st.binary(max_size=40) | st.text(alphabet='{}[]",:\\ud8019\n id', max_size=40).map(str.encode))
def test_anything_else_is_a_value_error(data: bytes) -> None:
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
def test_publications(channel: str, data: object, info: object, tags: dict[str, str], offset: int) -> None:
    entry = Entry(*(json.dumps(part).encode() if part else b"" for part in (data or [data], info, tags)))
    expected = {"data": data or [data], **({"info": info} if info else {}), **({"tags": tags} if tags else {})}
    for number in (b"", b"%d" % offset):
        before, after, (head, tail) = push_parts(channel, entry, bool(number))
        text = before + number + after
        wanted = {**expected, "offset": offset} if number else expected
        assert json.loads(text) == {"push": {"channel": channel, "pub": wanted}}
        assert json.loads(text[head : len(text) - tail]) == wanted


@given(values, st.sampled_from([None, 1]))
def test_json_of_others_becomes_one_line(value: object, indent: int | None) -> None:
    text = json.dumps(value, indent=indent, ensure_ascii=True).replace("\n", "\r\n").encode()
    assert json.loads(one_line(text)) == value
    assert not {10, 13} & set(one_line(text))


@pytest.mark.parametrize("data", [b"", b"1 2", b"{", b'"\xff"', b'"\t"', b"NaN", b"[" * 100_000, b'"\\ud800"'])
def test_what_would_break_a_message(data: bytes) -> None:
    with pytest.raises(ValueError):
        checked_json(data)


def test_answers() -> None:
    assert json.loads(reply(7, "publish")) == {"id": 7, "publish": {}}
    assert json.loads(error_reply(7, 111, "slow down", True)) == {
        "id": 7,
        "error": {"code": 111, "message": "slow down", "temporary": True},
    }
    assert "temporary" not in json.loads(error_reply(7, 103, "no", False))["error"]
    assert json.loads(push('a"b', "join", b"{}")) == {"push": {"channel": 'a"b', "join": {}}}
