"""Collaborative editing with unmodified npm y-websocket clients, each in its own process."""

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

from fastcore._internal.yjs import number
from fastcore_services.realtime.collab.awareness import read_entries
from fastcore_services.realtime.collab.protocol import (
    KEEPALIVE,
    STEP1,
    STEP2,
    UPDATE,
    awareness_message,
    block,
    permission_denied_message,
    read_messages,
    sync_message,
)
from fastcore_services.realtime.collab.store.room_locks import RoomLocks
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.realtime.support.yjs_editor import Editor
from tests.realtime.support.yjs_updates import IN_ROOT, Typist, deletion, nested_types, nested_value, text_of, update_of
from tests.support.endurance import SOAK_SECONDS, SOAK_TIMEOUT
from tests.support.waiting import SECONDS, eventually

SECRET = "a secret of thirty-two characters"
TABS = itertools.count()  # Distinct query strings keep a refusal from delaying the next handshake.
Start = Callable[..., RealtimeProcess]


@pytest.fixture(scope="module")
def start(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Start]:
    with contextlib.ExitStack() as stack:

        def start(settings: str = "", **options: Any) -> RealtimeProcess:
            """Start a server. `settings` is YAML that is appended to the `collab` section."""
            directory = tmp_path_factory.mktemp("collab")
            text = (
                f"anonymous: true\ntokens: {{keys: [{{alg: HS256, key: '${{SECRET}}'}}]}}\n"
                f"collab:\n  directory: {directory}/documents\n  anonymous: write\n{settings}"
            )
            running = RealtimeProcess(directory, text, environment={"SECRET": SECRET}, **options)
            stack.callback(running.stop)
            return running

        yield start


@pytest.fixture(scope="module")
def server(start: Start) -> RealtimeProcess:
    return start("  limits: {document: 64k, awareness: 1k, editors: 12}\n")


@pytest.fixture(scope="module")
def default_server(start: Start) -> RealtimeProcess:
    """A server with the default limits."""
    return start()


def receive(connection: ClientConnection) -> str | bytes:
    """Return the next message other than the keepalive, which the server can send at any moment."""
    while (message := connection.recv(SECONDS)) == KEEPALIVE:
        pass
    return message


def url(server: RealtimeProcess) -> str:
    return f"ws://127.0.0.1:{server.port}/collab"


def token(**claims: Any) -> str:
    return jwt.encode(claims, jwt.Key.load(SECRET, "HS256"))


@contextlib.contextmanager
def editors(server: RealtimeProcess, room: str, count: int) -> Iterator[list[Editor]]:
    with contextlib.ExitStack() as stack:
        started = [stack.enter_context(Editor(url(server), room)) for _ in range(count)]
        for editor in started:
            editor.wait("sync", True)
        yield started


def converged(all_editors: Sequence[Editor]) -> str:
    """Wait until all editors have the same text, and return it."""

    def same() -> tuple[str] | None:
        texts = {editor.text for editor in all_editors}
        return (texts.pop(),) if len(texts) == 1 else None

    (text,) = eventually(same, "the same text everywhere")
    assert not any(editor.do("pending") for editor in all_editors)
    return text


@SOAK_TIMEOUT
def test_editors_converge_despite_disconnects_and_worker_crashes(default_server: RealtimeProcess) -> None:
    with editors(default_server, "soak", 3) as all_editors:
        for editor in all_editors:
            editor.do("type", 20)
        end = time.monotonic() + SOAK_SECONDS
        iteration = 0
        while time.monotonic() < end:
            time.sleep(0.2)
            all_editors[iteration % 3].do("cut")
            iteration += 1
            if iteration % 50 == 10:
                os.kill(min(default_server.workers()), signal.SIGKILL)
        for editor in all_editors:
            editor.do("stopTyping")
            assert not any(event == "closed" for event, _ in editor.events)
        text = converged(all_editors)
    with editors(default_server, "soak", 1) as (newcomer,):
        assert newcomer.text == text


