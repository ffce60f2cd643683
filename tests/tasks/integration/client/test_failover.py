"""Failover between brokers, and retries while their database is down."""

import contextlib
import gc
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from fastcore_client import App, UnavailableError
from fastcore_client.client import Client
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS
from tests.tasks.support.fake_broker import (
    DATABASE_DOWN,
    AsyncioClient,
    FakeBroker,
    ServerConnection,
    echo,
    hangs,
    lacks_database,
    with_both_clients,
    with_both_clients_if_full,
)

FAULTS: dict[str, Callable[[ServerConnection], Any]] = {
    "closes": lambda connection: (connection.greet(), connection.line()),
    "hangs": hangs,
    "never-greets": lambda connection: connection.line(),
    "rejects-hello": lambda connection: connection.greet(reply=DATABASE_DOWN),
    "lacks-database": lacks_database,
}


@pytest.mark.parametrize("form", ["list", "string", "environment"])
def test_app_accepts_several_broker_urls(
    serve: Callable[..., FakeBroker], form: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    urls = [f"tcp://:pass,word@127.0.0.1:{free_ports(1)[0]}", serve(echo).url]
    monkeypatch.setenv("FASTCORE_TASKS_URL", ",".join(urls) if form == "environment" else "invalid")
    app = App(urls if form == "list" else ", ".join(urls) if form == "string" else None)
    assert app.broker.call("FETCH", b"q") == b"FETCH q"
    app.close()


@pytest.mark.parametrize("urls", [[], "tcp://:secret@a:1,b:2", "tcp://a:1,http://:secret@b:2"])
def test_invalid_url_lists_are_rejected_without_showing_passwords(urls: Any) -> None:
    with pytest.raises(ValueError, match="URL") as error:
        App(urls)
    assert "secret" not in str(error.value)


@pytest.mark.parametrize(
    ("fault", "client_class"),
    [
        *((fault, Client) for fault in FAULTS),
        *(
            pytest.param(fault, AsyncioClient, marks=pytest.mark.full if fault in ("hangs", "never-greets") else ())
            for fault in FAULTS
        ),
    ],
)
def test_call_fails_over_to_the_next_broker_and_stays_there(
    serve: Callable[..., FakeBroker], fault: str, client_class: type[Client]
) -> None:
    healthy = serve(echo).url
    with client_class([serve(FAULTS[fault]).url, healthy], timeout=6) as client:
        assert client.call("PUSH", b"a") == b"PUSH a"
        assert str(client.address) == healthy


@pytest.mark.full
@with_both_clients_if_full
def test_time_spent_waiting_for_a_job_does_not_count_against_failover(
    serve: Callable[..., FakeBroker], client_class: type[Client]
) -> None:
    def closes_during_the_wait(connection: ServerConnection) -> None:
        connection.greet()
        connection.line()
        time.sleep(1.1)  # Longer than the client's timeout, but shorter than a broker may hold the request.

    with client_class([serve(closes_during_the_wait).url, serve(echo).url], timeout=1) as client:
        assert client.call("TRACK", b"WAIT a") == b"TRACK WAIT a"


@with_both_clients
def test_call_retries_while_the_database_is_down(serve: Callable[..., FakeBroker], client_class: type[Client]) -> None:
    behaviours = iter([lacks_database, lacks_database, echo])
    with client_class(serve(lambda connection: next(behaviours)(connection)).url, timeout=SECONDS) as client:
        assert client.call("PUSH", b"a") == b"PUSH a"


@with_both_clients_if_full
def test_call_raises_unavailable_if_the_database_stays_down(
    serve: Callable[..., FakeBroker], client_class: type[Client]
) -> None:
    with client_class(serve(lacks_database).url, timeout=0.5) as client, pytest.raises(UnavailableError):
        client.call("PUSH", b"a")


def test_connection_that_was_given_up_closes_without_the_garbage_collector(serve: Callable[..., FakeBroker]) -> None:
    """An idle worker's supervisor may not collect garbage for hours."""
    closed = threading.Event()

    def loses_database(connection: ServerConnection) -> None:
        connection.greet()
        connection.reply()
        connection.reply(DATABASE_DOWN)
        if not connection.line():
            closed.set()

    behaviours = iter([FAULTS["closes"], loses_database, echo])
    with Client(serve(lambda connection: next(behaviours)(connection)).url, timeout=SECONDS) as client:
        gc.disable()
        try:
            assert client.call("PUSH", b"a") == b"OK"
            assert client.call("PUSH", b"b") == b"PUSH b"
            assert closed.wait(SECONDS)
        finally:
            gc.enable()


def test_fetch_that_was_sent_is_not_repeated_on_another_broker(serve: Callable[..., FakeBroker]) -> None:
    with Client([serve(FAULTS["closes"]).url, serve(echo).url]) as client:
        with pytest.raises(UnavailableError):
            client.call("FETCH", b"q")
        assert client.call("FETCH", b"q") == b"FETCH q"


def holds_long_polls(is_polling: threading.Event) -> Callable[[ServerConnection], None]:
    """Return a script that never answers a long poll, and closes a connection that sends PUSH."""

    def script(connection: ServerConnection) -> None:
        connection.greet()
        if not connection.line().startswith(b"PUSH"):
            is_polling.set()
            connection.sock.settimeout(None)
            connection.line()

    return script


@with_both_clients
@pytest.mark.parametrize("command", ["CANCELLED", "TRACK", "WATCH", "FETCHB"])
def test_long_poll_moves_when_another_client_of_the_process_fails_over(
    serve: Callable[..., FakeBroker], client_class: type[Client], command: str, caplog: pytest.LogCaptureFixture
) -> None:
    is_polling = threading.Event()
    urls = [serve(holds_long_polls(is_polling)).url, serve(echo).url]

    def poll() -> bytes | None:
        with contextlib.suppress(UnavailableError):
            return waiter.call(command, b"a")
        assert command == "FETCHB", "only a fetch must be repeated by its caller"
        return waiter.call(command, b"a")

    with ThreadPoolExecutor() as threads, client_class(urls, timeout=3600) as waiter, Client(urls) as producer:
        reply = threads.submit(poll)
        assert is_polling.wait(SECONDS)
        assert producer.call("PUSH", b"a") == b"PUSH a"
        assert reply.result(SECONDS) == f"{command} a".encode()
    assert caplog.messages == [
        f"failing over from the broker at {urls[0]} to {urls[1]}: the broker closed the connection"
    ]


def test_new_client_starts_with_the_broker_that_the_process_uses(serve: Callable[..., FakeBroker]) -> None:
    urls = [serve(FAULTS["closes"]).url, serve(echo).url]
    with Client(urls) as client:
        client.call("PUSH", b"a")
    assert str(Client(urls).address) == urls[1]


@with_both_clients
def test_failover_of_another_client_does_not_resend_a_pending_enqueue(
    serve: Callable[..., FakeBroker], client_class: type[Client]
) -> None:
    has_arrived = threading.Event()
    may_reply = threading.Event()

    def is_slow(connection: ServerConnection) -> None:
        connection.greet()
        if connection.line() == b"PUSH slow":
            has_arrived.set()
            may_reply.wait(SECONDS)
            connection.sock.sendall(b"+OK\r\n")

    urls = [serve(is_slow).url, serve(echo).url]
    with ThreadPoolExecutor() as threads, client_class(urls, timeout=2 * SECONDS) as patient, Client(urls) as other:
        reply = threads.submit(patient.call, "PUSH", b"slow")
        assert has_arrived.wait(SECONDS)
        other.call("PUSH", b"a")
        may_reply.set()
        assert reply.result(SECONDS) == b"OK"
        assert patient.call("PUSH", b"next") == b"PUSH next"
