"""Live collaboration with editors nobody here wrote: npm's y-websocket and yjs, each in a process of its own."""

import base64
import contextlib
import fcntl
import itertools
import os
import signal
import socket
import sqlite3
import struct
import termios
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import jwt
import pytest
from pycrdt import Doc, Text
from websockets.exceptions import ConnectionClosed
from websockets.frames import Frame, Opcode
from websockets.sync.client import ClientConnection, connect

from fastcore_services.realtime.collab.protocol import (
    LIFE_SIGN,
    STEP1,
    STEP2,
    UPDATE,
    awareness_message,
    block,
    denial,
    number,
    sync_message,
)
from fastcore_services.realtime.collab.room_locks import RoomLocks
from tests.support.endurance import SOAK_SECONDS, SOAK_TIMEOUT
from tests.support.realtime.process import RealtimeProcess
from tests.support.realtime.webhook_backend import Operator
from tests.support.realtime.yjs_editor import Editor
from tests.support.realtime.yjs_updates import IN_ROOT, Typist, deletion, nested_types, nested_value, text_of, update_of
from tests.support.waiting import SECONDS, eventually

SECRET = "a secret of thirty-two characters"
Start = Callable[..., RealtimeProcess]


@pytest.fixture(scope="module")
def start(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Start]:
    with contextlib.ExitStack() as held:

        def start(settings: str = "", **options: Any) -> RealtimeProcess:
            """settings: more of those under `collab`."""
            folder = tmp_path_factory.mktemp("collab")
            text = (
                f"anonymous: true\ntokens: {{keys: [{{alg: HS256, env: SECRET}}]}}\n"
                f"collab:\n  folder: {folder}/documents\n  anonymous: write\n{settings}"
            )
            running = RealtimeProcess(folder, text, environment={"SECRET": SECRET}, **options)
            held.callback(running.stop)
            return running

        yield start


@pytest.fixture(scope="module")
def backend(start: Start) -> RealtimeProcess:
    return start("  limits: {document: 64k, awareness: 1k, editors: 12, room_bytes: 40}\n")


@pytest.fixture(scope="module")
def spacious(start: Start) -> RealtimeProcess:
    """With the limits that everybody has."""
    return start()


def receive(connection: ClientConnection) -> str | bytes:
    """Return the next message other than the keepalive, which the server can send at any moment."""
    while (message := connection.recv(SECONDS)) == LIFE_SIGN:
        pass
    return message


def url(backend: RealtimeProcess) -> str:
    return f"ws://127.0.0.1:{backend.port}/collab"


def token(**claims: Any) -> str:
    return jwt.encode(claims, SECRET, "HS256")


@contextlib.contextmanager
def editors(backend: RealtimeProcess, room: str, count: int) -> Iterator[list[Editor]]:
    with contextlib.ExitStack() as held:
        made = [held.enter_context(Editor(url(backend), room)) for _ in range(count)]
        for editor in made:
            editor.wait("sync", True)
        yield made


def converged(everybody: Sequence[Editor]) -> str:
    """The text, once all have the same."""

    def same() -> tuple[str] | None:
        texts = {editor.text for editor in everybody}
        return (texts.pop(),) if len(texts) == 1 else None

    (text,) = eventually(same, "the same text everywhere")
    assert not any(editor.do("pending") for editor in everybody)
    return text


@SOAK_TIMEOUT
def test_editors_who_type_through_cuts_and_deaths_have_the_same_text_in_the_end(spacious: RealtimeProcess) -> None:
    with editors(spacious, "soak", 3) as everybody:
        for editor in everybody:
            editor.do("type", 20)
        end, turn = time.monotonic() + SOAK_SECONDS, 0
        while time.monotonic() < end:
            time.sleep(0.2)
            everybody[turn % 3].do("cut")
            turn += 1
            if turn % 50 == 10:
                os.kill(min(spacious.workers()), signal.SIGKILL)
        for editor in everybody:
            editor.do("rest")
            assert not any(event == "closed" for event, _ in editor.events)
        text = converged(everybody)
    with editors(spacious, "soak", 1) as (newcomer,):
        assert newcomer.text == text


