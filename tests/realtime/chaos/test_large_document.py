"""A document grows to 20 MB and is compacted while others keep typing in it. All settings have their defaults."""

import base64
import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from websockets.sync.client import connect

from fastcore_services.realtime.collab.protocol import UPDATE, block, sync_message
from fastcore_services.realtime.collab.store.local import LocalStore
from fastcore_services.realtime.collab.store.postgres import PostgresStore
from fastcore_services.realtime.config.collab import Collab
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.yjs_editor import Editor
from tests.realtime.support.yjs_updates import IN_ROOT, Typist, text_of, update_of
from tests.support.abuse import peak_megabytes, shipped_megabytes
from tests.support.chaos_report import FaultCounts, Report
from tests.support.postgres_server import PostgresServer
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS, eventually

MB = 1 << 20


def url(node: RealtimeProcess) -> str:
    return f"ws://127.0.0.1:{node.port}/collab"


def keep_typing(node: RealtimeProcess, is_done: threading.Event) -> dict[str, float]:
    """Type one word after another, and return the seconds that each took to be stored and sent back."""
    typist = Typist()
    waits = dict[str, float]()
    with connect(f"{url(node)}/board", max_size=None, compression=None) as connection:
        while not is_done.wait(0.005):
            word = f"<{typist.doc.client_id}.{len(waits)}>"
            began = time.monotonic()
            connection.send(sync_message(UPDATE, typist.write(f"{word} ")))
            while word.encode() not in connection.recv(SECONDS, decode=False):
                pass
            waits[word] = time.monotonic() - began
    return waits


@pytest.mark.timeout(300)
@pytest.mark.parametrize("engine", ["embedded", "redis"])
def test_20_mb_document_is_edited_without_losses_or_disconnections(tmp_path: Path, engine: str, report: Report) -> None:
    with contextlib.ExitStack() as stack:
        store: LocalStore | PostgresStore
        if engine == "embedded":
            settings = f"collab: {{directory: {tmp_path}/documents, anonymous: write}}"
            nodes = [RealtimeProcess(tmp_path, f"anonymous: true\n{settings}")]
            store = LocalStore(Collab(directory=f"{tmp_path}/documents"))
        else:
            redis = stack.enter_context(contextlib.closing(RedisServer(tmp_path)))
            database = stack.enter_context(contextlib.closing(PostgresServer()))
            address = f"postgresql://tester@127.0.0.1:{database.port}/postgres"
            settings = f"redis: {redis.url}\ncollab: {{store: '{address}', anonymous: write}}"
            nodes = [RealtimeProcess(tmp_path, f"anonymous: true\n{settings}", workers=1) for _ in range(2)]
            store = PostgresStore(Collab(store=address))
        stack.callback(store.close)
        for node in nodes:
            stack.callback(node.stop)
        ann, bob = (stack.enter_context(Editor(url(node), "board")) for node in (nodes[0], nodes[-1]))
        for editor in (ann, bob):
            editor.wait("sync", True)

        is_done = threading.Event()
        threads = stack.enter_context(ThreadPoolExecutor())
        stack.callback(is_done.set)
        typists = [threads.submit(keep_typing, node, is_done) for node in (nodes[0], nodes[-1])]
        ann.do("drag", 100_000)
        bob.do("paste", 9 * MB)
        attachment = update_of(b"\3" + IN_ROOT + block(bytes(9 * MB)))
        nodes[0].api("collab_write", room="board", update=base64.b64encode(attachment).decode())
        eventually(lambda: len(store.read("board", None).snapshot or b"") > 20_000_000, "a compaction", 3 * SECONDS)
        newcomer = stack.enter_context(Editor(url(nodes[-1]), "board"))
        newcomer.wait("sync", True)

        # An editor that exceeds the limit is told, and disturbs neither the document nor the others.
        with Editor(url(nodes[0]), "board") as eve:
            eve.do("paste", 15 * MB)
            assert "not saved" in eve.wait("closed")["reason"]
        is_done.set()
        waits = {word: seconds for typist in typists for word, seconds in typist.result().items()}

        stored = base64.b64decode(nodes[-1].api("collab_read", room="board")["update"])
        words = text_of(stored).split()
        scenario = f"20 MB document, {engine}: slowest edit {max(waits.values()):.2f} s"
        report(
            FaultCounts("realtime", scenario, 1, len(waits), len(waits.keys() - words), len(words) - len(set(words)))
        )
        assert sorted(words) == sorted(waits) and 20_000_000 < len(stored) < 25_000_000
        for editor in (ann, bob, newcomer):
            eventually(lambda editor=editor: editor.text.split() == words, "the same text everywhere")
            assert editor.do("pasted") == 9 * MB and not editor.do("pending")
            assert ("status", {"status": "disconnected"}) not in editor.events
        nodes[0].wait_log("collab.limits.document")
        for node in nodes:
            assert "Traceback" not in node.log_text() and peak_megabytes(node) < shipped_megabytes("realtime")
