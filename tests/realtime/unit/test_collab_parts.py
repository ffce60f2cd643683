"""Live collaboration in parts: messages, who is there, who may come in, and the limits of documents."""

import json
import os
import time
from pathlib import Path
from typing import Any

import pytest
from pycrdt import Doc, Text

from fastcore_services.realtime.collab import library
from fastcore_services.realtime.collab.awareness import SILENT_SECONDS, Awareness, Entry, message, read_entries
from fastcore_services.realtime.collab.library import Library, Written
from fastcore_services.realtime.collab.protocol import (
    AWARENESS,
    QUERY_AWARENESS,
    STEP1,
    SYNC,
    UPDATE,
    Malformed,
    Message,
    awareness_message,
    number,
    read_messages,
    sync_message,
)
from fastcore_services.realtime.collab.store import Full
from fastcore_services.realtime.config import load_settings
from fastcore_services.realtime.config_collab import Collab, CollabLimits
from fastcore_services.realtime.core import permits

# --- messages ---------------------------------------------------------------------------------------------------------


def test_one_websocket_message_may_hold_several() -> None:
    long = b"x" * 300
    data = sync_message(STEP1, b"\0") + awareness_message([b"a", b"b"]) + b"\x03" + sync_message(UPDATE, long)
    assert list(read_messages(data)) == [
        Message(SYNC, STEP1, b"\0"),
        Message(AWARENESS, 0, b"\x02ab"),
        Message(QUERY_AWARENESS, 0, b""),
        Message(SYNC, UPDATE, long),
    ]


@pytest.mark.parametrize(
    "data",
    [
        b"\0",
        b"\0\0",
        b"\0\3\0",
        b"\0\2\5abc",
        b"\2\0\0",  # only servers deny
        b"\4",
        b"\0\2" + b"\xff" * 7 + b"\x01",  # 2**49 and more bytes
        b"\xff" * 20,
    ],
)
def test_what_is_no_message_is_refused(data: bytes) -> None:
    with pytest.raises(Malformed):
        list(read_messages(data))


def test_numbers_are_those_of_javascript() -> None:
    for value in (0, 127, 128, 2**32, 2**53 - 1):
        assert read_entries(b"\1" + number(value) + b"\0\0")[0].person == value
    with pytest.raises(Malformed):
        read_entries(b"\1" + number(2**53) + b"\0\0")


# --- who is there -----------------------------------------------------------------------------------------------------

DAY = 24 * 3600
ANN, BOB = "Ann's editor", "Bob's editor"


def test_what_editors_repeat_is_no_news() -> None:
    awareness = Awareness(1000)
    ann = Entry(1, 1, b'{"name":"Ann"}')
    assert awareness.hear([ann], ANN, 0, is_first=True) == [ann]
    assert awareness.hear([ann], BOB, 0) == []
    assert awareness.hear([ann], None, 0) == []
    assert awareness.names(ANN) == [1]
    assert awareness.leave(ANN) == [Entry(1, 1, b"null")]
    assert awareness.hear([ann, Entry(1, 1, b"null")], BOB, 0) == []  # late
    assert awareness.present(0) == []


def test_who_is_back_on_a_new_connection_does_not_go_with_the_old_one() -> None:
    awareness = Awareness(1000)
    ann = Entry(1, 7, b"{}")
    awareness.hear([ann], "old", 0, is_first=True)
    awareness.hear([ann], "new", 0, is_first=True)
    assert awareness.leave("old") == []
    assert awareness.present_here(0) == [ann]
    awareness.hear([Entry(1, 8, b"{}")], None, 0)  # and now he is with another worker
    assert awareness.leave("new") == []
    assert awareness.present_here(0) == []


def test_who_says_nothing_for_long_is_forgotten() -> None:
    awareness = Awareness(1000)
    awareness.hear([Entry(1, 1, b"{}")], None, 0)
    assert len(awareness.present(SILENT_SECONDS)) == 1
    assert awareness.present(SILENT_SECONDS + 1) == []


