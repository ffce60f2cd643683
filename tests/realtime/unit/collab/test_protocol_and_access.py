"""Live collaboration in parts: messages, awareness, permissions and settings."""

import json
from pathlib import Path
from typing import Any

import pytest

from fastcore_services.realtime.collab.awareness import (
    SILENT_SECONDS,
    Awareness,
    Entry,
    message,
    read_editor_entries,
    read_entries,
)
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
from fastcore_services.realtime.config.settings import load_settings
from fastcore_services.realtime.core import room_access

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


def editor_entries(*entries: Entry) -> list[Entry]:
    return read_editor_entries(next(read_messages(message(entries))).body)


@pytest.mark.parametrize(
    "state",
    [b"{", b"", b'"\xff"', b'"' + b"x" * 3000 + b'"', b"[" * 1002 + b"]" * 1002],
    ids=["truncated", "empty", "encoding", "long", "deep"],
)
def test_invalid_awareness_state_rejects_the_whole_update(state: bytes) -> None:
    awareness = Awareness(3000)
    with pytest.raises(Malformed):
        awareness.hear(editor_entries(Entry(1, 1, b"{}"), Entry(2, 1, state)), ANN, 0)
    assert awareness.present(0) == []


def test_editor_cannot_provoke_another_into_an_invalid_awareness_update() -> None:
    awareness = Awareness(64)
    state = b"[" + b"1e20," * 10 + b"0]"
    assert awareness.hear(editor_entries(Entry(1, 1, state)), ANN, 0)
    echo = Entry(1, 1, state.replace(b"1e20", b"1" + b"0" * 20))  # As JSON.stringify formats it.
    assert awareness.hear(editor_entries(echo), BOB, 0) == []
    assert editor_entries(Entry(1, 2**53 - 1, b"null")) == []  # The owner would respond with an invalid number.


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
    permit = room_access.by_token({"sub": "42", "exp": 99, "collab": claim}, room, "read")
    assert permit == (access, "42", 99)


@pytest.mark.parametrize("claim", ["notes", 7, {"notes": "own"}, {"notes": ["write"]}])
def test_claims_that_make_no_sense_let_nobody_in(claim: Any) -> None:
    with pytest.raises(ValueError, match=r"none of|list of rooms"):
        room_access.by_token({"collab": claim}, "notes", "write")


def test_settings_that_cannot_work_say_why(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    text = f"memory: {{ring: 1MB}}\ncollab: {{folder: {tmp_path}/file, anonymous: read}}"
    problems = [str(problem) for problem in load_settings(text=text, environ={}).problems]
    for words in ("is no directory", "anonymous: true", "an eighth of memory.ring"):
        assert any(words in problem for problem in problems), problems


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