def test_document_survives_server_crash(default_server: RealtimeProcess) -> None:
    with editors(default_server, "life", 2) as (ann, bob):
        ann.do("insert", 0, "héllo 😀")
        eventually(lambda: bob.text == "héllo 😀", "Bob has Ann's edit")
    default_server.kill()
    default_server.start()
    with editors(default_server, "life", 1) as (newcomer,):
        assert newcomer.text == "héllo 😀"


@pytest.mark.full
def test_a_reload_moves_editors_to_the_new_workers(default_server: RealtimeProcess) -> None:
    before = default_server.workers()
    with editors(default_server, "reload", 2) as all_editors:
        os.kill(default_server.process.pid, signal.SIGHUP)
        for editor in all_editors:
            editor.wait("status", {"status": "disconnected"})
            editor.do("insert", 0, "still here ")
            editor.wait("sync", True)
        # The texts are also equal before the edits are exchanged, so convergence alone is not enough.
        eventually(lambda: converged(all_editors) == "still here " * 2, "each editor has the other's edit")
        eventually(lambda: not before & default_server.workers(), "the old workers have exited")


@pytest.mark.full
def test_awareness_states_and_departures_reach_editors_on_all_workers(server: RealtimeProcess) -> None:
    with editors(server, "cursors", 5) as all_editors:
        names = {str(editor.do("id")): {"name": f"editor {at}", "at": at} for at, editor in enumerate(all_editors)}
        for editor, state in zip(all_editors, names.values(), strict=True):
            editor.do("setAwareness", state)
        for editor in all_editors:
            eventually(lambda editor=editor: editor.do("awareness") == names, "all names and cursors")
        with editors(server, "cursors", 1) as (newcomer,):
            eventually(lambda: names.items() <= newcomer.do("awareness").items(), "the existing editors' states")
        departed = all_editors.pop()
        del names[str(departed.do("id"))]
        departed.close()
        for editor in all_editors:
            eventually(lambda editor=editor: editor.do("awareness") == names, "the closed editor's state is removed")


def test_offline_edits_are_merged_after_reconnect(server: RealtimeProcess) -> None:
    with editors(server, "train", 2) as (ann, bob):
        ann.do("disconnect")
        ann.do("insert", 0, "tunnel")
        bob.do("insert", 0, "office")
        ann.do("connect")
        assert converged([ann, bob]) in ("tunneloffice", "officetunnel")


def test_updates_are_stored_if_the_editor_exits_right_after_sending_them(server: RealtimeProcess) -> None:
    ann = Typist()
    frames = [Frame(Opcode.BINARY, sync_message(UPDATE, ann.write("x"))).serialize(mask=True) for _ in range(200)]
    with connect(f"{url(server)}/exit") as editor:
        editor.send(awareness_message([b"\1\1\2{}"]))  # Stops keepalives, which would reset the closed socket early.
        receive(editor)
        editor.socket.sendall(b"".join(frames))
        editor.socket.shutdown(socket.SHUT_RDWR)
    eventually(
        lambda: text_of(base64.b64decode(server.api("collab_read", room="exit")["update"])) == "x" * 200, "all updates"
    )


@contextlib.contextmanager
def writes_blocked(server: RealtimeProcess, room: str) -> Iterator[None]:
    with contextlib.closing(RoomLocks(str(server.file.parent / "documents"))) as locks, locks.holding(room):
        yield


@contextlib.contextmanager
def paused_editor(server: RealtimeProcess, room: str) -> Iterator[socket.socket]:
    """Send "first last" in more messages than an inbox holds. Writes to the room must be blocked."""
    ann = Typist()
    updates = [ann.write("first"), *[b"\0\0"] * 5000, ann.write(" last")]
    frames = [Frame(Opcode.BINARY, sync_message(UPDATE, update)).serialize(mask=True) for update in updates]
    with socket.create_connection(("127.0.0.1", server.port), SECONDS) as editor:
        editor.sendall(
            b"GET /collab/%b HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n" % room.encode()
        )
        assert b" 101 " in editor.recv(4096)
        editor.sendall(b"".join(frames))
        eventually(lambda: fcntl.ioctl(editor, termios.TIOCOUTQ, bytes(4)) == bytes(4), "the server has acknowledged")
        yield editor


