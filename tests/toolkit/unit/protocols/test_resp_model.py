"""Property tests that compare fastcore.resp with a reference model (tests/support/models/resp.py) and hiredis."""

import math
from collections.abc import Callable
from itertools import pairwise
from typing import Any

import hiredis
from hypothesis import example, given
from hypothesis import strategies as st

from fastcore import resp
from tests.support.models import resp as model

binary = st.binary(max_size=20)
lines = st.binary(max_size=20).map(lambda text: text.replace(b"\r", b"").replace(b"\n", b""))
integers = st.integers(-(2**63), 2**63 - 1)
doubles = st.floats()


def blob(kind: bytes, text: bytes) -> bytes:
    return b"%b%d\r\n%b\r\n" % (kind, len(text), text)


# `plain` generates the scalars that hiredis supports, and `modern` those that it does not.
plain = st.one_of(
    lines.map(lambda text: b"+%b\r\n" % text),
    lines.map(lambda text: b"-%b\r\n" % text),
    integers.map(lambda value: b":%d\r\n" % value),
    binary.map(lambda text: blob(b"$", text)),
    binary.map(lambda text: blob(b"=", b"txt:" + text)),
    st.integers().map(lambda value: b"(%d\r\n" % value),
    doubles.map(lambda value: b",%b\r\n" % repr(value).encode()),
    st.sampled_from([b"_\r\n", b"$-1\r\n", b"*-1\r\n", b"#t\r\n", b"#f\r\n"]),
)
scalars = st.one_of(plain.filter(lambda text: text[:1] in b"+:$#"), plain)  # Biased toward typical map keys.
modern = st.one_of(
    binary.map(lambda text: blob(b"!", text)),
    st.lists(binary.filter(bool), max_size=3).map(
        lambda parts: b"$?\r\n" + b"".join(blob(b";", part) for part in parts) + b";0\r\n"
    ),
)


def aggregates(children: st.SearchStrategy[bytes]) -> st.SearchStrategy[bytes]:
    elements = st.lists(children, max_size=4)
    # Keys are unique because hiredis 3.5 mishandles duplicates. The `streamed` strategy covers them.
    keyed = st.dictionaries(integers.map(lambda value: b":%d\r\n" % value), children, max_size=3)
    pairs = keyed.map(lambda drawn: [key + value for key, value in drawn.items()])
    return st.one_of(
        st.tuples(st.sampled_from([b"*", b"~", b">"]), elements).map(
            lambda drawn: b"%b%d\r\n" % (drawn[0], len(drawn[1])) + b"".join(drawn[1])
        ),
        pairs.map(lambda drawn: b"%%%d\r\n" % len(drawn) + b"".join(drawn)),
    )


def streamed(children: st.SearchStrategy[bytes]) -> st.SearchStrategy[bytes]:
    elements = st.lists(children, max_size=4).map(b"".join)
    pairs = st.lists(st.tuples(scalars, children).map(b"".join), max_size=3)
    return st.one_of(
        aggregates(children),
        elements.map(lambda drawn: b"*?\r\n" + drawn + b".\r\n"),
        pairs.map(lambda drawn: b"%?\r\n" + b"".join(drawn) + b".\r\n"),
        st.tuples(pairs, children).map(lambda drawn: b"|%d\r\n" % len(drawn[0]) + b"".join(drawn[0]) + drawn[1]),
    )


common = st.recursive(plain, aggregates, max_leaves=12)
everything = st.recursive(st.one_of(plain, modern), streamed, max_leaves=12)


def split(data: bytes, offsets: list[int]) -> list[bytes]:
    edges = sorted({0, len(data), *(offset % (len(data) + 1) for offset in offsets)})
    return [data[begin:end] for begin, end in pairwise(edges)]


cuts = st.lists(st.integers(0, 2000), max_size=8)
NOTHING = object()


def read_all(reader: Any, pieces: list[bytes]) -> tuple[list[Any], bool]:
    """Feed all pieces. Returns the replies and whether a protocol error occurred."""
    found = []
    for piece in pieces:
        reader.feed(piece)
        while True:
            try:
                reply = reader.gets()
            except resp.ProtocolError, hiredis.ProtocolError:
                return found, True
            if reply is NOTHING:
                break
            found.append(reply)
    return found, False


def make_reader(**options: Any) -> resp.Reader:
    return resp.Reader(notEnoughData=NOTHING, replyError=model.Error, **options)


def strictly_equal(a: Any, b: Any) -> bool:
    """Compare values and types recursively, treating NaNs as equal and all push classes as one type."""
    if isinstance(a, list) and isinstance(b, list):
        pushes = (resp.PushNotification, hiredis.PushNotification, model.Push)
        same_kind = isinstance(a, pushes) == isinstance(b, pushes)
        return same_kind and len(a) == len(b) and all(map(strictly_equal, a, b, strict=False))
    if isinstance(a, dict) and isinstance(b, dict):
        return (
            len(a) == len(b)
            and all(map(strictly_equal, a, b, strict=False))
            and all(map(strictly_equal, a.values(), b.values(), strict=False))
        )
    if isinstance(a, float) and isinstance(b, float):
        return (math.isnan(a) and math.isnan(b)) or (a == b and math.copysign(1, a) == math.copysign(1, b))
    return type(a) is type(b) and a == b


@given(st.lists(everything, max_size=4).map(b"".join), cuts)
@example(b"|1\r\n+a\r\n:1\r\n$?\r\n;1\r\nx\r\n;0\r\n", [1, 5, 9, 20])
def test_valid_replies_match_model(data: bytes, offsets: list[int]) -> None:
    expected, broken = model.replies(data)
    assert not broken
    found, failed = read_all(make_reader(), split(data, offsets))
    assert not failed
    assert strictly_equal(found, expected)