def test_what_was_written_outlives_the_whole_server(spacious: RealtimeProcess) -> None:
    with editors(spacious, "life", 2) as (ann, bob):
        ann.do("insert", 0, "héllo 😀")
        eventually(lambda: bob.text == "héllo 😀", "what Ann wrote")
    spacious.kill()
    spacious.start()
    with editors(spacious, "life", 1) as (newcomer,):
        assert newcomer.text == "héllo 😀"


def test_a_reload_moves_editors_to_the_new_workers(spacious: RealtimeProcess) -> None:
    before = spacious.workers()
    with editors(spacious, "reload", 2) as everybody:
        os.kill(spacious.process.pid, signal.SIGHUP)
        for editor in everybody:
            editor.wait("status", {"status": "disconnected"})
            editor.do("insert", 0, "still here ")
            editor.wait("sync", True)
        eventually(lambda: converged(everybody) == "still here " * 2, "each has the other's")  # alike before that, too
        eventually(lambda: not before & spacious.workers(), "the old ones gone")


def test_editors_of_all_workers_see_who_is_there_and_who_has_gone(backend: RealtimeProcess) -> None:
    with editors(backend, "cursors", 5) as everybody:
        names = {str(editor.do("id")): {"name": f"editor {at}", "at": at} for at, editor in enumerate(everybody)}
        for editor, state in zip(everybody, names.values(), strict=True):
            editor.do("say", state)
        for editor in everybody:
            eventually(lambda editor=editor: editor.do("people") == names, "all names and cursors")
        with editors(backend, "cursors", 1) as (newcomer,):
            eventually(lambda: names.items() <= newcomer.do("people").items(), "those who were there before")
        gone = everybody.pop()
        del names[str(gone.do("id"))]
        gone.close()
        for editor in everybody:
            eventually(lambda editor=editor: editor.do("people") == names, "one less")


def test_who_comes_back_brings_what_he_wrote_meanwhile(backend: RealtimeProcess) -> None:
    with editors(backend, "train", 2) as (ann, bob):
        ann.do("disconnect")
        ann.do("insert", 0, "tunnel")
        bob.do("insert", 0, "office")
        ann.do("connect")
        assert converged([ann, bob]) in ("tunneloffice", "officetunnel")


def test_updates_are_stored_if_the_editor_exits_right_after_sending_them(backend: RealtimeProcess) -> None:
    ann = Typist()
    frames = [Frame(Opcode.BINARY, sync_message(UPDATE, ann.write("x"))).serialize(mask=True) for _ in range(200)]
    with connect(f"{url(backend)}/exit") as editor:
        editor.send(awareness_message([b"\1\1\2{}"]))  # Stops keepalives, which would reset the closed socket early.
        receive(editor)
        editor.socket.sendall(b"".join(frames))
        editor.socket.shutdown(socket.SHUT_RDWR)
    eventually(
        lambda: text_of(base64.b64decode(backend.api("collab_read", room="exit")["update"])) == "x" * 200, "all updates"
    )


@contextlib.contextmanager
def writes_blocked(backend: RealtimeProcess, room: str) -> Iterator[None]:
    with contextlib.closing(RoomLocks(str(backend.file.parent / "documents"))) as locks, locks.holding(room):
        yield


@contextlib.contextmanager
def paused_editor(backend: RealtimeProcess, room: str) -> Iterator[socket.socket]:
    """Send "first last" in more messages than an inbox holds. Writes to the room must be blocked."""
    ann = Typist()
    updates = [ann.write("first"), *[b"\0\0"] * 5000, ann.write(" last")]
    frames = [Frame(Opcode.BINARY, sync_message(UPDATE, update)).serialize(mask=True) for update in updates]
    with socket.create_connection(("127.0.0.1", backend.port), SECONDS) as editor:
        editor.sendall(
            b"GET /collab/%b HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n" % room.encode()
        )
        assert b" 101 " in editor.recv(4096)
        editor.sendall(b"".join(frames))
        eventually(lambda: fcntl.ioctl(editor, termios.TIOCOUTQ, bytes(4)) == bytes(4), "the server has acknowledged")
        yield editor


