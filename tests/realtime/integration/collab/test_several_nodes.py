"""Unmodified y-websocket clients on two nodes that share Redis and PostgreSQL."""

import base64
import contextlib
import json
import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import jwt
import psycopg
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.realtime.collab.document_cache import DocumentCache
from fastcore_services.realtime.collab.protocol import STEP1, UPDATE, awareness_message, sync_message
from fastcore_services.realtime.collab.store.postgres import CONNECTIONS_MAX, PostgresStore, _lock_key
from fastcore_services.realtime.config.collab import Collab
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.realtime.support.yjs_editor import Editor
from tests.realtime.support.yjs_updates import Typist, text_of
from tests.support.postgres_server import PostgresServer
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

SECRET = "a secret of thirty-two characters"


class Cluster(NamedTuple):
    nodes: list[RealtimeProcess]
    redis: RedisServer
    database: PostgresServer
    backend: WebhookBackend
    store_url: str

    @contextlib.contextmanager
    def editors(self, room: str) -> Iterator[list[Editor]]:
        """Connect one editor to each node."""
        with contextlib.ExitStack() as stack:
            started = [stack.enter_context(Editor(url(node), room)) for node in self.nodes]
            for editor in started:
                editor.wait("sync", True)
            yield started

    @contextlib.contextmanager
    def silent_node(self, **settings: int) -> Iterator[DocumentCache]:
        """Act as a node that stores its changes, but is killed before it relays them or calls the webhook."""
        collab = Collab(store=self.store_url, change_debounce=0, **settings)
        with contextlib.closing(PostgresStore(collab, notifies=True)) as store:
            yield DocumentCache(collab, store)

    def notifications(self, room: str) -> int:
        return sum(payload == {"room": room} for _, payload, _ in self.backend.requests)

    def await_backbone(self) -> None:
        def is_connected() -> bool:
            with contextlib.suppress(OSError):
                return all(len(node.api("info")["nodes"]) == len(self.nodes) for node in self.nodes)
            return False

        eventually(is_connected, "all nodes are connected to Redis")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("nodes")
    with contextlib.ExitStack() as stack:
        redis = stack.enter_context(contextlib.closing(RedisServer(directory)))
        database = stack.enter_context(contextlib.closing(PostgresServer()))
        backend = stack.enter_context(contextlib.closing(WebhookBackend()))
        backend.responses["/changed"] = {}
        store_url = f"postgresql://tester@127.0.0.1:{database.port}/postgres"
        settings = (
            f"anonymous: true\ntokens: {{keys: [{{alg: HS256, key: '${{SECRET}}'}}]}}\nredis: {redis.url}\n"
            f"webhooks: {{secret: hush, collab_change: {{url: '{backend.url}/changed', timeout: 30s}}}}\n"
            f"collab: {{store: '{store_url}', anonymous: write, compact_after: 20, change_debounce: 100ms}}\n"
        )
        nodes = []
        for _ in range(2):
            nodes.append(RealtimeProcess(directory, settings, workers=1, environment={"SECRET": SECRET}))
            stack.callback(nodes[-1].stop)
        yield Cluster(nodes, redis, database, backend, store_url)


def url(node: RealtimeProcess) -> str:
    return f"ws://127.0.0.1:{node.port}/collab"


def read(node: RealtimeProcess, room: str) -> str:
    return text_of(base64.b64decode(node.api("collab_read", room=room)["update"]))


def write(node: RealtimeProcess, room: str, update: bytes) -> None:
    node.api("collab_write", room=room, update=base64.b64encode(update).decode())


def await_letters(editors: list[Editor], letters: str) -> None:
    """Wait until all editors have the same text, which consists of `letters` in any order."""

    def has_converged() -> bool:
        texts = {editor.text for editor in editors}
        return len(texts) == 1 and sorted(texts.pop()) == sorted(letters)

    eventually(has_converged, "the same text everywhere")


def has_stayed_connected(editor: Editor) -> bool:
    return ("status", {"status": "disconnected"}) not in editor.events


def test_editors_on_different_nodes_share_edits_and_awareness(cluster: Cluster) -> None:
    with Editor(url(cluster.nodes[0]), "shared") as ann:
        ann.wait("sync", True)
        ann.do("setAwareness", {"name": "Ann"})
        ann.do("insert", 0, "A")
        with Editor(url(cluster.nodes[1]), "shared") as bob:
            bob.do("insert", 0, "B" * 100_000)  # Too large for the backbone.
            bob.do("setAwareness", {"name": "Bob"})
            await_letters([ann, bob], "A" + "B" * 100_000)
            eventually(lambda: len(ann.do("awareness")) == 2 and ann.do("awareness") == bob.do("awareness"), "names")
            assert {read(node, "shared") for node in cluster.nodes} == {ann.text}
        eventually(lambda: list(ann.do("awareness").values()) == [{"name": "Ann"}], "Bob has left")


