"""Validation of Yjs updates, and the document that is built from them."""

import contextlib
import json

import gevent
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from fastcore_services.common.runtime import time_slice
from fastcore_services.realtime.collab.compaction import compact
from fastcore_services.realtime.collab.document import Change, Document
from fastcore_services.realtime.collab.protocol import MalformedError, block, number
from fastcore_services.realtime.collab.update import parse_state_vector, parse_update
from fastcore_services.realtime.collab.values import DEPTH_MAX, check_json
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


def apply(document: Document, data: bytes) -> Change:
    with document.applying(parse_update(data)) as change:
        return change


@pytest.mark.parametrize("name", INVALID)
def test_invalid_update_is_rejected(name: str) -> None:
    with pytest.raises(MalformedError):
        parse_update(INVALID[name])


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


def test_yjs_update_keeps_its_original_bytes_if_none_of_its_changes_were_applied_before() -> None:
    """The update uses a non-canonical encoding: a padded varint and unsorted deletions."""
    data = b"\x81\0" + update_of(TEXT, deleted=b"\1\1\2\2\1\0\1")[1:]
    assert apply(Document(), data) == Change(data, [])


def test_already_applied_insertions_and_deletions_are_stripped_from_a_yjs_update() -> None:
    ann, document = Typist(), Document()
    known = [ann.write("hello"), ann.delete(0, 1)]
    for update in known:
        apply(document, update)
    assert apply(document, ann.doc.get_update()) == Change(b"", [])
    new = ann.write("!")
    assert apply(document, ann.doc.get_update()) == Change(new, [])


def test_diff_contains_only_the_changes_that_an_editor_lacks() -> None:
    ann, document = Typist(), Document()
    first = ann.write("hello")
    state_vector = ann.doc.get_state()
    second = ann.write(" world")
    apply(document, ann.doc.get_update())
    assert document.state_vector() == ann.doc.get_state()
    assert document.diff(parse_state_vector(state_vector)) == second
    assert text_of(first, second) == text_of(document.diff({}))


def test_out_of_order_update_is_buffered_until_the_preceding_update_arrives() -> None:
    ann, document = Typist(), Document()
    first, second = ann.write("a"), ann.write("b")
    assert apply(document, second) == Change(b"", [second])
    assert apply(document, second) == Change(b"", [])
    assert document.state_vector() == b"\0"
    assert text_of(apply(document, first).integrated) == "ab"
    assert document.pending == set()


def test_yjs_nesting_limit_cannot_be_bypassed_by_sending_several_updates() -> None:
    document, chain = Document(), nested_types(DEPTH_MAX + 2)
    apply(document, update_of(*chain[:500]))
    before = document.diff({})
    with pytest.raises(MalformedError, match="nested"):
        apply(document, update_of(*chain[500:], clock=500, deleted=deletion(1, 0, 1)))
    assert document.diff({}) == before


def test_out_of_order_yjs_items_beyond_the_nesting_limit_are_dropped_when_their_parent_arrives() -> None:
    document, chain = Document(), nested_types(3 * DEPTH_MAX)
    assert apply(document, update_of(*chain[1:], clock=1)).integrated == b""
    assert apply(document, update_of(chain[0])).integrated == update_of(*chain[: DEPTH_MAX + 1])
    assert document.pending == set()


def test_buffered_update_stays_buffered_if_applying_its_predecessor_is_rolled_back() -> None:
    ann, document = Typist(), Document()
    first, second = ann.write("a"), ann.write("b")
    apply(document, second)
    with contextlib.suppress(KeyError), document.applying(parse_update(first)):
        raise KeyError
    assert (document.diff({}), document.pending) == (b"\0\0", {second})
    assert text_of(apply(document, first).integrated) == "ab"


def test_buffered_out_of_order_update_that_overlaps_applied_content_does_not_prevent_compaction() -> None:
    document, pending = Document(), update_of(b"\x84\2\0" + block(b"x"), TEXT)
    apply(document, pending)
    apply(document, update_of(b"\0\1"))
    assert compact(document, 1000).document.pending == {pending}


def test_compaction_joins_keystrokes_and_removes_deleted_text() -> None:
    ann, document = Typist(), Document()
    for update in [*map(ann.write, "a secret text"), ann.delete(2, 9)]:
        apply(document, update)
    assert compact(document, 1000).snapshot == ann.doc.get_update()


def test_compaction_garbage_collects_the_content_of_deleted_yjs_containers() -> None:
    document = Document()
    apply(document, update_of(*nested_types(100), deleted=deletion(1, 0, 100)))
    assert compact(document, 1000).snapshot == update_of(
        b"\1" + IN_ROOT + b"\1", b"\0\x63", deleted=deletion(1, 0, 100)
    )


def test_compaction_leaves_the_document_unchanged_if_a_yjs_items_neighbors_have_different_parents() -> None:
    document, between_two_types = Document(), b"\xc4\1\2\1\1" + block(b"x")
    update = update_of(*nested_types(2), TEXT, between_two_types, deleted=deletion(1, 0, 1))
    apply(document, update)
    assert compact(document, 1000).snapshot == update


def test_compaction_leaves_the_document_unchanged_if_tombstones_would_exceed_the_size_limit() -> None:
    document, every_other = Document(), b"".join(bytes((clock, 1)) for clock in range(0, 100, 2))
    update = update_of(b"\4" + IN_ROOT + block(b"x" * 100), deleted=b"\1\1\x32" + every_other)
    apply(document, update)
    assert compact(document, len(update)).snapshot == update


LONG_UPDATES = {
    "structs": update_of(*[b"\0\1"] * 2000),
    "values": update_of(b"\x08" + IN_ROOT + b"\1\x75" + number(2000) + b"\x7e" * 2000),
    "JSON": update_of(b"\5" + IN_ROOT + block(json.dumps([0] * 2000).encode())),
    "JSON string": update_of(b"\5" + IN_ROOT + block(json.dumps("\n" * 100_000).encode())),
    "JSON key": update_of(b"\5" + IN_ROOT + block(json.dumps({"\n" * 100_000: 0}).encode())),
    "deletions": b"\0\1\1" + number(2000) + b"".join(number(2 * clock) + b"\1" for clock in range(2000)),
}


@pytest.mark.parametrize("name", LONG_UPDATES)
def test_other_greenlets_run_while_a_long_update_is_parsed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_slice, "_slice_end", 0.0)
    other = gevent.spawn(lambda: None)
    parse_update(LONG_UPDATES[name])
    assert other.ready()
