"""Only a request that a view has signed reaches a stream."""

import http.client
from collections.abc import Iterator

import pytest

from fastcore_client._shared.stream_grants import PATH
from tests.realtime.support.event_reader import COMPLETE, EventReader, signed_path
from tests.realtime.support.process import OPEN, RealtimeProcess

SETTINGS = OPEN + "api_key_alternate: next-key\norigins: [https://app.example]\ntimeouts: {ping: 100ms, pong: 100ms}\n"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    server = RealtimeProcess(tmp_path_factory.mktemp("realtime"), SETTINGS + "limits: {connections: 8}", workers=1)
    batch = {"name": "private", "job": "private", "attempt": 1, "events": ["secret"], "outcome": "success"}
    server.api("stream_write", batches=[batch])
    yield server
    server.stop()


def with_signature_of(path: str, other: str) -> str:
    return f"{path.partition('.')[0]}.{other.partition('.')[2]}"


@pytest.mark.parametrize(
    "path",
    [
        PATH,
        f"{PATH}?.",
        f"{PATH}?%ff.%00",
        signed_path("job", "private").partition(".")[0],
        signed_path("job", "private", key="guessed"),
        signed_path("job", "private", key=""),
        signed_path("job", "private", seconds=-1),
        with_signature_of(signed_path("job", "private"), signed_path("job", "own")),
        with_signature_of(signed_path("job", "private"), signed_path("named", "private")),
    ],
    ids=["bare", "empty", "binary", "unsigned", "wrong key", "no key", "expired", "other job", "other kind"],
)
def test_request_without_a_valid_signature_is_refused(server: RealtimeProcess, path: str) -> None:
    with EventReader(server.port, path) as reader:
        assert reader.response.status == 403
        assert b"secret" not in reader.response.read()


def test_alternate_key_signs_too(server: RealtimeProcess) -> None:
    with EventReader(server.port, signed_path("job", "private", key="next-key")) as reader:
        assert (reader.read_to_end(), reader.text) == (COMPLETE, "secret")


def test_named_stream_is_not_the_job_of_the_same_name(server: RealtimeProcess) -> None:
    server.api("stream_write", batches=[{"name": "private", "events": ["public"], "outcome": "success"}])
    with EventReader(server.port, signed_path("named", "private")) as reader:
        assert (reader.read_to_end(), reader.text) == (COMPLETE, "public")
    with EventReader(server.port, signed_path("job", "private")) as reader:
        assert (reader.read_to_end(), reader.text) == (COMPLETE, "secret")


@pytest.mark.parametrize("channel", ["\x00stream job:private", "job:private"])
def test_no_channel_leads_to_a_stream(server: RealtimeProcess, channel: str) -> None:
    with server.connect() as client:
        assert "error" in client.command("subscribe", channel=channel)
    with EventReader(server.port, signed_path("channel", channel)) as reader:
        assert reader.response.status == 404


@pytest.mark.parametrize(("origin", "allowed"), [("https://app.example",) * 2, ("https://evil.example", None)])
def test_only_listed_origins_may_read_the_response(server: RealtimeProcess, origin: str, allowed: str | None) -> None:
    with EventReader(server.port, signed_path("job", "private"), headers={"Origin": origin}) as reader:
        assert reader.response.getheader("Access-Control-Allow-Origin") == allowed


@pytest.mark.parametrize(("method", "status"), [("HEAD", 200), ("POST", 405)])
def test_other_methods_open_no_stream(server: RealtimeProcess, method: str, status: int) -> None:
    connection = http.client.HTTPConnection("127.0.0.1", server.port)
    connection.request(method, signed_path("named", "silent"))
    assert connection.getresponse().status == status
    connection.close()


def test_idle_reader_gets_comments_and_need_not_answer(server: RealtimeProcess) -> None:
    with EventReader(server.port, signed_path("named", "silent")) as reader:
        while reader.comments < 5:
            reader.read_block()


@pytest.mark.parametrize("name", ["end", "reset", "a\nid: 1", "x" * 101])
def test_invalid_event_name_refuses_only_its_own_batch(server: RealtimeProcess, name: str) -> None:
    batches = [{"name": "bad", "events": [{"event": name}]}, {"name": "good", "events": ["a"]}]
    refused, accepted = server.api("stream_write", batches=batches)["receipts"]
    assert "cannot be the name of an event" in refused["refused"]
    assert accepted == {"next": 1}


def test_reader_beyond_the_connection_limit_is_asked_to_come_back(server: RealtimeProcess) -> None:
    readers = [EventReader(server.port, signed_path("named", "crowded")) for _ in range(9)]
    assert readers[-1].response.status == 200  # An EventSource would give up after any other status.
    assert list(readers[-1]) == []
    for reader in readers:
        reader.close()
    server.wait_log("too many connections")
