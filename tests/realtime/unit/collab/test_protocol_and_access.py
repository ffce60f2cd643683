"""Yjs message parsing, awareness, room permissions and collab settings."""

import json
from pathlib import Path
from typing import Any

import pytest

from fastcore._internal.yjs import MalformedError, number
from fastcore_services.realtime.collab.awareness import (
    STATE_TTL_SECONDS,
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
    Message,
    awareness_message,
    read_messages,
    sync_message,
)
from fastcore_services.realtime.collab.room_manager import INITIAL_SYNC_BYTES
from fastcore_services.realtime.config.settings import load_settings
from fastcore_services.realtime.core import room_access

# --- messages ---


def test_websocket_message_can_contain_several_yjs_messages() -> None:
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
        b"\2\0\0",  # Only the server may send auth messages.
        b"\4",
        b"\0\2" + b"\xff" * 7 + b"\x01",  # A length of more than 2**49 bytes.
        b"\xff" * 20,
    ],
)
def test_malformed_yjs_message_is_rejected(data: bytes) -> None:
    with pytest.raises(MalformedError):
        list(read_messages(data))


def test_varints_are_limited_to_javascript_safe_integers() -> None:
    for value in (0, 127, 128, 2**32, 2**53 - 1):
        assert read_entries(b"\1" + number(value) + b"\0\0")[0].client_id == value
    with pytest.raises(MalformedError):
        read_entries(b"\1" + number(2**53) + b"\0\0")


# --- awareness ---

ANN = "Ann's editor"
BOB = "Bob's editor"


def test_awareness_state_echoed_back_by_another_editor_is_ignored() -> None:
    awareness = Awareness(1000)
    ann = Entry(1, 1, b'{"name":"Ann"}')
    assert awareness.apply([ann], ANN, 0, is_first=True) == [ann]
    assert awareness.apply([ann], BOB, 0) == []
    assert awareness.apply([ann], None, 0) == []
    assert awareness.client_ids(ANN) == [1]
    assert awareness.leave(ANN) == [Entry(1, 1, b"null")]
    assert awareness.apply([ann, Entry(1, 1, b"null")], BOB, 0) == []  # Echoes that arrive after Ann has left.
    assert awareness.present(0) == []


def test_closing_old_connection_keeps_awareness_of_reconnected_client() -> None:
    awareness = Awareness(1000)
    ann = Entry(1, 7, b"{}")
    awareness.apply([ann], "old", 0, is_first=True)
    awareness.apply([ann], "new", 0, is_first=True)
    assert awareness.leave("old") == []
    assert awareness.present_locally(0) == [ann]
    awareness.apply([Entry(1, 8, b"{}")], None, 0)  # The client has moved to another worker.
    assert awareness.leave("new") == []
    assert awareness.present_locally(0) == []


def test_awareness_state_expires_unless_renewed() -> None:
    awareness = Awareness(1000)
    awareness.apply([Entry(1, 1, b"{}")], None, 0)
    assert len(awareness.present(STATE_TTL_SECONDS)) == 1
    assert awareness.present(STATE_TTL_SECONDS + 1) == []


def editor_entries(*entries: Entry) -> list[Entry]:
    return read_editor_entries(next(read_messages(message(entries))).body)


@pytest.mark.parametrize(
    "state",
    [b"{", b"", b'"\xff"', b"[" * 1002 + b"]" * 1002],
    ids=["truncated", "empty", "encoding", "deep"],
)
def test_invalid_awareness_state_rejects_the_whole_update(state: bytes) -> None:
    awareness = Awareness(3000)
    with pytest.raises(MalformedError):
        awareness.apply(editor_entries(Entry(1, 1, b"{}"), Entry(2, 1, state)), ANN, 0)
    assert awareness.present(0) == []


def test_oversized_awareness_state_is_dropped_without_the_others() -> None:
    small = Entry(1, 1, b"{}")
    large = Entry(2, 1, b'"' + b"x" * 3000 + b'"')
    assert Awareness(3000).drop_oversized(editor_entries(small, large)) == [small]


def test_crafted_awareness_state_cannot_trick_another_editor_into_sending_an_invalid_update() -> None:
    awareness = Awareness(64)
    state = b"[" + b"1e20," * 10 + b"0]"
    assert awareness.apply(editor_entries(Entry(1, 1, state)), ANN, 0)
    echo = Entry(1, 1, state.replace(b"1e20", b"1" + b"0" * 20))  # As JSON.stringify formats it.
    assert awareness.apply(editor_entries(echo), BOB, 0) == []
    assert editor_entries(Entry(1, 2**53 - 1, b"null")) == []  # The owner would respond with an invalid number.


def test_awareness_client_ids_per_connection_are_limited() -> None:
    awareness = Awareness(1000)
    entries = [Entry(client_id, 1, b"{}") for client_id in range(1000)]
    assert len(awareness.apply(read_entries(next(read_messages(message(entries))).body), ANN, 0)) == 64


