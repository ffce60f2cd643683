"""Keep-alive connections to a server that closes them at inconvenient times."""

import contextlib
import http.client
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme

from fastcore_services.common.clients import host_addresses
from fastcore_services.common.clients import http as http_client
from fastcore_services.common.clients.http import ConnectionPool, tls_context
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


class Server:
    """Serves one connection per script: it sends each response after a request, and then closes the connection."""

    def __init__(self, *scripts: list[bytes], context: ssl.SSLContext | None = None):
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._context = context
        self._listener.settimeout(SECONDS)
        self.url = f"{'https' if context else 'http'}://127.0.0.1:{self._listener.getsockname()[1]}/"
        self.requests: list[int] = []
        """For each request, the number of its connection."""
        self.closed = threading.Event()
        self.thread = threading.Thread(target=self._serve, args=scripts)
        self.thread.start()

    def _serve(self, *scripts: list[bytes]) -> None:
        with self._listener:
            for number, script in enumerate(scripts):
                with contextlib.suppress(OSError), self._accept() as connection, connection.makefile("rb") as stream:
                    for response in script:
                        if stream.readline():
                            stream.read(int(http.client.parse_headers(stream)["Content-Length"]))
                            self.requests.append(number)
                            connection.sendall(response)
                self.closed.set()

    def _accept(self) -> socket.socket:
        connection = self._listener.accept()[0]
        return self._context.wrap_socket(connection, server_side=True) if self._context else connection


@contextlib.contextmanager
def pool_for(server: Server, *, is_idempotent: bool = False) -> Iterator[ConnectionPool]:
    with contextlib.closing(
        ConnectionPool(server.url, tls_context(server.url, None), is_idempotent=is_idempotent)
    ) as pool:
        yield pool
    server.thread.join()


def post(pool: ConnectionPool) -> bytes:
    return pool.request("POST", [], b"{}", SECONDS, 100).body


@pytest.fixture(autouse=True)
def tolerate_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_client, "SAFE_IDLE_SECONDS", 3600)


def test_connection_is_reused_until_the_server_closes_it() -> None:
    server = Server([OK, OK], [OK])
    with pool_for(server) as pool:
        assert post(pool) == post(pool) == b"ok"
        assert server.closed.wait(SECONDS)
        assert post(pool) == b"ok"
    assert server.requests == [0, 0, 1]


def test_idempotent_request_without_a_response_is_repeated_on_a_new_connection() -> None:
    server = Server([OK, b""], [OK])
    with pool_for(server, is_idempotent=True) as pool:
        assert post(pool) == post(pool) == b"ok"
    assert server.requests == [0, 0, 1]


def test_other_request_without_a_response_is_not_repeated() -> None:
    server = Server([OK, b""], [OK])
    with pool_for(server) as pool:
        post(pool)
        with pytest.raises(OSError, match="without response"):
            post(pool)
        post(pool)
    assert server.requests == [0, 0, 1]


def test_other_request_avoids_a_connection_that_has_been_idle_for_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_client, "SAFE_IDLE_SECONDS", -1)
    server = Server([OK, b""], [OK])
    with pool_for(server) as pool:
        assert post(pool) == post(pool) == b"ok"
    assert server.requests == [0, 1]


def test_interim_responses_are_skipped() -> None:
    interim = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 102 Processing\r\n\r\n"
    server = Server([interim + OK, OK])
    with pool_for(server) as pool:
        assert post(pool) == post(pool) == b"ok"
    assert server.requests == [0, 0]


@pytest.mark.parametrize("response", [OK[:-1], b"HTTP/1.1 200 OK\r\nX-User: adm"], ids=["body", "header"])
def test_truncated_response_is_an_error(response: bytes) -> None:
    with pool_for(Server([response])) as pool, pytest.raises(OSError, match="incomplete"):
        post(pool)


def test_certificate_must_be_signed_by_a_trusted_ca(tmp_path: Path) -> None:
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    server = Server([], [OK, OK], context=context)
    with pool_for(server) as distrustful:
        with pytest.raises(ssl.SSLCertVerificationError):
            post(distrustful)
        tls = tls_context(server.url, str(tmp_path / "ca.pem"))
        with contextlib.closing(ConnectionPool(server.url, tls, is_idempotent=False)) as pool:
            assert post(pool) == post(pool) == b"ok"
    assert server.requests == [1, 1]


def test_connection_is_reused_only_while_the_host_name_has_its_address(monkeypatch: pytest.MonkeyPatch) -> None:
    answer: str | OSError = "127.0.0.1"

    def getaddrinfo(host: str, port: int, *arguments: object, **options: object) -> list[tuple[object, ...]]:
        if isinstance(answer, OSError):
            raise answer
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (answer, port))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(host_addresses, "ADDRESS_SECONDS", 0)
    monkeypatch.setattr(host_addresses, "LOOKUP_WAIT_SECONDS", SECONDS)
    with (
        contextlib.closing(RawUpstream(port=free_ports(1)[0]).serve()) as old,
        contextlib.closing(RawUpstream("127.0.0.2", port=old.port).serve()) as new,
        contextlib.closing(ConnectionPool(f"http://app.test:{old.port}/", None, is_idempotent=True)) as pool,
    ):
        assert post(pool) == post(pool) == b"ok"
        answer = socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        assert post(pool) == b"ok"
        answer = "127.0.0.2"
        assert post(pool) == b"ok"
        assert (len(old.wires), old.received.count(b"POST"), new.received.count(b"POST")) == (1, 3, 1)
        answer = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        with pytest.raises(socket.gaierror):
            post(pool)