def test_updates_are_stored_if_an_editor_resets_its_connection_under_backpressure(server: RealtimeProcess) -> None:
    with writes_blocked(server, "reset"), paused_editor(server, "reset") as editor:
        editor.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    eventually(
        lambda: text_of(base64.b64decode(server.api("collab_read", room="reset")["update"])) == "first last",
        "all updates",
    )


@pytest.mark.full
def test_shutdown_stores_unread_updates_of_an_editor_that_disconnected_under_backpressure(start: Start) -> None:
    server = start("  limits: {document: 64k}\n", workers=1)
    with connect(f"{url(server)}/other") as witness, writes_blocked(server, "exited"):
        with paused_editor(server, "exited"):
            pass
        server.process.terminate()
        eventually(lambda: witness.close_code, "the editors are being disconnected")
    assert server.process.wait(SECONDS) == 0
    server.start()
    assert text_of(base64.b64decode(server.api("collab_read", room="exited")["update"])) == "first last"


@pytest.mark.full
def test_large_updates_are_rejected_temporarily_while_too_many_await_storage(start: Start) -> None:
    server = start("", workers=1)
    short = Typist().write("a")
    long = update_of(b"\4" + IN_ROOT + block(b"x" * 1_000_000))
    with contextlib.ExitStack() as stack:
        all_editors = [stack.enter_context(connect(f"{url(server)}/flood")) for _ in range(110)]
        with writes_blocked(server, "flood"):
            for editor in all_editors:
                with contextlib.suppress(ConnectionClosed):
                    editor.send(sync_message(UPDATE, long))
            eventually(lambda: sum(bool(editor.close_code) for editor in all_editors) >= 10, "at most 100 messages fit")
            with connect(f"{url(server)}/other") as other:
                other.send(sync_message(UPDATE, short))
                assert receive(other) == sync_message(UPDATE, short)
        for editor in all_editors[:50]:
            if editor.close_code is None:
                editor.send(sync_message(STEP1, b"\0"))
                assert receive(editor) == sync_message(UPDATE, long)
                assert receive(editor)[:2] == bytes((0, STEP1))
    with connect(f"{url(server)}/other") as other:
        other.send(sync_message(UPDATE, long))
        assert receive(other) == sync_message(UPDATE, long)


# --- authorization ---


def test_read_only_editor_receives_updates_but_cannot_write(server: RealtimeProcess) -> None:
    reader = Editor(url(server), "minutes", token=token(sub="7", collab={"minutes": "read"}))
    with reader, editors(server, "minutes", 1) as (writer,):
        reader.wait("sync", True)
        reader.do("insert", 0, "mine")
        assert "read-only" in reader.wait("denied")
        writer.do("insert", 0, "ours")
        eventually(lambda: "ours" in reader.text, "the writer's edit")
        reader.do("setAwareness", {"name": "Reader"})
        eventually(lambda: {"name": "Reader"} in writer.do("awareness").values(), "the reader's awareness state")
        assert writer.text == "ours"


@pytest.mark.parametrize(
    ("room", "claims", "code"),
    [
        ("plans", {"collab": {"plans": "none"}}, 4403),
        ("plans", {"sub": "7", "collab": ["notes"]}, 4403),
        ("plans", {"exp": 1}, 4401),
        ("plans", {"collab": "plans"}, 4401),
        ("p" * 256, {"collab": ["*"]}, 4414),
    ],
)
def test_unauthorized_editor_is_closed_with_a_code_that_forbids_reconnecting(
    server: RealtimeProcess, room: str, claims: dict[str, Any], code: int
) -> None:
    with Editor(url(server), room, token=token(**claims)) as editor:
        assert "Permission denied" in editor.wait("denied")
        assert editor.wait("closed")["code"] == code


def test_editor_needs_a_token_unless_anonymous_clients_are_allowed(tmp_path: Path) -> None:
    settings = f"tokens: {{keys: [{{alg: HS256, key: '${{SECRET}}'}}]}}\ncollab: {{directory: {tmp_path}/a}}\n"
    server = RealtimeProcess(tmp_path, settings, environment={"SECRET": SECRET}, workers=1)
    try:
        with connect(f"{url(server)}/plans") as guest:
            assert receive(guest) == permission_denied_message("a token is required in the URL's `token` parameter")
    finally:
        server.stop()