def test_backbone_relays_an_update_as_the_bytes_that_were_sent(cluster: Cluster) -> None:
    ann = Typist()
    write(cluster.nodes[0], "relayed", ann.write("a"))
    with cluster.redis.client().pubsub() as observer, connect(f"{url(cluster.nodes[1])}/relayed") as editor:
        observer.psubscribe("*relayed*")
        assert observer.get_message(timeout=SECONDS)
        editor.send(sync_message(STEP1, b"\0"))
        while ann.updates[0] not in editor.recv(SECONDS):
            pass
        write(cluster.nodes[0], "relayed", ann.write("b"))
        while editor.recv(SECONDS) != sync_message(UPDATE, ann.updates[1]):
            pass
        while ann.updates[1] not in observer.get_message(timeout=SECONDS)["data"]:
            pass


def test_concurrent_typing_converges_while_both_nodes_compact(cluster: Cluster) -> None:
    with cluster.editors("busy") as editors:
        for editor in editors:
            editor.do("type", 5)
        compacted = "SELECT 1 FROM fastcore_collab.collab_rooms WHERE name = 'busy' AND last_compacted > 70"
        eventually(lambda: cluster.database.run(compacted), "several compactions")
        for editor in editors:
            editor.do("stopTyping")
        eventually(
            lambda: len({editor.text for editor in editors} | {read(node, "busy") for node in cluster.nodes}) == 1,
            "the same text everywhere",
        )
        assert all(has_stayed_connected(editor) and not editor.do("pending") for editor in editors)


def test_changes_that_were_never_relayed_reach_editors_and_the_webhook(cluster: Cluster) -> None:
    cat = Typist()
    with cluster.editors("lost") as editors, cluster.silent_node(compact_after=3) as node:
        node.write("lost", cat.write("a"))
        await_letters(editors, "a")
        eventually(lambda: cluster.notifications("lost"), "the webhook call")
        for letter in "bcd":  # These updates are compacted before the other nodes can have read them all.
            node.write("lost", cat.write(letter))
        write(cluster.nodes[0], "lost", cat.write("e"))
        await_letters(editors, "abcde")
        assert all(map(has_stayed_connected, editors))
        node.remove("lost")  # Retention also removes a document without a message to the other nodes.
        editors[0].do("insert", 0, "late")
        assert [editor.wait("closed")["code"] for editor in editors] == [4404, 4404]
    assert cluster.nodes[1].api("collab_list", prefix="lost")["rooms"] == []


def test_access_control_and_removal_apply_to_editors_on_other_nodes(cluster: Cluster) -> None:
    token = jwt.encode({"sub": "eve", "collab": {"minutes": "read"}}, jwt.Key.load(SECRET, "HS256"))
    here, there = cluster.nodes
    with Editor(url(there), "minutes", token=token) as eve, Editor(url(there), "minutes") as bob:
        eve.wait("sync", True)
        eve.do("insert", 0, "mine")
        assert "read-only" in eve.wait("denied")
        write(here, "minutes", Typist().write("ours"))
        eventually(lambda: "ours" in eve.text and bob.text == "ours", "the backend's edit")
        here.api("disconnect", user="eve")
        assert eve.wait("closed")["code"] == 4403
        here.api("collab_remove", room="minutes")
        assert bob.wait("closed")["code"] == 4404
    assert read(there, "minutes") == ""


def test_replayed_disconnect_applies_only_to_editors_that_connected_before_it(cluster: Cluster) -> None:
    token = jwt.encode({"sub": "joe", "collab": ["replayed"]}, jwt.Key.load(SECRET, "HS256"))
    with connect(f"{url(cluster.nodes[0])}/replayed?token={token}") as editor:
        editor.send(sync_message(STEP1, b"\0"))
        editor.recv(SECONDS)
        for age, code in ((3600, 4001), (0, 4002)):
            command = {"age": age, "order": "collab_disconnect", "details": {"user": "joe", "code": code, "reason": ""}}
            cluster.redis.client().publish("fastcore{:\0workers}", f"0 0 0\n{json.dumps(command)}")
        with pytest.raises(ConnectionClosed):
            while True:
                editor.recv(SECONDS)
        assert editor.close_code == 4002


def test_one_node_calls_the_change_webhook_and_retries_after_an_error(cluster: Cluster) -> None:
    cluster.backend.responses["/changed"] = b""  # Status 500.
    write(cluster.nodes[0], "reported", Typist().write("a"))
    eventually(lambda: cluster.notifications("reported") > 1, "the retry")
    cluster.backend.responses["/changed"] = {}
    outstanding = "SELECT 1 FROM fastcore_collab.collab_notifications"
    eventually(lambda: not cluster.database.run(outstanding), "all notifications are delivered")
    write(cluster.nodes[1], "once", Typist().write("a"))
    eventually(lambda: not cluster.database.run(outstanding), "the notification is delivered")
    assert cluster.notifications("once") == 1
    assert cluster.backend.requests[-1][2]["X-Webhook-Secret"] == "hush"


