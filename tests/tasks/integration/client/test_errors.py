"""The client's retries, timeouts and errors."""

import hashlib
import json
import socket
import threading
import time
from collections.abc import Callable

import pytest

from fastcore_client import AuthenticationError, RejectedError, UnavailableError
from fastcore_client._internal.handshake import ConnectionLostError
from fastcore_client.client import Client
from fastcore_client.errors import NotUniqueError
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS
from tests.tasks.support.fake_broker import (
    FakeBroker,
    ServerConnection,
    with_both_clients,
    with_both_clients_if_full,
)


@with_both_clients
def test_push_is_retried_after_connection_loss(serve: Callable[..., FakeBroker], client_class: type[Client]) -> None:
    received: list[bytes] = []

    def drop_first_reply(connection: ServerConnection) -> None:
        connection.greet()
        received.append(connection.line())
        if len(received) > 1:
            connection.sock.sendall(b"+OK\r\n")
            connection.line()

    with client_class(serve(drop_first_reply).url) as client:
        assert client.call("PUSH", b'{"jid":"1"}') == b"OK"
    assert received == [b'PUSH {"jid":"1"}'] * 2


def test_fetch_is_not_retried_after_connection_loss(serve: Callable[..., FakeBroker]) -> None:
    received: list[bytes] = []

    def drop_reply(connection: ServerConnection) -> None:
        connection.greet()
        received.append(connection.line())

    with Client(serve(drop_reply).url, wid="w") as client, pytest.raises(UnavailableError, match="closed"):
        client.fetch(["a"])
    assert len(received) == 1


def test_client_reconnects_after_broker_closes_connection(serve: Callable[..., FakeBroker]) -> None:
    def once(connection: ServerConnection) -> None:
        connection.greet()
        connection.reply()

    with Client(serve(once).url) as client:
        for _ in range(3):
            assert client.call("PUSH") == b"OK"


def test_call_retries_until_broker_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    refused = threading.Event()
    sleep = time.sleep

    def pause(seconds: float) -> None:
        refused.set()
        sleep(seconds)

    monkeypatch.setattr(time, "sleep", pause)
    [port] = free_ports(1)
    with Client(f"tcp://127.0.0.1:{port}") as client:
        replies: list[bytes | None] = []
        caller = threading.Thread(target=lambda: replies.append(client.call("PUSH")))
        caller.start()
        assert refused.wait(SECONDS)
        with socket.create_server(("127.0.0.1", port)) as listener:
            sock, _ = listener.accept()
            connection = ServerConnection(sock)
            connection.greet()
            connection.reply()
            caller.join(SECONDS)
            connection.close()
    assert replies == [b"OK"]


@with_both_clients
def test_connection_error_names_address_but_not_password(client_class: type[Client]) -> None:
    [port] = free_ports(1)
    client = client_class(f"tcp://:secret@127.0.0.1:{port}", timeout=0.2)
    with pytest.raises(UnavailableError, match=rf"tcp://127.0.0.1:{port}: Connection refused") as caught:
        client.call("PUSH")
    assert "secret" not in str(caught.value)


@with_both_clients_if_full
def test_call_times_out_when_broker_does_not_reply(
    serve: Callable[..., FakeBroker], client_class: type[Client]
) -> None:
    def never_reply(connection: ServerConnection) -> None:
        connection.greet()
        while connection.line():
            pass

    with (
        client_class(serve(never_reply).url, timeout=0.8) as client,
        pytest.raises(UnavailableError, match="no response within"),
    ):
        client.call("PUSH")


def test_call_times_out_if_the_broker_stops_reading_the_request(serve: Callable[..., FakeBroker]) -> None:
    done = threading.Event()

    def stop_reading(connection: ServerConnection) -> None:
        connection.greet()
        done.wait(SECONDS)

    with Client(serve(stop_reading).url, timeout=0.3) as client, pytest.raises(UnavailableError, match="timed out"):
        client.call("PUSH", bytes(12_000_000))
    done.set()


