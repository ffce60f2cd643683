"""An HTTP request that reaches the RESP port, through a browser or a forged server-side request, runs no command."""

import contextlib
import socket
from collections.abc import Iterator

import pytest
import requests

from tests.kv.support.process import KvProcess
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"))
    yield process
    process.stop()


def exchange(kv: KvProcess, request: bytes) -> bytes:
    """Send `request` and return everything that the server sends before it closes the connection."""
    with socket.create_connection(("127.0.0.1", kv.port), SECONDS) as sock:
        sock.sendall(request)
        sock.shutdown(socket.SHUT_WR)
        with sock.makefile("rb") as replies:
            return replies.read()


@pytest.mark.parametrize("method", ["POST", "PUT", "PATCH", "DELETE", "GET"])
def test_body_of_an_http_request_to_the_redis_port_is_not_executed(kv: KvProcess, method: str) -> None:
    with kv.client() as client:
        client.set("kept", "1")
        with contextlib.suppress(requests.ConnectionError):
            requests.request(method, f"http://127.0.0.1:{kv.port}/", data=b"FLUSHALL\r\nQUIT\r\n", timeout=SECONDS)
        assert client.get("kept") == "1"


@pytest.mark.parametrize(
    "head",
    [
        b"post\r\n",
        b"*1\r\n$4\r\nPOST\r\n",
        b"Host: x\r\n",
        b"HOST:x\r\n",
        b"PUT / HTTP/1.0\r\n\r\n",
        b"GET /x HTTP/1.1\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ],
)
def test_redis_port_closes_the_connection_at_the_first_line_of_an_http_request(kv: KvProcess, head: bytes) -> None:
    assert exchange(kv, b"SET before 1\r\n" + head + b"SET after 1\r\n") == b"+OK\r\n"
    with kv.client() as client:
        assert client.get("after") is None


def test_http_text_is_allowed_in_keys_and_values(kv: KvProcess) -> None:
    assert exchange(kv, b"SET Host: HTTP/1.1\r\nGET Host:\r\n") == b"+OK\r\n$8\r\nHTTP/1.1\r\n"


def test_http_request_to_the_redis_port_is_logged(kv: KvProcess) -> None:
    exchange(kv, b"POST / HTTP/1.1\r\n")
    eventually(lambda: any("sent HTTP to the RESP port" in line for line in kv.log), "the warning is logged")