@pytest.mark.full
def test_token_without_a_user_does_not_get_the_access_of_authenticated_clients(tmp_path: Path) -> None:
    settings = (
        f"tokens: {{keys: [{{alg: HS256, key: '${{SECRET}}'}}]}}\ncollab: {{directory: {tmp_path}/a, clients: write}}\n"
    )
    server = RealtimeProcess(tmp_path, settings, environment={"SECRET": SECRET}, workers=1)
    message = sync_message(UPDATE, Typist().write("a"))
    try:
        with connect(f"{url(server)}/plans?token={token()}") as guest:
            assert receive(guest) == permission_denied_message("access to this room is denied")
        for room, claims in (("plans", {"sub": "7"}), ("lobby", {"collab": ["lobby"]})):
            with connect(f"{url(server)}/{room}?token={token(**claims)}") as editor:
                editor.send(message)
                assert receive(editor) == message
    finally:
        server.stop()


@pytest.mark.full
def test_editor_is_closed_when_token_expires(server: RealtimeProcess) -> None:
    soon = int(time.time()) + 4  # The token must stay valid until the editor has started and synced.
    with Editor(url(server), "short", token=token(exp=soon, collab=["short"])) as editor:
        editor.wait("sync", True)
        assert editor.wait("closed")["code"] == 4401
        assert time.time() >= soon


def test_collab_webhook_decides_room_access(start: Start) -> None:
    webhooks = WebhookBackend()
    server = start(f"webhooks: {{collab: '{webhooks.url}/collab'}}\n", workers=1)
    webhooks.responses["/collab"] = {"result": {"access": "read"}}
    with Editor(url(server), "plans", token=token(sub="7")) as reader:
        reader.wait("sync", True)
        reader.do("insert", 0, "mine")
        assert "read-only" in reader.wait("denied")
    (_, payload, _) = webhooks.requests.pop()
    assert (payload["room"], payload["user"], payload["protocol"]) == ("plans", "7", "yjs")
    for reply, code in (
        ({"result": {"access": "none"}}, 4403),
        ({"error": {"code": 403, "message": "not today"}}, 4403),
        (401, 4403),
        ({"error": {"code": 109, "message": "token expired"}}, 4401),
        ({"error": {"code": 100, "message": "later", "temporary": True}}, 4503),
        ({"disconnect": {"code": 4999, "reason": "no"}}, 4403),
        (b"nonsense", 4503),
    ):
        webhooks.responses["/collab"] = reply
        with connect(f"{url(server)}/plans?{next(TABS)}") as rejected, pytest.raises(ConnectionClosed) as closed:
            for _ in itertools.count():
                rejected.recv(SECONDS)
        assert closed.value.rcvd is not None and closed.value.rcvd.code == code
    webhooks.close()


@pytest.mark.full
def test_editor_that_the_webhook_accepted_is_closed_when_its_token_or_the_result_expires(start: Start) -> None:
    with contextlib.closing(WebhookBackend()) as webhooks, contextlib.ExitStack() as stack:
        server = start(f"webhooks: {{collab: '{webhooks.url}/collab'}}\n", workers=1)
        soon = int(time.time()) + 4
        editors = []
        for exp, expire_at in ((soon, 0), (soon, soon + 3600), (soon + 3600, soon)):
            webhooks.responses["/collab"] = {"result": {"access": "write", "expire_at": expire_at}}
            editor = stack.enter_context(connect(f"{url(server)}/plans?token={token(sub='7', exp=exp)}"))
            editor.send(sync_message(STEP1, b"\0"))
            receive(editor)
            editors.append(editor)
        for editor in editors:
            with pytest.raises(ConnectionClosed, match="received 4401"):
                while time.time() < soon + SECONDS:
                    editor.recv(SECONDS)


def test_forbidden_origin_is_closed_with_a_final_code(server: RealtimeProcess) -> None:
    with (
        connect(f"{url(server)}/room", additional_headers={"Origin": "https://evil.example"}) as ws,
        pytest.raises(ConnectionClosed, match="4403"),
    ):
        ws.recv(SECONDS)


# --- server API ---


