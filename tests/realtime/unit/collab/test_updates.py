"""Validation of Yjs updates, and the document that is built from them."""

import contextlib
import json

import gevent
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from fastcore._internal.yjs import DEPTH_MAX, STRUCTS_MAX, Document, MalformedError, TooLargeError, check_json, number
from fastcore_services.common.runtime import time_slice
from fastcore_services.realtime.collab.compaction import compact
from fastcore_services.realtime.collab.protocol import block
from fastcore_services.realtime.collab.store.base import Log, Version
from tests.realtime.support.yjs_updates import IN_ROOT, Typist, deletion, nested_types, nested_value, text_of, update_of

TEXT = b"\4" + IN_ROOT + block(b"abc")
SUBDOCUMENT = b"\x09" + IN_ROOT + block(b"guid")
INVALID = {
    "empty": b"",
    "truncated": update_of(TEXT)[:-1],
    "trailing data": update_of(TEXT) + b"\0",
    "repeated client": b"\2" + update_of(TEXT)[1:-1] * 2 + b"\0",
    "unknown struct": update_of(b"\x0b" + IN_ROOT + b"\0"),
    "unknown shared type": update_of(b"\7" + IN_ROOT + b"\7"),
    "unknown value": update_of(b"\x08" + IN_ROOT + b"\1\x73"),
    "empty struct": update_of(b"\4" + IN_ROOT + b"\0"),
    "empty deletion": b"\0" + deletion(1, 1, 0),
    "clock overflow": update_of(b"\0" + number(2**32)),
    "deletion overflow": b"\0" + deletion(1, 1, 2**32),
    "invalid UTF-8": update_of(b"\4" + IN_ROOT + block(b"\xed\xa0\xbd")),
    "own origin": update_of(b"\x84\1\0" + block(b"a")),
    "later right origin": update_of(TEXT, b"\x44\1\x09" + block(b"a")),
    "own parent": update_of(b"\7\0\1\0\0"),
    "long integer": update_of(b"\x08" + IN_ROOT + b"\1\x7d" + b"\xff" * 9 + b"\1"),
    "deep value": update_of(nested_value(DEPTH_MAX + 1)),
    "deep embed": update_of(b"\5" + IN_ROOT + block(b"[" * 5000 + b"]" * 5000)),
    "invalid format": update_of(b"\6" + IN_ROOT + block(b"bold") + block(b"NaN")),
    "binary prototype": update_of(b"\x08" + IN_ROOT + b"\1\x76\1" + block(b"__proto__") + b"\x74\0"),
    "null subdocument options": update_of(SUBDOCUMENT + b"\x7e"),
    "null subdocument guid": update_of(SUBDOCUMENT + b"\x76\1" + block(b"guid") + b"\x7e"),
}
JSON_PARTS = [*'[]{},: \n"\\-.e01', '"a"', '"a":', "true", "null", "\\u00e9", "\\ud83d", "😀", "NaN"]


def apply(document: Document, data: bytes) -> tuple[bytes, list[bytes]]:
    change = document.apply(data)
    return change.integrated, change.pending


@pytest.mark.parametrize("name", INVALID)
def test_invalid_update_is_rejected(name: str) -> None:
    with pytest.raises(MalformedError):
        Document().apply(INVALID[name])


@given(st.lists(st.sampled_from(JSON_PARTS), max_size=8).map("".join))
@example(' {"a": [1e999, -0.5, {}, [ ]], "\\ud83d": {"b": null}} ')
@example(json.dumps({"a\n" * 500: "\n" * 256}))
@example('"' + "\\n" * 256)
@example('[" \n"]')
@example("[1}")
@example('{"a":1,}')
def test_check_json_accepts_the_same_inputs_as_json_loads(text: str) -> None:
    try:
        json.loads(text, parse_constant=int)
    except ValueError:
        with pytest.raises(MalformedError):
            check_json(text.encode())
    else:
        check_json(text.encode())