def test_editor_can_report_that_all_awareness_states_of_a_room_have_expired() -> None:
    """y-websocket does that in one message, which must not get it disconnected."""
    awareness = Awareness(1000)
    accepted = awareness.apply([Entry(client_id, 1, b"{}") for client_id in range(11_000)], None, 0)
    assert editor_entries(*(entry._replace(state=b"null") for entry in accepted))
    assert awareness.apply([Entry(0, 2, b"{}")], None, 0)  # A full room still accepts changes.


def test_awareness_states_fit_again_after_others_shrink_leave_or_expire() -> None:
    awareness = Awareness(1000, 1500)
    large = b'"%s"' % (b"x" * 900)
    assert awareness.apply([Entry(1, 1, large), Entry(2, 1, large)], ANN, 0) == [Entry(1, 1, large)]
    assert awareness.apply([Entry(1, 2, large)], ANN, 0)
    assert len(awareness.apply([Entry(1, 3, b"{}"), Entry(2, 1, large)], ANN, 0)) == 2
    assert not awareness.apply([Entry(1, 4, large)], ANN, 0)
    awareness.leave(ANN)
    assert awareness.apply([Entry(3, 1, large)], None, 0)
    awareness.expire(60)
    assert awareness.apply([Entry(4, 1, large), Entry(5, 1, large)], None, 60) == [Entry(4, 1, large)]


@pytest.mark.parametrize("are_ids_taken", [False, True])
def test_one_connection_cannot_fill_the_space_for_awareness_states(are_ids_taken: bool) -> None:
    awareness = Awareness(16 << 10)
    large = b'"%s"' % (b"x" * 16_300)
    if are_ids_taken:
        awareness.apply([Entry(client_id, 1, b"{}") for client_id in range(64)], None, 0)
    for now, clock in ((0, 2), (0, 3), (60, 4)):
        awareness.expire(now)
        assert len(awareness.apply([Entry(client_id, clock, large) for client_id in range(64)], ANN, now)) == 4
    assert awareness.apply([Entry(100, 1, large)], BOB, 60)
    assert awareness.apply([Entry(101, 1, large)], ANN, 60, own_id=101)


def test_joining_editor_gets_only_as_many_awareness_states_as_fit_in_its_output_queue() -> None:
    awareness = Awareness(16 << 10, 32 << 20)
    small = Entry(1000, 1, b"{}")
    large = b'"%s"' % (b"x" * 16_000)
    for entry in [*(Entry(client_id, 1, large) for client_id in range(1000)), small]:
        awareness.apply([entry], object(), 0)
    for entries in (awareness.present(0), awareness.present_locally(0)):
        assert small in entries and len(message(entries)) < INITIAL_SYNC_BYTES


# --- permissions and settings ---


@pytest.mark.parametrize(
    ("claim", "room", "access"),
    [
        (None, "notes", "read"),
        (["notes"], "notes", "write"),
        (["notes"], "other", "read"),
        (["notes"], "notes-of-others", "read"),
        ({"team/*": "read", "team/own": "write"}, "team/own", "write"),
        ({"team/*": "write", "*": "none"}, "team/a/b", "write"),
        ({"team/*": "write", "*": "none"}, "team", "none"),
    ],
)
def test_collab_claim_in_the_jwt_determines_which_rooms_an_editor_may_access(
    claim: Any, room: str, access: str
) -> None:
    permit = room_access.from_token({"sub": "42", "exp": 99, "collab": claim}, room, "read", "none")
    assert permit == (access, "42", 99)


@pytest.mark.parametrize("claim", ["notes", 7, {"notes": "own"}, {"notes": ["write"]}])
def test_malformed_collab_claim_is_rejected(claim: Any) -> None:
    with pytest.raises(ValueError, match=r"must be one of|list of rooms"):
        room_access.from_token({"collab": claim}, "notes", "write", "write")


def test_invalid_collab_settings_are_reported(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    text = f"memory: {{ring: 512KB}}\ncollab: {{directory: {tmp_path}/file, anonymous: read}}"
    problems = [str(problem) for problem in load_settings(text=text, environ={}).problems]
    for words in ("is not a directory", "anonymous: true", "memory.ring of at least"):
        assert any(words in problem for problem in problems), problems


def test_removed_awareness_states_count_toward_the_connections_client_id_limit_until_they_expire() -> None:
    awareness = Awareness(1000)
    entries = [Entry(client_id, 1, state) for client_id in range(1000) for state in (b"{}", b"null")]
    assert len(awareness.apply(entries, ANN, 0)) == 2 * 64
    awareness.expire(STATE_TTL_SECONDS + 1)
    assert awareness.apply([Entry(5000, 1, b"{}")], ANN, STATE_TTL_SECONDS + 1)


def test_awareness_json_is_relayed_unchanged() -> None:
    state = json.dumps({"name": "Zoë 😀"}, ensure_ascii=False).encode()
    (applied,) = Awareness(1000).apply([Entry(1, 1, state)], ANN, 0)
    assert read_entries(next(read_messages(message([applied]))).body) == [Entry(1, 1, state)]
