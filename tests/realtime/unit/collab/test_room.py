"""How a room passes on the updates that other workers have stored."""

import contextlib
from pathlib import Path
from unittest.mock import Mock

import gevent.queue

from fastcore_services.realtime.collab import awareness
from fastcore_services.realtime.collab.document_cache import DocumentCache
from fastcore_services.realtime.collab.protocol import read_messages
from fastcore_services.realtime.collab.relay import AwarenessUpdate
from fastcore_services.realtime.collab.room import Room
from fastcore_services.realtime.collab.store.local import LocalStore
from fastcore_services.realtime.config.collab import Collab
from tests.support.realtime.yjs_updates import Typist, text_of
from tests.support.waiting import SECONDS


def test_large_update_of_another_worker_is_not_copied_to_the_shared_ring_buffer(tmp_path: Path) -> None:
    """One copy per worker could overrun the ring buffer, which disconnects the subscribers of all channels."""
    sent = gevent.queue.Queue[tuple[str, bytes]]()
    fanout, editor, ann, settings = Mock(), Mock(), Typist(), Collab(directory=str(tmp_path))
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


def test_awareness_states_that_the_room_already_has_are_not_sent_again() -> None:
    """Whenever a worker opens the room, all other workers send the states of all their editors."""
    fanout, relay = Mock(), Mock()
    Room("room", fanout, relay, Mock(), awareness.Awareness(1024))
    _, receive = relay.listen.call_args.args
    ann, bob = awareness.Entry(1, 1, b'"Ann"'), awareness.Entry(2, 1, b'"Bob"')
    for entries in ([ann], [ann], [ann, bob]):
        receive(AwarenessUpdate(awareness.message(entries)))
    published = [call.args[1] for call in fanout.channels.publish.call_args_list]
    assert published == [awareness.message([ann]), awareness.message([bob])]


def test_large_awareness_states_of_another_worker_are_not_copied_to_the_shared_ring_buffer() -> None:
    fanout, relay, editor = Mock(), Mock(), Mock()
    Room("room", fanout, relay, Mock(), awareness.Awareness(16 << 10)).enter(editor)
    _, receive = relay.listen.call_args.args
    messages = [awareness.message([awareness.Entry(1, clock, b'"%s"' % (b"x" * 10_000))]) for clock in (1, 2)]
    for message in messages:
        receive(AwarenessUpdate(message))
    gevent.idle()
    fanout.channels.publish.assert_not_called()
    editor.client.send.assert_called_once_with(messages[-1], binary=True)