def test_api_reads_writes_lists_and_removes_documents(server: RealtimeProcess) -> None:
    with editors(server, "api/one", 2) as all_editors:
        all_editors[0].do("insert", 0, "hello")
        converged(all_editors)
        doc: Doc[Text] = Doc()
        doc.apply_update(base64.b64decode(server.api("collab_read", room="api/one")["update"]))
        before = doc.get_state()
        doc.get("text", type=Text).insert(5, " world")
        update = base64.b64encode(doc.get_update(before)).decode()
        assert server.api("collab_write", room="api/one", update=update) == {}
        eventually(lambda: {editor.text for editor in all_editors} == {"hello world"}, "the API's edit")
        server.api("collab_write", room="api/two", update=update)
        (item, two) = server.api("collab_list", prefix="api/")["rooms"]
        assert (item["room"], two["room"]) == ("api/one", "api/two") and item["bytes"] > two["bytes"] > 0
        assert server.api("collab_list", prefix="api/", after="api/one")["rooms"] == [two]
        server.api("collab_remove", room="api/one")
        for editor in all_editors:
            assert editor.wait("closed")["code"] == 4404
    with Editor(url(server), "api/one", tab="new") as newcomer:
        newcomer.wait("sync", True)
        assert newcomer.text == ""
    for request in ({"room": "", "update": update}, {"room": "r", "update": "////"}, {"room": "r", "update": "?"}):
        with pytest.raises(OSError, match="bad request"):
            server.api("collab_write", **request)


@pytest.mark.full
def test_large_document_opens_on_a_slow_connection(default_server: RealtimeProcess) -> None:
    """The state vector is sent first and fills the socket buffer, so the document has to be queued."""
    clients = range(2**31 + 20_000, 2**31, -1)
    text = b"\4" + IN_ROOT + block(b"x" * 100)
    update = number(len(clients)) + b"".join(update_of(text, client=client)[1:-1] for client in clients) + b"\0"
    with connect(f"{url(default_server)}/slow", max_size=None) as author:
        author.send(sync_message(UPDATE, update))
        receive(author)
    with socket.socket() as narrow:
        narrow.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
        narrow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        narrow.connect(("127.0.0.1", default_server.port))
        with connect(f"{url(default_server)}/slow", sock=narrow, max_size=None) as editor:
            editor.send(sync_message(STEP1, b"\0"))
            assert receive(editor)[:2] == bytes((0, STEP1))
            assert receive(editor) == sync_message(STEP2, update)


def test_disconnect_api_closes_editor_with_a_code_that_forbids_reconnecting(server: RealtimeProcess) -> None:
    with Editor(url(server), "away", token=token(sub="eve", collab=["away"])) as eve, editors(server, "away", 1):
        eve.wait("sync", True)
        server.api("disconnect", user="eve")
        assert eve.wait("closed")["code"] == 4403


@pytest.mark.parametrize(("requested", "sent"), [(3000, 3000), (4000, 4000), (4401, 4401), (4500, 4403), (4999, 4403)])
def test_disconnect_api_translates_final_codes_for_editors(server: RealtimeProcess, requested: int, sent: int) -> None:
    user = f"user-{requested}"
    with connect(f"{url(server)}/codes?token={token(sub=user, collab=['codes'])}") as editor:
        editor.send(sync_message(STEP1, b"\0"))
        receive(editor)
        server.api("disconnect", user=user, disconnect={"code": requested, "reason": "bye"})
        with pytest.raises(ConnectionClosed, match=f"received {sent}"):
            while True:
                receive(editor)


# --- limits ---


def test_document_at_size_limit_rejects_insertions_and_accepts_deletions(server: RealtimeProcess) -> None:
    with editors(server, "full", 3) as (ann, bob, eve):
        ann.do("insert", 0, "a" * 60_000)
        eventually(lambda: len(bob.text) == 60_000, "a long text")
        eve.do("insert", 0, "b" * 10_000)
        assert eve.wait("closed")["code"] == 4413
        bob.do("delete", 0, 59_000)
        eventually(lambda: len(ann.text) == 1000, "a short text")
        eve.do("connect")
        eventually(lambda: len(ann.text) == 11_000, "the previously rejected edit")


