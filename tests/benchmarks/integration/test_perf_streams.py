"""Verifies that the benchmark of streams accepts only exact streams, and recognizes saturation."""

import socket

import pytest

from perf.load.realtime.streams.benchmark import Run, compare_runs
from perf.load.realtime.streams.readers import END_DATA, Reader, Token

HEAD = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def parse(*events: bytes) -> list[Token]:
    """Parse a response whose events each arrive in two chunks, the second of them at the event's index plus 10."""
    reads = [(0.0, HEAD)]
    for index, data in enumerate(events):
        for read_at, chunk in ((0.0, b"data: " + data[:2]), (index + 10.0, data[2:] + b"\nid: 1\n\n")):
            reads.append((read_at, b"%x\r\n%b\r\n" % (len(chunk), chunk)))
    with socket.socket() as connection:
        return Reader("job", connection, reads).tokens()


def test_token_counts_as_read_when_its_last_byte_arrives() -> None:
    assert parse(b"0 1000000", b"1 2000000!", END_DATA) == [Token(1, 10), Token(2, 11)]


@pytest.mark.parametrize(
    "events",
    [
        (b"0 1", b"2 1!", END_DATA),
        (b"0 1", b"0 1", b"1 1!", END_DATA),
        (b"0 1", END_DATA),
        (b"0 1!", END_DATA.replace(b"true", b"false")),
    ],
)
def test_stream_with_a_gap_a_repetition_or_a_wrong_end_fails_the_run(events: tuple[bytes, ...]) -> None:
    with pytest.raises(RuntimeError, match="the stream job"):
        parse(*events)


@pytest.mark.parametrize(("written_share", "late_ms"), [(0.9, 50), (1, 2000)])
def test_every_row_names_a_saturated_side(written_share: float, late_ms: float) -> None:
    sustained = Run(100, 1, {"jobs": 1}, 1, 1, 50)
    saturated = Run(90, written_share, {"jobs": 1}, 1, 1, late_ms)
    rows = compare_runs("load", [sustained, sustained], [sustained, saturated])
    assert {row.what for row in rows} == {"load (peer saturated in 1 of 2 runs)"}