def test_updates_are_stored_if_a_paused_editor_resets_its_connection(backend: RealtimeProcess) -> None:
    with writes_blocked(backend, "reset"), paused_editor(backend, "reset") as editor:
        editor.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    eventually(
        lambda: text_of(base64.b64decode(backend.api("collab_read", room="reset")["update"])) == "first last",
        "all updates",
    )


@pytest.mark.full
def test_shutdown_stores_the_updates_of_a_paused_editor_that_has_exited(start: Start) -> None:
    backend = start("  limits: {document: 64k}\n", workers=1)
    with connect(f"{url(backend)}/other") as witness, writes_blocked(backend, "exited"):
        with paused_editor(backend, "exited"):
            pass
        backend.process.terminate()
        eventually(lambda: witness.close_code, "the editors are being disconnected")
    assert backend.process.wait(SECONDS) == 0
    backend.start()
    assert text_of(base64.b64decode(backend.api("collab_read", room="exited")["update"])) == "first last"


@pytest.mark.full
def test_long_messages_are_refused_temporarily_while_the_inboxes_are_full(start: Start) -> None:
    backend = start("  limits: {document: 128k}\n", workers=1)
    short, long = Typist().write("a"), update_of(b"\4" + IN_ROOT + block(b"x" * 120_000))
    with contextlib.ExitStack() as held:
        everybody = [held.enter_context(connect(f"{url(backend)}/flood")) for _ in range(40)]
        with writes_blocked(backend, "flood"):
            for editor in everybody:
                editor.send(sync_message(UPDATE, long))
            eventually(lambda: [editor.close_code for editor in everybody].count(4503) == 6, "34 messages fit")
            with connect(f"{url(backend)}/other") as other:
                other.send(sync_message(UPDATE, short))
                assert receive(other) == sync_message(UPDATE, short)
        for editor in everybody:
            if editor.close_code is None:
                editor.send(sync_message(STEP1, b"\0"))
                assert receive(editor) == sync_message(UPDATE, long)
                assert receive(editor)[:2] == bytes((0, STEP1))
    with connect(f"{url(backend)}/other") as other:
        other.send(sync_message(UPDATE, long))
        assert receive(other) == sync_message(UPDATE, long)


# --- who may do what --------------------------------------------------------------------------------------------------


def test_who_may_only_read_sees_all_and_changes_nothing(backend: RealtimeProcess) -> None:
    reader = Editor(url(backend), "minutes", token=token(sub="7", collab={"minutes": "read"}))
    with reader, editors(backend, "minutes", 1) as (writer,):
        reader.wait("sync", True)
        reader.do("insert", 0, "mine")
        assert "not write" in reader.wait("denied")
        writer.do("insert", 0, "ours")
        eventually(lambda: "ours" in reader.text, "what others write")
        reader.do("say", {"name": "Reader"})
        eventually(lambda: {"name": "Reader"} in writer.do("people").values(), "him")
        assert writer.text == "ours"


@pytest.mark.parametrize(
    ("room", "claims", "code"),
    [
        ("plans", {"collab": {"plans": "none"}}, 4403),
        ("plans", {"collab": ["notes"]}, 4403),
        ("plans", {"exp": 1}, 4401),
        ("plans", {"collab": "plans"}, 4401),
        ("p" * 41, {"collab": ["*"]}, 4414),
    ],
)
def test_who_may_not_come_in_is_told_and_stays_out(
    backend: RealtimeProcess, room: str, claims: dict[str, Any], code: int
) -> None:
    with Editor(url(backend), room, token=token(**claims)) as editor:
        assert "Permission denied" in editor.wait("denied")
        assert editor.wait("closed")["code"] == code