def test_writes_that_wait_for_locked_rooms_do_not_block_their_worker(cluster: Cluster) -> None:
    rooms = [f"held {number}" for number in range(CONNECTIONS_MAX - 1)]
    node = cluster.nodes[0]
    write(node, "free", Typist().write("a"))
    with ThreadPoolExecutor(len(rooms)) as pool:
        with psycopg.connect(cluster.database.dsn) as frozen_node:
            for room in rooms:
                frozen_node.execute("SELECT pg_advisory_xact_lock(%s)", [_lock_key("fastcore_collab", room)])
            writes = [pool.submit(write, node, room, Typist().write("a")) for room in rooms]
            waiters = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
            eventually(lambda: len(cluster.database.run(waiters)) == len(rooms), "the writes wait for their locks")
            write(node, "free", Typist().write("b"))
            assert not any(each.done() for each in writes)
        for each in writes:
            each.result(SECONDS)


def test_queued_updates_of_an_editor_share_transactions(cluster: Cluster) -> None:
    ann = Typist()
    keystrokes = [sync_message(UPDATE, ann.write("x")) + awareness_message([b"\1\1\2{}"]) for _ in range(15)]
    with connect(f"{url(cluster.nodes[0])}/burst") as editor:
        editor.send(b"".join(keystrokes))
        eventually(lambda: read(cluster.nodes[1], "burst") == "x" * 15, "all updates")
    assert cluster.database.run(
        "SELECT count(DISTINCT updates.xmin::text) FROM fastcore_collab.collab_updates AS updates"
        " JOIN fastcore_collab.collab_rooms ON id = room WHERE name = 'burst'"
    ) == [(1,)]


def test_editors_converge_and_stay_connected_during_a_backbone_outage(cluster: Cluster) -> None:
    with cluster.editors("outage") as editors:
        cluster.redis.stop()
        try:
            for editor, letter in zip(editors, "ab", strict=True):
                editor.do("insert", 0, letter)
            await_letters(editors, "ab")
            with cluster.editors("opened during the outage") as others:
                others[0].do("insert", 0, "c")
                await_letters(others, "c")
                cluster.nodes[0].api("collab_remove", room="opened during the outage")
                assert [editor.wait("closed")["code"] for editor in others] == [4404, 4404]
        finally:
            cluster.redis.start()
        cluster.await_backbone()

        def is_relayed() -> bool:
            editors[0].do("setAwareness", {"name": "Ann"})
            return {"name": "Ann"} in editors[1].do("awareness").values()

        eventually(is_relayed, "awareness is relayed again")
        assert all(map(has_stayed_connected, editors))


def test_edits_survive_a_database_crash_that_loses_commits(cluster: Cluster) -> None:
    with cluster.editors("crash") as editors:
        editors[0].do("insert", 0, "a")
        await_letters(editors, "a")
        # Lose the document together with the crash, as an asynchronous replica can.
        with paused(cluster.nodes):
            cluster.database.run("DELETE FROM fastcore_collab.collab_rooms WHERE name = 'crash'")
            cluster.database.stop(signal.SIGQUIT)
        try:
            editors[1].do("insert", 0, "b")
            reply = cluster.nodes[0].call("collab_read", {"room": "crash"})
            assert reply["error"]["code"] == 100 and "store is unavailable" in reply["error"]["message"]
            assert cluster.nodes[0].get("/readyz")["status"] == "ready"
            cluster.nodes[0].kill()
            cluster.nodes[0].start()  # A node starts without its database.
        finally:
            cluster.database.start()
        await_letters(editors, "ab")
        assert read(cluster.nodes[0], "crash") == editors[0].text
        assert not any(event == "closed" for editor in editors for event, _ in editor.events)


@contextlib.contextmanager
def paused(nodes: list[RealtimeProcess]) -> Iterator[None]:
    workers = [worker for node in nodes for worker in node.workers()]
    for worker in workers:
        os.kill(worker, signal.SIGSTOP)
    try:
        yield
    finally:
        for worker in workers:
            os.kill(worker, signal.SIGCONT)


def test_write_proceeds_when_the_node_that_locked_the_room_goes_silent(cluster: Cluster) -> None:
    """The test process does not yield to gevent while it waits for the API, so it sends no heartbeats."""
    with cluster.silent_node() as node, pytest.raises(StoreUnavailableError), node.store.locking("locked"):
        write(cluster.nodes[0], "locked", Typist().write("a"))
    assert read(cluster.nodes[1], "locked") == "a"