@st.composite
def hostile_updates(draw: st.DrawFn) -> bytes:
    """Draw an update whose IDs are so small that they often overlap those of others. One byte may be corrupted."""
    small = st.integers(0, 6)
    client = draw(st.integers(1, 2))
    positions = st.sampled_from([(0, IN_ROOT), (0x20, IN_ROOT + block(b"key"))]) | st.builds(
        lambda kind, *target: (kind[0], kind[1] + bytes(target)),
        st.sampled_from([(0x80, b""), (0x40, b""), (0xC0, b"\1\0"), (0, b"\0")]),
        st.integers(1, 2),
        small,
    )
    contents = [b"\1\2", b"\2\2\1" + b"1\2{}", b"\4" + block("a😀é😀".encode()), b"\7\0", b"\x08\2\x75\1\x7e\x77\1a"]
    structs = [
        bytes([content[0] | flags]) + position + content[1:]
        for (flags, position), content in draw(st.lists(st.tuples(positions, st.sampled_from(contents)), max_size=3))
    ]
    deleted = draw(st.just(b"\0") | st.builds(deletion, st.integers(1, 2), small, st.integers(1, 4)))
    data = bytearray(update_of(*structs, client=client, clock=draw(st.just(0) | small), deleted=deleted))
    if draw(small) == 6:
        data[draw(st.integers(0, len(data) - 1))] = draw(st.integers(0, 255))
    return bytes(data)


@given(st.lists(hostile_updates(), max_size=8))
def test_accepted_updates_can_be_undone_reloaded_and_compacted(updates: list[bytes]) -> None:
    document = Document()
    reloaded = Document()
    for data in updates:
        before = document.diff(), set(document.pending)
        with contextlib.suppress(MalformedError):
            document.undo(document.apply(data))
        assert (document.diff(), document.pending) == before
        with contextlib.suppress(MalformedError):
            integrated, pending = apply(document, data)
            reloaded.load(b"".join([integrated, *pending]))
    assert reloaded.diff() == document.diff()
    for clock in range(8):
        Document().apply(document.diff(bytes([2, 1, clock, 2, clock])))
    compacted = Document()
    compacted.load(document.snapshot(1000))
    assert compacted.summary() == document.summary()


def test_yjs_update_keeps_its_original_bytes_if_none_of_its_changes_were_applied_before() -> None:
    """The update uses a non-canonical encoding: a padded varint and unsorted deletions."""
    data = b"\x81\0" + update_of(TEXT, deleted=b"\1\1\2\2\1\0\1")[1:]
    assert apply(Document(), data) == (data, [])


def test_already_applied_insertions_and_deletions_are_stripped_from_a_yjs_update() -> None:
    ann = Typist()
    document = Document()
    known = [ann.write("hello"), ann.delete(0, 1)]
    for update in known:
        apply(document, update)
    assert apply(document, ann.doc.get_update()) == (b"", [])
    new = ann.write("!")
    assert apply(document, ann.doc.get_update()) == (new, [])


def test_diff_contains_only_the_changes_that_an_editor_lacks() -> None:
    ann = Typist()
    document = Document()
    first = ann.write("hello")
    state_vector = ann.doc.get_state()
    second = ann.write(" world")
    apply(document, ann.doc.get_update())
    assert document.state_vector() == ann.doc.get_state()
    assert document.diff(state_vector) == second
    assert text_of(first, second) == text_of(document.diff())


def test_out_of_order_update_is_buffered_until_the_preceding_update_arrives() -> None:
    ann = Typist()
    document = Document()
    first = ann.write("a")
    second = ann.write("b")
    assert apply(document, second) == (b"", [second])
    assert apply(document, second) == (b"", [])
    assert document.state_vector() == b"\0"
    assert text_of(document.apply(first).integrated) == "ab"
    assert document.pending == set()


def test_yjs_nesting_limit_cannot_be_bypassed_by_sending_several_updates() -> None:
    document = Document()
    chain = nested_types(DEPTH_MAX + 2)
    apply(document, update_of(*chain[:500]))
    before = document.diff()
    with pytest.raises(MalformedError, match="nested"):
        apply(document, update_of(*chain[500:], clock=500, deleted=deletion(1, 0, 1)))
    assert document.diff() == before


def test_out_of_order_yjs_items_beyond_the_nesting_limit_are_dropped_when_their_parent_arrives() -> None:
    document = Document()
    chain = nested_types(3 * DEPTH_MAX)
    assert document.apply(update_of(*chain[1:], clock=1)).integrated == b""
    assert document.apply(update_of(chain[0])).integrated == update_of(*chain[: DEPTH_MAX + 1])
    assert document.pending == set()