@given(st.lists(common, max_size=4).map(b"".join), cuts)
def test_valid_replies_match_hiredis(data: bytes, offsets: list[int]) -> None:
    pieces = split(data, offsets)
    reference = hiredis.Reader(notEnoughData=NOTHING, replyError=model.Error)
    (found, failed) = read_all(make_reader(), pieces)
    (expected, broken) = read_all(reference, pieces)
    assert not failed
    assert not broken
    assert strictly_equal(found, expected)


@given(st.lists(common, max_size=3).map(b"".join), cuts, st.sampled_from(["utf-8", "latin-1", "utf-16"]))
def test_string_decoding_matches_hiredis(data: bytes, offsets: list[int], encoding: str) -> None:
    def read(make: Callable[..., Any]) -> list[Any]:
        reader = make(notEnoughData=NOTHING, replyError=model.Error, encoding=encoding, errors="replace")
        return read_all(reader, split(data, offsets))[0]

    assert strictly_equal(read(resp.Reader), read(hiredis.Reader))


ALPHABET = [
    b"\r\n",
    b"$",
    b"*",
    b"%",
    b"~",
    b">",
    b"|",
    b":",
    b"+",
    b"-",
    b",",
    b"(",
    b"#",
    b"_",
    b"=",
    b"!",
    b";",
    b".",
    b"?",
]
random_tokens = st.lists(
    st.sampled_from([*ALPHABET, b"0", b"1", b"2", b"3", b"a", b"txt:", b"inf", b"\r", b"\n"]), max_size=24
)


@given(
    st.one_of(
        random_tokens.map(b"".join), st.tuples(everything, random_tokens.map(b"".join), everything).map(b"".join)
    ),
    cuts,
)
def test_reader_rejects_the_same_invalid_replies_as_the_reference_model(data: bytes, offsets: list[int]) -> None:
    try:
        expected, broken = model.replies(data)
    except TypeError, RecursionError:  # An unhashable map key is not a protocol error.
        return
    whole = make_reader()
    pieces = make_reader()
    try:
        first = read_all(whole, [data])
    except TypeError:
        return
    assert strictly_equal(first[0], read_all(pieces, split(data, offsets))[0])
    assert strictly_equal(first[0], expected)
    assert first[1] or not broken  # The line-based model may detect an error later than the reader, but never earlier.


@given(st.lists(st.lists(binary, min_size=1, max_size=4), max_size=4), cuts)
def test_packed_commands_round_trip(commands: list[list[bytes]], offsets: list[int]) -> None:
    data = resp.pack_many(commands)
    assert data == b"".join(hiredis.pack_command(tuple(command)) for command in commands)
    reader = resp.RequestReader()
    assert [command for piece in split(data, offsets) for command in reader.feed(piece)] == commands
    assert not reader.has_data()


@given(
    st.one_of(
        random_tokens.map(b"".join),
        st.tuples(st.lists(st.lists(binary, max_size=3)), random_tokens).map(
            lambda drawn: resp.pack_many(drawn[0]) + b"".join(drawn[1])
        ),
    ),
    cuts,
)
def test_reader_rejects_the_same_invalid_commands_as_the_reference_model(data: bytes, offsets: list[int]) -> None:
    expected, broken = model.requests(data)
    found = []
    reader = resp.RequestReader(max_inline_bytes=0)
    failed = False
    for piece in split(data, offsets):
        try:
            found += reader.feed(piece)
        except resp.ProtocolError as error:
            found += error.commands
            failed = True
            break
    assert found == expected
    assert failed or not broken


@given(st.lists(st.one_of(binary, st.text(max_size=20), st.integers(), doubles), min_size=1))
def test_pack_matches_hiredis(command: list[Any]) -> None:
    try:
        expected = hiredis.pack_command(tuple(command))
    except UnicodeEncodeError:
        expected = None
    if expected is not None:
        assert resp.pack(*command) == expected == resp.pack_command(command)


def python_values() -> st.SearchStrategy[Any]:
    keys = st.one_of(binary, integers, st.booleans())
    return st.recursive(
        st.one_of(st.none(), st.booleans(), st.integers(), doubles, binary, lines.map(resp.SimpleString)),
        lambda children: st.one_of(
            st.lists(children, max_size=4),
            st.dictionaries(keys, children, max_size=3),
            st.lists(children, max_size=3).map(resp.PushNotification),
        ),
        max_leaves=10,
    )


def as_read(value: Any) -> Any:
    """Return the value that Reader produces from `value` encoded as RESP3. Big integers become digit strings."""
    if type(value) is int and not -(2**63) <= value < 2**63:
        return b"%d" % value
    if isinstance(value, resp.SimpleString):
        return bytes(value)
    if isinstance(value, resp.PushNotification):
        return resp.PushNotification(map(as_read, value))
    if isinstance(value, list):
        return list(map(as_read, value))
    if isinstance(value, dict):
        return {key: as_read(inner) for key, inner in value.items()}
    return value


@given(python_values(), cuts)
def test_encoded_values_round_trip_in_resp3(value: Any, offsets: list[int]) -> None:
    found, failed = read_all(make_reader(), split(resp.encode(value, 3), offsets))
    assert not failed
    assert len(found) == 1
    assert strictly_equal(found[0], as_read(value))


@given(python_values())
def test_resp2_encoding_uses_no_resp3_types(value: Any) -> None:
    data = resp.encode(value, 2)
    found, failed = read_all(make_reader(), [data])
    assert not failed
    assert len(found) == 1

    def check(reply: Any) -> None:
        assert type(reply) in (bytes, int, list, type(None))
        for inner in reply if isinstance(reply, list) else ():
            check(inner)

    check(found[0])