@with_both_clients_if_full
def test_non_broker_server_causes_protocol_error(serve: Callable[..., FakeBroker], client_class: type[Client]) -> None:
    def http(connection: ServerConnection) -> None:
        connection.sock.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        connection.line()

    with (
        client_class(serve(http).url, timeout=0.8) as client,
        pytest.raises(UnavailableError, match="a reply must be a line"),
    ):
        client.call("PUSH")


def test_error_replies_map_to_exception_and_code(serve: Callable[..., FakeBroker]) -> None:
    replies = [b"-NOTUNIQUE there is one\r\n", b"-FULL too many jobs\r\n", b"-ERR what?\r\n"]

    def refuse(connection: ServerConnection) -> None:
        connection.greet()
        for reply in replies:
            connection.reply(reply)
        connection.line()

    with Client(serve(refuse).url) as client:
        for kind, code, text in [
            (NotUniqueError, "NOTUNIQUE", "there is one"),
            (RejectedError, "FULL", "too many jobs"),
            (RejectedError, "ERR", "what?"),
        ]:
            with pytest.raises(kind, match=text.replace("?", r"\?")) as caught:
                client.call("PUSH")
            assert caught.value.code == code


@with_both_clients
def test_correct_password_is_accepted_and_wrong_one_raises(
    serve: Callable[..., FakeBroker], client_class: type[Client]
) -> None:
    def require_password(connection: ServerConnection) -> None:
        digest = b"right/salt"
        for _ in range(3):
            digest = hashlib.sha256(digest).digest()
        connection.sock.sendall(b'+HI {"v":2,"i":3,"s":"/salt"}\r\n')
        hello = json.loads(connection.line().removeprefix(b"HELLO "))
        if hello["pwdhash"] != digest.hex():
            connection.sock.sendall(b"-ERR wrong password\r\n")
            return
        connection.sock.sendall(b"+OK\r\n")
        connection.reply()
        connection.line()

    host = serve(require_password).url.removeprefix("tcp://")
    with client_class(f"tcp://:right@{host}") as client:
        assert client.call("PUSH") == b"OK"
    with pytest.raises(AuthenticationError, match=f"{host}: wrong password"):
        client_class(f"tcp://:wrong@{host}").call("PUSH")


@with_both_clients
def test_missing_password_raises_authentication_error(
    serve: Callable[..., FakeBroker], client_class: type[Client]
) -> None:
    def require_password(connection: ServerConnection) -> None:
        connection.sock.sendall(b'+HI {"v":2,"i":3,"s":"/salt"}\r\n')
        connection.line()

    with pytest.raises(AuthenticationError, match="add it to the URL"):
        client_class(serve(require_password).url).call("PUSH")


@pytest.mark.parametrize("url", ["http://127.0.0.1", "127.0.0.1:7419", "tcp://", "unix://", "redis://:secret@host"])
def test_invalid_url_is_rejected_without_showing_password(url: str) -> None:
    with pytest.raises(ValueError, match="tcp://:password@host:7419") as caught:
        Client(url)
    assert "secret" not in str(caught.value)


def test_blocking_command_does_not_wait_twice_the_timeout_for_a_silent_broker(
    serve: Callable[..., FakeBroker], monkeypatch: pytest.MonkeyPatch
) -> None:
    recv = socket.socket.recv
    timeouts = []

    def counting_recv(sock: socket.socket, size: int) -> bytes:
        try:
            return recv(sock, size)
        except TimeoutError:
            timeouts.append(sock.gettimeout())
            raise

    with Client(serve(lambda connection: (connection.greet(), connection.reply(), *connection.reader)).url) as client:
        client.call("PUSH")
        connection = client._get_connection()
        connection._timeout = 0.1  # The handshake needs a longer one on a busy machine.
        connection._sock.settimeout(0.1)
        monkeypatch.setattr(socket.socket, "recv", counting_recv)
        with pytest.raises(ConnectionLostError, match="no response within"):
            connection.request(b"TRACK WAIT a\r\n", wait=0.01)
    assert timeouts == [0.1]