def test_paste_larger_than_a_document_gets_a_final_close_code(server: RealtimeProcess) -> None:
    with editors(server, "paste", 1) as (ann,):
        ann.do("insert", 0, "x" * 5_000_000)
        assert ann.wait("closed")["code"] == 4413


def test_pasted_screenshots_fit_into_a_document_by_default(default_server: RealtimeProcess) -> None:
    with editors(default_server, "screenshots", 2) as (ann, bob):
        for letter in "abc":
            ann.do("insert", 0, letter * 1_600_000)
        ann.do("insert", 0, "later")
        eventually(lambda: bob.text.startswith("later"), "the text after the screenshots")


@pytest.mark.full
def test_largest_update_reaches_more_editors_than_the_buffer_memory_holds_copies(start: Start) -> None:
    server = start("", workers=1)
    update = update_of(b"\4" + IN_ROOT + block(b"x" * 33_500_000))
    with contextlib.ExitStack() as stack:
        all_editors = [stack.enter_context(connect(f"{url(server)}/large", max_size=None)) for _ in range(8)]
        all_editors[0].send(sync_message(UPDATE, update))
        assert [len(receive(editor)) for editor in all_editors] == [len(sync_message(UPDATE, update))] * 8


def test_unusual_awareness_states_do_not_stop_an_editor_from_syncing(server: RealtimeProcess) -> None:
    cut_emoji = {"name": "Ann \ud83d"}
    avatar = {"avatar": "x" * 20_000}
    with editors(server, "avatars", 2) as (ann, bob):
        ann.do("setAwareness", cut_emoji)
        eventually(lambda: cut_emoji in bob.do("awareness").values(), "the name with half a surrogate pair")
        ann.do("setAwareness", avatar)
        ann.do("insert", 0, "saved")
        eventually(lambda: bob.text == "saved", "the edit after the oversized state")
        assert avatar not in bob.do("awareness").values()
        assert ("status", {"status": "disconnected"}) not in ann.events
    eventually(lambda: any("exceeds collab.limits.awareness" in line for line in server.log), "the log line")


def test_editor_can_join_a_room_whose_awareness_states_exceed_the_message_limit(server: RealtimeProcess) -> None:
    """y-websocket sends each awareness message back, so one large message would get it closed with 4413."""
    state = block(b'"%s"' % (b"x" * 1000))
    address = f"{url(server)}/crowded"
    with connect(address, max_queue=None) as one, connect(address, max_queue=None) as other:
        for first, editor in ((0, one), (40, other)):
            editor.send(awareness_message([number(first + index) + b"\1" + state for index in range(40)]))
            while state not in editor.recv(SECONDS):
                pass
        with Editor(url(server), "crowded") as ann:
            eventually(lambda: len(ann.do("awareness")) == 81, "all states")
            ann.do("insert", 0, "saved")
            eventually(
                lambda: text_of(base64.b64decode(server.api("collab_read", room="crowded")["update"])), "the edit"
            )
            assert ("status", {"status": "disconnected"}) not in ann.events


def test_awareness_state_that_grows_in_its_echo_does_not_disconnect_other_editors(server: RealtimeProcess) -> None:
    """JSON.stringify writes 1e20 with 21 digits, so the echo of these states exceeds `limits.document`."""
    state = block(b"[%s0]" % (b"1e20," * 190))
    with editors(server, "echo", 1) as (ann,), contextlib.ExitStack() as stack:
        for first in (0, 15):
            hostile = stack.enter_context(connect(f"{url(server)}/echo", max_queue=None))
            hostile.send(awareness_message([number(first + index) + b"\1" + state for index in range(15)]))
        eventually(lambda: len(ann.do("awareness")) == 31, "the states")
        ann.do("insert", 0, "saved")
        eventually(lambda: text_of(base64.b64decode(server.api("collab_read", room="echo")["update"])), "the edit")
        assert ("sync", False) not in ann.events