def test_a_token_that_ends_ends_the_editing(backend: RealtimeProcess) -> None:
    soon = int(time.time()) + 4  # The token must stay valid until the editor has started and synced.
    with Editor(url(backend), "short", token=token(exp=soon, collab=["short"])) as editor:
        editor.wait("sync", True)
        assert editor.wait("closed")["code"] == 4401
        assert time.time() >= soon


def test_a_webhook_decides_who_may_do_what(start: Start) -> None:
    operator = Operator()
    backend = start(f"webhooks: {{collab: '{operator.url}/collab'}}\n", workers=1)
    operator.says["/collab"] = {"result": {"access": "read"}}
    with Editor(url(backend), "plans", token=token(sub="7")) as reader:
        reader.wait("sync", True)
        reader.do("insert", 0, "mine")
        assert "not write" in reader.wait("denied")
    (_, question, _) = operator.asked.pop()
    assert (question["room"], question["user"], question["protocol"]) == ("plans", "7", "yjs")
    for answer, code in (
        ({"result": {"access": "none"}}, 4403),
        ({"error": {"code": 403, "message": "not today"}}, 4403),
        ({"error": {"code": 100, "message": "later", "temporary": True}}, 4503),
        ({"disconnect": {"code": 4999, "reason": "no"}}, 4403),
        (b"nonsense", 4503),
    ):
        operator.says["/collab"] = answer
        with connect(f"{url(backend)}/plans") as stranger, pytest.raises(ConnectionClosed) as closed:
            for _ in itertools.count():
                stranger.recv(SECONDS)
        assert closed.value.rcvd is not None and closed.value.rcvd.code == code
    operator.close()


def test_an_origin_that_may_not_connect_is_refused_at_the_handshake(backend: RealtimeProcess) -> None:
    with pytest.raises(Exception, match="403"), connect(f"{url(backend)}/room", origin="https://evil.example"):  # type: ignore[arg-type]
        pass


# --- what a backend does ----------------------------------------------------------------------------------------------


def test_a_backend_reads_writes_lists_and_removes_documents(backend: RealtimeProcess) -> None:
    with editors(backend, "api/one", 2) as everybody:
        everybody[0].do("insert", 0, "hello")
        converged(everybody)
        doc: Doc[Text] = Doc()
        doc.apply_update(base64.b64decode(backend.api("collab_read", room="api/one")["update"]))
        before = doc.get_state()
        doc.get("text", type=Text).insert(5, " world")
        update = base64.b64encode(doc.get_update(before)).decode()
        assert backend.api("collab_write", room="api/one", update=update) == {}
        eventually(lambda: {editor.text for editor in everybody} == {"hello world"}, "what the backend wrote")
        backend.api("collab_write", room="api/two", update=update)
        (one, two) = backend.api("collab_list", prefix="api/")["rooms"]
        assert (one["room"], two["room"]) == ("api/one", "api/two") and one["bytes"] > two["bytes"] > 0
        assert backend.api("collab_list", prefix="api/", after="api/one")["rooms"] == [two]
        backend.api("collab_remove", room="api/one")
        for editor in everybody:
            assert editor.wait("closed")["code"] == 4404
    with editors(backend, "api/one", 1) as (newcomer,):
        assert newcomer.text == ""
    for request in ({"room": "", "update": update}, {"room": "r", "update": "////"}, {"room": "r", "update": "?"}):
        with pytest.raises(OSError, match="bad request"):
            backend.api("collab_write", **request)


@pytest.mark.full
def test_large_document_opens_on_a_slow_connection(spacious: RealtimeProcess) -> None:
    """The state vector comes first and fills the socket, so the document has to be queued behind it."""
    clients, text = range(2**31 + 20_000, 2**31, -1), b"\4" + IN_ROOT + block(b"x" * 100)
    update = number(len(clients)) + b"".join(update_of(text, client=client)[1:-1] for client in clients) + b"\0"
    with connect(f"{url(spacious)}/slow", max_size=None) as author:
        author.send(sync_message(UPDATE, update))
        receive(author)
    with socket.socket() as narrow:
        narrow.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
        narrow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        narrow.connect(("127.0.0.1", spacious.port))
        with connect(f"{url(spacious)}/slow", sock=narrow, max_size=None) as editor:
            editor.send(sync_message(STEP1, b"\0"))
            assert receive(editor)[:2] == bytes((0, STEP1))
            assert receive(editor) == sync_message(STEP2, update)


