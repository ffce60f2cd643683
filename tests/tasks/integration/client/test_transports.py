"""The client over TLS, Unix sockets and host names."""

import socket
import ssl
import threading
from collections.abc import Callable
from pathlib import Path

import pytest
import trustme

from fastcore_client import UnavailableError
from fastcore_client.client import Client
from tests.support.fragmenting import Pki
from tests.support.waiting import SECONDS
from tests.tasks.support.fake_broker import (
    FakeBroker,
    echo,
    with_both_clients,
)


@with_both_clients
def test_tls_supports_concurrent_large_calls_and_verifies_certificate(
    serve: Callable[..., FakeBroker], client_class: type[Client]
) -> None:
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    broker = serve(echo, tls=context)
    trusting = ssl.create_default_context()
    authority.configure_trust(trusting)
    large = b"x" * 3_000_000
    with client_class(broker.url, tls=trusting) as client:
        received: list[bytes | None] = []
        threads = [threading.Thread(target=lambda: received.append(client.call("E", large))) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(SECONDS)
        assert received == [b"E " + large] * 4
    with pytest.raises(UnavailableError, match="certificate"):
        client_class(broker.url, timeout=60).call("E")  # A certificate error fails immediately, without retries.


def test_broker_greeting_in_the_same_tcp_segment_as_the_tls_handshake_is_read(
    serve: Callable[..., FakeBroker], tmp_path: Path
) -> None:
    pki = Pki(tmp_path)
    context = pki.server()
    context.maximum_version = ssl.TLSVersion.TLSv1_2  # The server sends the last handshake message.
    broker = serve(echo, tls=context)
    broker._listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)  # Accepted sockets inherit it.
    with Client(broker.url, tls=pki.client()) as client:
        assert client.call("E", b"1") == b"E 1"


@with_both_clients
def test_client_connects_over_unix_socket(
    serve: Callable[..., FakeBroker], tmp_path: Path, client_class: type[Client]
) -> None:
    with client_class(serve(echo, path=str(tmp_path / "socket")).url) as client:
        assert client.call("E", b"1") == b"E 1"


@with_both_clients
def test_client_resolves_a_host_name(serve: Callable[..., FakeBroker], client_class: type[Client]) -> None:
    with client_class(serve(echo).url.replace("127.0.0.1", "localhost")) as client:
        assert client.call("E", b"1") == b"E 1"