def test_editor_can_send_back_all_awareness_states_in_one_message(default_server: RealtimeProcess) -> None:
    """A second browser tab does that with the states that it gets from the first one."""
    state = b"[%s0]" % (b"1e20," * 3270)
    echoed = b"[%s0]" % (b"%d," % 10**20 * 3270)
    with contextlib.ExitStack() as stack:
        editor, *others = [
            stack.enter_context(connect(f"{url(default_server)}/tabs", compression=None, max_queue=None))
            for _ in range(64)
        ]
        for index, other in enumerate(others):
            other.send(awareness_message([number(index) + b"\1" + block(state)]))
        editor.send(awareness_message([b"\x40\1\2{}"]))
        received: set[int] = set()
        while 0x40 not in received:
            for message in read_messages(bytes(receive(editor))):  # type: ignore[arg-type]
                received.update(entry.client_id for entry in read_entries(message.body))
        editor.send(awareness_message([number(index) + b"\1" + block(echoed) for index in received - {0x40}]))
        editor.send(sync_message(STEP1, b"\0"))
        while receive(editor) != sync_message(STEP2, b"\0\0"):
            pass


@pytest.mark.full
def test_awareness_flood_from_read_only_connections_does_not_disturb_other_editors(
    default_server: RealtimeProcess,
) -> None:
    address = f"{url(default_server)}/flooded?token={token(collab={'flooded': 'read'})}"
    state = block(b'"%s"' % (b"x" * 16_000))
    with editors(default_server, "flooded", 2) as (ann, bob), contextlib.ExitStack() as stack:
        hostile = [stack.enter_context(connect(address, compression=None, max_queue=None)) for _ in range(4)]
        for clock in range(1, 21):
            for at, connection in enumerate(hostile):
                connection.send(awareness_message([number(64 * at + n) + number(clock) + state for n in range(64)]))
            ann.do("insert", 0, "a")
            ann.do("setAwareness", {"at": clock})
        eventually(lambda: bob.text == "a" * 20, "all edits")
        with editors(default_server, "flooded", 1) as (newcomer,):
            avatar = {"avatar": "y" * 16_100}
            newcomer.do("setAwareness", avatar)
            for expected in ({"at": 20}, avatar):
                eventually(lambda expected=expected: expected in bob.do("awareness").values(), "the latest state")
        assert ("sync", False) not in [*ann.events, *bob.events]


def test_editors_per_room_are_limited(server: RealtimeProcess) -> None:
    """Each of the two workers allows 12 editors."""
    with contextlib.ExitStack() as stack:
        all_editors = [stack.enter_context(connect(f"{url(server)}/small?{tab}")) for tab in range(25)]
        for editor in all_editors:
            with contextlib.suppress(ConnectionClosed):
                editor.send(sync_message(STEP1, b"\0"))  # Ensures that every editor receives a message.
        assert any(b"too many" in receive(editor) for editor in all_editors)


# --- malformed input ---

HOSTILE = {
    "text": "hello",
    "empty sync": b"\0",
    "unknown type": b"\x09",
    "truncated": sync_message(UPDATE, b"\0\0")[:-1],
    "invalid update": sync_message(UPDATE, b"\xff" * 40),
    "invalid state vector": sync_message(STEP1, b"\xff" * 40),
    "deep value": sync_message(UPDATE, update_of(nested_value(10_000))),
    "deep types": sync_message(UPDATE, update_of(*nested_types(10_000), deleted=deletion(1, 0, 1))),
    "reference to itself": sync_message(UPDATE, update_of(b"\x84\1\0\1a")),
    "auth message": permission_denied_message("no"),
    "awareness with invalid JSON": awareness_message([b"\1\1\1{"]),
    "awareness with invalid UTF-8": awareness_message([b'\1\1\3"\xff"']),
}


@pytest.mark.parametrize("message", HOSTILE.values(), ids=HOSTILE)
def test_malformed_message_closes_only_its_sender_connection(server: RealtimeProcess, message: str | bytes) -> None:
    with connect(f"{url(server)}/hostile") as witness, connect(f"{url(server)}/hostile?{next(TABS)}") as hostile:
        hostile.send(message)
        with pytest.raises(ConnectionClosed) as closed:
            for _ in itertools.count():
                hostile.recv(SECONDS)
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 4400
        witness.send(sync_message(STEP1, b"\0"))
        assert receive(witness)[:2] == bytes((0, STEP1))
        assert receive(witness) == sync_message(STEP2, b"\0\0")  # The document is still empty.