def test_a_user_who_is_sent_away_stays_away(backend: RealtimeProcess) -> None:
    with Editor(url(backend), "away", token=token(sub="eve", collab=["away"])) as eve, editors(backend, "away", 1):
        eve.wait("sync", True)
        backend.api("disconnect", user="eve")
        assert eve.wait("closed")["code"] == 4403


# --- limits -----------------------------------------------------------------------------------------------------------


def test_a_full_document_closes_who_adds_to_it_and_takes_deletions(backend: RealtimeProcess) -> None:
    with editors(backend, "full", 3) as (ann, bob, eve):
        ann.do("insert", 0, "a" * 60_000)
        eventually(lambda: len(bob.text) == 60_000, "a long text")
        eve.do("insert", 0, "b" * 10_000)
        assert eve.wait("closed")["code"] == 4413
        bob.do("delete", 0, 59_000)
        eventually(lambda: len(ann.text) == 1000, "a short text")
        eve.do("connect")
        eventually(lambda: len(ann.text) == 11_000, "what had no room before")


def test_a_room_has_so_many_editors(backend: RealtimeProcess) -> None:
    """12 with each of two workers."""
    with contextlib.ExitStack() as held:
        everybody = [held.enter_context(connect(f"{url(backend)}/small")) for _ in range(25)]
        for editor in everybody:
            with contextlib.suppress(ConnectionClosed):
                editor.send(sync_message(STEP1, b"\0"))  # so that each hears something
        assert any(b"too many" in receive(editor) for editor in everybody)


# --- what no editor says ----------------------------------------------------------------------------------------------

HOSTILE = {
    "text": "hello",
    "empty sync": b"\0",
    "no such type": b"\x09",
    "cut short": sync_message(UPDATE, b"\0\0")[:-1],
    "no update": sync_message(UPDATE, b"\xff" * 40),
    "no state vector": sync_message(STEP1, b"\xff" * 40),
    "deep value": sync_message(UPDATE, update_of(nested_value(10_000))),
    "deep types": sync_message(UPDATE, update_of(*nested_types(10_000), deleted=deletion(1, 0, 1))),
    "reference to itself": sync_message(UPDATE, update_of(b"\x84\1\0\1a")),
    "a denial": denial("no"),
    "awareness that is no JSON": awareness_message([b"\1\1\1{"]),
    "awareness that is no UTF-8": awareness_message([b'\1\1\3"\xff"']),
    "long awareness": awareness_message([b"\1\1\xd2\x0f" + b'"' + b"x" * 2000 + b'"']),
}


@pytest.mark.parametrize("message", HOSTILE.values(), ids=HOSTILE)
def test_what_no_editor_says_closes_who_says_it(backend: RealtimeProcess, message: str | bytes) -> None:
    with connect(f"{url(backend)}/hostile") as witness, connect(f"{url(backend)}/hostile") as hostile:
        hostile.send(message)
        with pytest.raises(ConnectionClosed) as closed:
            for _ in itertools.count():
                hostile.recv(SECONDS)
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 4400
        witness.send(sync_message(STEP1, b"\0"))
        assert receive(witness)[:2] == bytes((0, STEP1))
        assert receive(witness) == sync_message(STEP2, b"\0\0")  # nothing of it was kept


def test_invalid_update_leaves_the_earlier_ones_in_place(backend: RealtimeProcess) -> None:
    workers = backend.workers()
    with connect(f"{url(backend)}/panic") as hostile:
        for update in ("01010100040101740361626300", "010001ffc401000101017800"):  # "abc", and a spoilt one
            hostile.send(sync_message(UPDATE, bytes.fromhex(update)))
        with pytest.raises(ConnectionClosed) as closed:
            for _ in itertools.count():
                hostile.recv(SECONDS)
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 4400
    with connect(f"{url(backend)}/panic") as witness:
        witness.send(sync_message(STEP1, b"\0"))
        assert receive(witness)[:2] == bytes((0, STEP1))
        assert b"abc" in receive(witness)
    assert backend.workers() == workers