@pytest.mark.parametrize("state", [b"{", b"", b'"\xff"', b'"' + b"x" * 1000 + b'"', b"[" * 900])
def test_awareness_that_would_break_other_editors_is_refused(state: bytes) -> None:
    with pytest.raises(Malformed):
        Awareness(1000).hear([Entry(1, 1, state)], ANN, 0)


def test_an_editor_speaks_for_few() -> None:
    awareness = Awareness(1000)
    entries = [Entry(person, 1, b"{}") for person in range(1000)]
    assert len(awareness.hear(read_entries(next(read_messages(message(entries))).body), ANN, 0)) == 64


# --- who may come in --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("claim", "room", "access"),
    [
        (None, "notes", "read"),
        (["notes"], "notes", "write"),
        (["notes"], "other", "read"),
        ({"team/*": "read", "team/own": "write"}, "team/own", "write"),
        ({"team/*": "write", "*": "none"}, "team/a/b", "write"),
        ({"team/*": "write", "*": "none"}, "team", "none"),
    ],
)
def test_tokens_say_who_may_write_where(claim: Any, room: str, access: str) -> None:
    permit = permits.by_token({"sub": "42", "exp": 99, "collab": claim}, room, "read")
    assert permit == (access, "42", 99)


@pytest.mark.parametrize("claim", ["notes", 7, {"notes": "own"}, {"notes": ["write"]}])
def test_claims_that_make_no_sense_let_nobody_in(claim: Any) -> None:
    with pytest.raises(ValueError, match=r"none of|list of rooms"):
        permits.by_token({"collab": claim}, "notes", "write")


