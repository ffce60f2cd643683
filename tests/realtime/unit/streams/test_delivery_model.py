"""The client's outbox and the server's rules together, with requests and replies that are lost, late or repeated."""

import random

import msgspec

from fastcore_client.realtime.outbox import Outbox
from fastcore_client.realtime.streams import encode_event
from fastcore_services.realtime.core import stream_log
from fastcore_services.realtime.core.server_sent_events import format_event
from fastcore_services.realtime.core.stream_log import PAGE_BYTES, Batch, Receipt
from tests.support.seeds import SEED

BYTES_MAX = 1 << 30


class Server:
    """One stream in a store."""

    def __init__(self) -> None:
        self.record: bytes | None = None
        self.pages = b""

    @property
    def state(self) -> stream_log.State | None:
        return stream_log.decode_record(self.record, now=-1)

    def apply(self, request: bytes) -> Receipt:
        batch = msgspec.json.decode(request, type=Batch)
        receipt, append = stream_log.apply_batch(self.state, batch, "epoch", BYTES_MAX)
        if append is not None:
            earlier = b"" if append.starts_epoch else self.pages
            assert len(earlier) == append.first_page * PAGE_BYTES
            self.pages = earlier + append.pages
            self.record = stream_log.encode_record(append.state, bytes(stream_log.VERSION_BYTES))
        return receipt


def run(outbox: Outbox, rng: random.Random) -> tuple[list[str], bytes]:
    """Write random events until the server has the end. Return them, and the bytes that it has stored."""
    server = Server()
    written: list[str] = []
    sent: list[bytes] = []
    snapshots: list[tuple[bytes | None, bytes]] = [(None, b"")]
    while not outbox.is_closed:
        for _ in range(rng.choice([0, 1, 3, 2500] if len(sent) < 3 else [0, 1, 3]) if outbox.outcome is None else 0):
            written.append(f"{len(written)}\n" + "é" * rng.choice([0, 5, 600]))
            outbox.add(encode_event(written[-1]), BYTES_MAX)
        if len(sent) > 30:
            outbox.outcome = "success"
        batch = outbox.next_batch()
        sent.append(msgspec.json.encode(batch))
        fault = rng.random()
        if fault < 0.1:  # The request is lost.
            continue
        if fault < 0.2:  # An earlier request arrives late.
            server.apply(rng.choice(sent))
        elif fault < 0.3:  # The store restarts, or a replica that lags takes over.
            server.record, server.pages = rng.choice(snapshots)
        receipt = server.apply(sent[-1])
        snapshots.append((server.record, server.pages))
        if rng.random() > 0.2:  # Otherwise the reply is lost.
            outbox.acknowledge(batch, msgspec.to_builtins(receipt))
    state = server.state
    assert state is not None and state.outcome == "success"
    stored = server.pages + state.tail
    assert state.length == len(stored)
    assert state.is_complete
    return written, stored


def test_stream_has_each_event_once_and_in_order() -> None:
    for number in range(60):
        written, stored = run(Outbox("s", attempt=1), random.Random(SEED + number))
        assert stored == b"".join(map(format_event, written)), number


def test_outbox_holds_a_bounded_amount_while_the_server_is_away() -> None:
    outbox = Outbox("s", attempt=1)
    for _ in range(1000):
        outbox.add(encode_event("x" * 98), bytes_max=250)
    assert msgspec.json.decode(outbox.next_batch().events) == ["x" * 98, "x" * 98, {"event": "gone"}]
