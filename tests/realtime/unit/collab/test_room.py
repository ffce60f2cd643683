"""How a room passes on the updates that other workers have stored."""

import contextlib
import math
from pathlib import Path
from unittest.mock import Mock

import gevent.pool
import gevent.queue
import pytest

from fastcore_services.realtime.collab import awareness, awareness_queue
from fastcore_services.realtime.collab.awareness import Entry
from fastcore_services.realtime.collab.document_cache import DocumentCache
from fastcore_services.realtime.collab.protocol import read_messages
from fastcore_services.realtime.collab.relay import AwarenessQuery, AwarenessUpdate
from fastcore_services.realtime.collab.room import Room
from fastcore_services.realtime.collab.store.local import LocalStore
from fastcore_services.realtime.config.collab import Collab
from tests.realtime.support.yjs_updates import Typist, text_of
from tests.support.waiting import SECONDS


def test_large_update_of_another_worker_is_not_copied_to_the_shared_ring_buffer(tmp_path: Path) -> None:
    """One copy per worker could overrun the ring buffer, which disconnects the subscribers of all channels."""
    sent = gevent.queue.Queue[tuple[str, bytes]]()
    fanout = Mock()
    editor = Mock()
    ann = Typist()
    settings = Collab(directory=str(tmp_path))
    fanout.channels.frame_max = 8 << 20
    fanout.channels.publish = lambda channel, message, binary: sent.put(("ring", message))
    editor.client.send = lambda message, binary: sent.put(("direct", message))
    with contextlib.closing(LocalStore(settings)) as store:
        other_worker = DocumentCache(settings, store)
        documents = DocumentCache(settings, store, on_read=lambda name, position: room.observe(position))
        room = Room("room", fanout, Mock(), documents, awareness.Awareness(settings.limits.awareness))
        room.enter(editor)
        received = [documents.diff("room", b"\0")[1]]
        for words, expected_path in (("a", "ring"), ("b" * 100_000, "direct"), ("c", "ring")):
            other_worker.write("room", ann.write(words))
            room.catch_up()
            path, message = sent.get(timeout=SECONDS)
            received += [update.body for update in read_messages(message)]
            assert (path, text_of(*received)) == (expected_path, str(ann.text))
        assert [room.position] == store.positions(["room"])


def join(room: Room) -> tuple[Mock, gevent.queue.Queue[Entry]]:
    """Add an editor that keeps up, and return it with the awareness entries that it is sent."""
    editor = Mock()
    received = gevent.queue.Queue[Entry]()

    def send(data: bytes, binary: bool) -> None:
        for message in read_messages(data):
            for entry in awareness.read_entries(message.body):
                received.put(entry)

    editor.client = Mock(closing=False, lagging=False, unread=0, send=send)
    room.enter(editor)
    return editor, received


def test_awareness_states_that_the_room_already_has_are_not_sent_again() -> None:
    """Whenever a worker opens the room, all other workers send the states of all their editors."""
    relay = Mock()
    _, received = join(Room("room", Mock(), relay, Mock(), awareness.Awareness(1024)))
    _, receive = relay.listen.call_args.args
    ann = Entry(1, 1, b'"Ann"')
    bob = Entry(2, 1, b'"Bob"')
    for entries in ([ann], [ann, bob]):
        receive(AwarenessUpdate(awareness.message(entries)))
        assert received.get(timeout=SECONDS) == entries[-1]


@pytest.mark.parametrize("is_relayed", [False, True])
def test_awareness_flood_is_paced_and_does_not_starve_other_clients(
    is_relayed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    fanout = Mock()
    relay = Mock()
    pauses = list[float]()
    room = Room("room", fanout, relay, Mock(), awareness.Awareness(16 << 10))
    _, received = join(room)
    _, receive = relay.listen.call_args.args
    state = b'"%s"' % (b"x" * 16_000)
    ann = Entry(99, 1, b'"Ann"')

    def flood(seconds: float) -> None:
        """Replace every state during each of the first 100 pauses."""
        pauses.append(seconds)
        entries = [Entry(client_id, len(pauses), state) for client_id in range(20) if len(pauses) <= 100]
        if is_relayed:
            receive(AwarenessUpdate(awareness.message(entries)))
        else:
            room.publish_awareness(entries)

    senders = gevent.pool.Group()
    monkeypatch.setattr(awareness_queue, "gevent", Mock(spawn=senders.spawn, sleep=flood))
    flood(0)
    room.publish_awareness([ann])
    assert senders.join(SECONDS, raise_error=True)
    entries = [received.get() for _ in range(received.qsize())]
    assert entries.index(ann) == 20
    assert {entry.client_id: entry.clock for entry in entries} == {**dict.fromkeys(range(20), 100), 99: 1}
    relayed = [call.args[1].message for call in relay.send.call_args_list[1:]]
    assert sum(map(len, relayed)) + len(awareness.message(entries)) < sum(pauses) * awareness_queue.BYTES_PER_SECOND
    fanout.channels.publish.assert_not_called()  # Overrunning the ring buffer would disconnect slow clients.


@pytest.mark.parametrize("backlog", [{"unread": 1 << 20}, {"lagging": True}], ids=["queue", "ring"])
def test_slow_editor_skips_awareness_changes_and_then_gets_the_latest_ones(backlog: dict[str, int]) -> None:
    room = Room("room", Mock(), Mock(), Mock(), awareness.Awareness(1024))
    (slow, received) = join(room)
    (_, witnessed) = join(room)
    slow.client.configure_mock(**backlog)
    changes = [Entry(1, 1, b"1"), Entry(2, 1, b"1"), Entry(1, 2, b"2"), Entry(2, 2, b"null")]
    for entry in changes:
        room.publish_awareness(room.awareness.apply([entry], None, math.inf))
        assert witnessed.get(timeout=SECONDS) == entry
    gevent.joinall([room._to_editors._sender], SECONDS)
    assert received.empty()
    slow.client.configure_mock(unread=0, lagging=False)
    room.send_keepalives()
    assert [received.get(timeout=SECONDS) for _ in range(2)] == changes[2:]


def test_repeated_queries_of_other_workers_are_answered_together() -> None:
    """An editor causes a query each time that it connects to a worker on which the room is not open."""
    relay = Mock()
    ann = Entry(1, 1, b'"Ann"')
    room = Room("room", Mock(), relay, Mock(), awareness.Awareness(1024))
    room.awareness.apply([ann], Mock(), math.inf)
    _, receive = relay.listen.call_args.args
    for _ in range(10):
        receive(AwarenessQuery())
    room.close()
    assert [call.args[1] for call in relay.send.call_args_list[1:]] == [AwarenessUpdate(awareness.message([ann]))]