def test_invalid_update_leaves_the_earlier_ones_in_place(server: RealtimeProcess) -> None:
    workers = server.workers()
    with connect(f"{url(server)}/panic?hostile") as hostile:
        for update in ("01010100040101740361626300", "010001ffc401000101017800"):  # "abc", then a corrupt update.
            hostile.send(sync_message(UPDATE, bytes.fromhex(update)))
        with pytest.raises(ConnectionClosed) as closed:
            for _ in itertools.count():
                hostile.recv(SECONDS)
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 4400
    with connect(f"{url(server)}/panic") as witness:
        witness.send(sync_message(STEP1, b"\0"))
        assert receive(witness)[:2] == bytes((0, STEP1))
        assert b"abc" in receive(witness)
    assert server.workers() == workers


OVERSIZED = {
    "nested value": lambda: sync_message(UPDATE, update_of(nested_value(100_000))),
    "nested types": lambda: sync_message(UPDATE, update_of(*nested_types(100_000), deleted=deletion(1, 0, 1))),
    "awareness entries": lambda: awareness_message([b"\1\1\2{}"] * 500_000),
    "state vector entries": lambda: sync_message(STEP1, number(500_000) + b"\1\1" * 500_000),
}


@pytest.mark.parametrize("name", OVERSIZED)
def test_oversized_yjs_structure_disconnects_only_its_sender(default_server: RealtimeProcess, name: str) -> None:
    workers = default_server.workers()
    room = f"{url(default_server)}/{name.replace(' ', '-')}"
    ann = Typist()
    with connect(room) as witness, connect(f"{room}?hostile") as hostile:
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
    assert default_server.workers() == workers


def test_invalid_stored_document_is_refused_until_it_is_replaced(server: RealtimeProcess) -> None:
    copy = base64.b64encode(Typist().write("hello")).decode()
    server.api("collab_write", room="damaged", update=copy)
    with contextlib.closing(
        sqlite3.connect(server.file.parent / "documents/collab.sqlite", timeout=SECONDS)
    ) as database:
        with database:
            database.execute("INSERT INTO updates SELECT id, 2, x'01' FROM rooms WHERE name = 'damaged'")
            database.execute("UPDATE rooms SET last = 2 WHERE name = 'damaged'")
        with connect(f"{url(server)}/damaged") as editor, pytest.raises(ConnectionClosed) as closed:
            editor.send(sync_message(STEP1, b"\0"))
            for _ in itertools.count():
                editor.recv(SECONDS)
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 4500
        with pytest.raises(OSError, match="call collab_remove, then collab_write"):
            server.api("collab_write", room="damaged", update=copy)
        assert database.execute("SELECT last FROM rooms WHERE name = 'damaged'").fetchone() == (2,)
    server.api("collab_remove", room="damaged")
    server.api("collab_write", room="damaged", update=copy)
    assert text_of(base64.b64decode(server.api("collab_read", room="damaged")["update"])) == "hello"


@pytest.mark.full
def test_documented_backup_restores_the_documents(server: RealtimeProcess, tmp_path: Path) -> None:
    server.api("collab_write", room="backup", update=base64.b64encode(Typist().write("hello")).decode())
    with (
        contextlib.closing(sqlite3.connect(server.file.parent / "documents/collab.sqlite")) as live,
        contextlib.closing(sqlite3.connect(tmp_path / "collab.sqlite")) as backup,
    ):
        live.backup(backup)  # The same call as the shell's `.backup`.
    restored = RealtimeProcess(tmp_path, f"collab: {{directory: {tmp_path}}}\n", workers=1)
    try:
        assert text_of(base64.b64decode(restored.api("collab_read", room="backup")["update"])) == "hello"
    finally:
        restored.stop()


@pytest.mark.full
def test_oversized_message_closes_connection_with_4413(server: RealtimeProcess) -> None:
    with connect(f"{url(server)}/long") as editor:
        editor.send(sync_message(UPDATE, b"x" * 1_100_000))
        with pytest.raises(ConnectionClosed) as closed:
            receive(editor)
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 4413