OVERSIZED = {
    "nested value": lambda: sync_message(UPDATE, update_of(nested_value(100_000))),
    "nested types": lambda: sync_message(UPDATE, update_of(*nested_types(100_000), deleted=deletion(1, 0, 1))),
    "awareness entries": lambda: awareness_message([b"\1\1\2{}"] * 500_000),
    "state vector entries": lambda: sync_message(STEP1, number(500_000) + b"\1\1" * 500_000),
}


@pytest.mark.parametrize("name", OVERSIZED)
def test_oversized_structure_closes_only_its_sender(spacious: RealtimeProcess, name: str) -> None:
    workers, room, ann = spacious.workers(), f"{url(spacious)}/{name.replace(' ', '-')}", Typist()
    with connect(room) as witness, connect(room) as hostile:
        hostile.send(OVERSIZED[name]())
        with pytest.raises(ConnectionClosed) as closed:
            for _ in itertools.count():
                hostile.recv(SECONDS)
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 4400
        witness.send(sync_message(UPDATE, ann.write("hello")))
        assert receive(witness) == sync_message(UPDATE, ann.updates[0])
    with connect(room) as newcomer:
        newcomer.send(sync_message(STEP1, b"\0"))
        assert receive(newcomer) == sync_message(STEP1, ann.doc.get_state())
        assert receive(newcomer) == sync_message(STEP2, ann.updates[0])
    assert spacious.workers() == workers


def test_invalid_stored_document_is_refused_until_it_is_replaced(backend: RealtimeProcess) -> None:
    copy = base64.b64encode(Typist().write("hello")).decode()
    backend.api("collab_write", room="damaged", update=copy)
    with contextlib.closing(sqlite3.connect(backend.file.parent / "documents/collab.sqlite", SECONDS)) as database:
        with database:
            database.execute("INSERT INTO updates SELECT id, 2, x'01' FROM rooms WHERE name = 'damaged'")
            database.execute("UPDATE rooms SET last = 2 WHERE name = 'damaged'")
        with connect(f"{url(backend)}/damaged") as editor, pytest.raises(ConnectionClosed) as closed:
            editor.send(sync_message(STEP1, b"\0"))
            for _ in itertools.count():
                editor.recv(SECONDS)
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 4500
        with pytest.raises(OSError, match="call collab_remove, then collab_write"):
            backend.api("collab_write", room="damaged", update=copy)
        assert database.execute("SELECT last FROM rooms WHERE name = 'damaged'").fetchone() == (2,)
    backend.api("collab_remove", room="damaged")
    backend.api("collab_write", room="damaged", update=copy)
    assert text_of(base64.b64decode(backend.api("collab_read", room="damaged")["update"])) == "hello"


@pytest.mark.full
def test_documented_backup_restores_the_documents(backend: RealtimeProcess, tmp_path: Path) -> None:
    backend.api("collab_write", room="backup", update=base64.b64encode(Typist().write("hello")).decode())
    with (
        contextlib.closing(sqlite3.connect(backend.file.parent / "documents/collab.sqlite")) as live,
        contextlib.closing(sqlite3.connect(tmp_path / "collab.sqlite")) as backup,
    ):
        live.backup(backup)  # The same call as the shell's `.backup`.
    restored = RealtimeProcess(tmp_path, f"collab: {{folder: {tmp_path}}}\n", workers=1)
    try:
        assert text_of(base64.b64decode(restored.api("collab_read", room="backup")["update"])) == "hello"
    finally:
        restored.stop()


def test_a_message_over_the_limit_is_refused(backend: RealtimeProcess) -> None:
    with connect(f"{url(backend)}/long") as editor:
        editor.send(sync_message(UPDATE, b"x" * 70_000))
        with pytest.raises(ConnectionClosed) as closed:
            receive(editor)
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 1009