def test_settings_that_cannot_work_say_why(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    text = f"memory: {{ring: 1MB}}\ncollab: {{folder: {tmp_path}/file, anonymous: read}}"
    problems = [str(problem) for problem in load_settings(text=text, environ={}).problems]
    for words in ("is no directory", "anonymous: true", "an eighth of memory.ring"):
        assert any(words in problem for problem in problems), problems


# --- documents --------------------------------------------------------------------------------------------------------


class Writer:
    def __init__(self) -> None:
        self.doc: Doc[Text] = Doc()
        self.updates: list[bytes] = []
        self._subscription = self.doc.observe(lambda event: self.updates.append(event.update))
        self.text = self.doc.get("text", type=Text)

    def write(self, words: str) -> bytes:
        self.text += words
        return self.updates[-1]


def text_in(documents: Library, room: str = "room") -> str:
    doc: Doc[Text] = Doc()
    doc.apply_update(documents.missing(room, b"\0")[1])
    return str(doc.get("text", type=Text))


def settings(folder: Path, **limits: int) -> Collab:
    return Collab(folder=str(folder), limits=CollabLimits().model_copy(update=limits))


def test_an_update_that_comes_too_early_outlives_folding(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(library, "FOLD_UPDATES", 2)
    ann, bob = Writer(), Writer()
    first, second = ann.write("a"), ann.write("b")
    documents = Library(settings(tmp_path))
    documents.take([Written("room", second)])
    for letter in "12345":
        documents.take([Written("room", bob.write(letter))])
    documents.close()
    documents = Library(settings(tmp_path))
    assert text_in(documents) == "12345"
    documents.take([Written("room", first)])
    assert text_in(documents) in ("ab12345", "12345ab")
    documents.close()


def test_who_joins_between_two_updates_out_of_order_has_both(tmp_path: Path) -> None:
    ann = Writer()
    first, second = ann.write("a"), ann.write("b")
    documents = Library(settings(tmp_path))
    documents.take([Written("room", second)])
    newcomer: Doc[Text] = Doc()
    newcomer.apply_update(documents.missing("room", b"\0")[1])
    newcomer.apply_update(first)
    assert str(newcomer.get("text", type=Text)) == "ab"
    documents.close()


def test_what_a_killed_worker_told_nobody_is_told_by_the_next(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ann = Writer()
    documents = Library(settings(tmp_path))
    documents.take([Written("room", ann.write("a"))])
    documents.take([Written("room", ann.write("b")), Written("other", ann.write("c"))])
    documents.close()
    monkeypatch.setattr(os, "getpid", lambda: 1)
    documents = Library(settings(tmp_path))
    last, untold = documents.untold()
    assert untold == [Written("room", ann.updates[-2]), Written("other", ann.updates[-1])]  # "a" was told before
    monkeypatch.setattr(library, "FOLD_UPDATES", 1)
    documents.take([Written("room", ann.write("d"))])
    documents.told(last)
    ((room, update),) = documents.untold()[1]
    assert (room, update) == ("room", documents.missing("room", b"\0")[1])  # it has been folded: all of it
    documents.close()


def test_a_full_document_takes_only_deletions(tmp_path: Path) -> None:
    ann = Writer()
    documents = Library(settings(tmp_path, document=2000))
    assert documents.take([Written("room", ann.write("a" * 1500))]) == [ann.updates[-1]]
    (refused,) = documents.take([Written("room", Writer().write("b" * 600))])
    assert isinstance(refused, Full) and refused.limit == "document"
    assert text_in(documents) == "a" * 1500
    del ann.text[0:1400]
    assert documents.take([Written("room", ann.updates[-1])]) == [ann.updates[-1]]
    assert documents.take([Written("room", ann.write("b" * 600))]) == [ann.updates[-1]]  # folding makes room
    assert text_in(documents) == "a" * 100 + "b" * 600
    documents.close()


def test_there_are_only_so_many_documents(tmp_path: Path) -> None:
    ann = Writer()
    documents = Library(settings(tmp_path, rooms=1))
    update = ann.write("a")
    kept, refused, again = documents.take([Written("one", update), Written("two", update), Written("one", update)])
    assert (kept, again) == (update, b"")
    assert isinstance(refused, Full) and refused.limit == "rooms"
    assert (text_in(documents, "one"), text_in(documents, "two")) == ("a", "")
    documents.close()


def test_documents_that_nobody_uses_are_forgotten(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now = [0.0]
    monkeypatch.setattr(time, "time", lambda: now[0])
    documents = Library(settings(tmp_path).model_copy(update={"keep": 1000 * 1000 * DAY}))
    documents.take([Written(room, Writer().write(room)) for room in ("read", "open", "left")])
    for day in range(1, 2001):
        now[0] = day * DAY
        documents.care(["open"])
        if day == 999:
            documents.missing("read", b"\0")
        if day == 1500:
            assert [name for name, _, _ in documents.listing("", "", 10)] == ["open", "read"]
    assert [name for name, _, _ in documents.listing("", "", 10)] == ["open"]
    assert (text_in(documents, "left"), text_in(documents, "open")) == ("", "open")
    documents.close()


def test_hostile_updates_are_refused_and_do_no_harm(tmp_path: Path) -> None:
    """Good ones with a byte changed: some are no updates, others fit nowhere. (One that makes the library panic is among
    the integration tests.)"""
    ann = Writer()
    documents = Library(settings(tmp_path))
    good = ann.write("hello")
    documents.take([Written("room", good)])
    spoilt = [good[:at] + bytes([value]) + good[at + 1 :] for at in range(len(good)) for value in (0, 1, 4, 127, 255)]
    outcomes = documents.take([Written("room", update) for update in [*spoilt, ann.write("!")]])
    assert sum(isinstance(outcome, Malformed) for outcome in outcomes) > 10
    assert outcomes[-1] == ann.updates[-1]
    assert "hello!" in text_in(documents)
    documents.close()


def test_departed_awareness_ids_count_towards_the_limit_until_they_expire() -> None:
    awareness = Awareness(1000)
    entries = [Entry(person, 1, state) for person in range(1000) for state in (b"{}", b"null")]
    assert len(awareness.hear(entries, ANN, 0)) == 2 * 64
    awareness.expire(SILENT_SECONDS + 1)
    assert awareness.hear([Entry(5000, 1, b"{}")], ANN, SILENT_SECONDS + 1)


def test_json_of_awareness_is_passed_on_as_it_came() -> None:
    state = json.dumps({"name": "Zoë 😀"}, ensure_ascii=False).encode()
    (heard,) = Awareness(1000).hear([Entry(1, 1, state)], ANN, 0)
    assert read_entries(next(read_messages(message([heard]))).body) == [Entry(1, 1, state)]