def test_buffered_update_stays_buffered_if_applying_its_predecessor_is_rolled_back() -> None:
    ann = Typist()
    document = Document()
    first = ann.write("a")
    second = ann.write("b")
    apply(document, second)
    document.undo(document.apply(first))
    assert (document.diff(), document.pending) == (b"\0\0", {second})
    assert text_of(document.apply(first).integrated) == "ab"


def test_buffered_out_of_order_update_that_overlaps_applied_content_does_not_prevent_compaction() -> None:
    pending = update_of(b"\x84\2\0" + block(b"x"), TEXT)
    stored = Log(Version(0, 1, 2, 0, 0), b"", [pending, update_of(b"\0\1")])
    assert compact("room", stored, 1000)[1].pending == {pending}


def test_compaction_joins_keystrokes_and_removes_deleted_text() -> None:
    ann = Typist()
    document = Document()
    for update in [*map(ann.write, "a secret text"), ann.delete(2, 9)]:
        apply(document, update)
    assert document.snapshot(1000) == ann.doc.get_update()


def test_compaction_garbage_collects_the_content_of_deleted_yjs_containers() -> None:
    document = Document()
    apply(document, update_of(*nested_types(100), deleted=deletion(1, 0, 100)))
    assert document.snapshot(1000) == update_of(b"\1" + IN_ROOT + b"\1", b"\0\x63", deleted=deletion(1, 0, 100))


def test_compaction_leaves_the_document_unchanged_if_a_yjs_items_neighbors_have_different_parents() -> None:
    document = Document()
    between_two_types = b"\xc4\1\2\1\1" + block(b"x")
    update = update_of(*nested_types(2), TEXT, between_two_types, deleted=deletion(1, 0, 1))
    apply(document, update)
    assert document.snapshot(1000) == update


def test_compaction_leaves_the_document_unchanged_if_tombstones_would_exceed_the_size_limit() -> None:
    document = Document()
    every_other = b"".join(bytes((clock, 1)) for clock in range(0, 100, 2))
    update = update_of(b"\4" + IN_ROOT + block(b"x" * 100), deleted=b"\1\1\x32" + every_other)
    apply(document, update)
    assert document.snapshot(len(update)) == update


def test_compaction_replaces_each_half_of_a_split_surrogate_pair() -> None:
    document = Document()
    apply(document, update_of(b"\4" + IN_ROOT + block("é😀😀z".encode()), deleted=deletion(1, 2, 2)))
    structs = b"\4" + IN_ROOT + block("é\ufffd".encode()), b"\x81\1\1\2", b"\x84\1\3" + block("\ufffdz".encode())
    assert document.snapshot(1000) == update_of(*structs, deleted=deletion(1, 2, 2))


def test_number_of_structs_is_limited_across_updates() -> None:
    document = Document()
    document.apply(b"\1" + number(STRUCTS_MAX - 1) + b"\2\0" + b"\0\1" * (STRUCTS_MAX - 1) + b"\0")
    before = document.summary()
    with pytest.raises(TooLargeError):
        document.apply(update_of(TEXT, TEXT))
    assert (document.summary(), document.structs) == (before, STRUCTS_MAX - 1)


LONG_UPDATES = {
    "structs": update_of(*[b"\0\1"] * 20_000),
    "values": update_of(b"\x08" + IN_ROOT + b"\1\x75" + number(20_000) + b"\x7e" * 20_000),
    "JSON": update_of(b"\5" + IN_ROOT + block(json.dumps([0] * 20_000).encode())),
    "JSON string": update_of(b"\5" + IN_ROOT + block(json.dumps("\n" * 200_000).encode())),
    "JSON key": update_of(b"\5" + IN_ROOT + block(json.dumps({"\n" * 200_000: 0}).encode())),
    "deletions": b"\0\1\1" + number(20_000) + b"".join(number(2 * clock) + b"\1" for clock in range(20_000)),
}


@pytest.mark.parametrize("name", LONG_UPDATES)
def test_other_greenlets_run_while_a_long_update_is_parsed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_slice, "_slice_end", 0.0)
    monkeypatch.setattr(time_slice, "STEPS_PER_CLOCK_READ", 8)
    other = gevent.spawn(lambda: None)
    Document().apply(LONG_UPDATES[name])
    assert other.ready()
