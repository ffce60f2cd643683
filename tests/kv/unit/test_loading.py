"""The reply to clients that connect while a node loads its keys."""

import fcntl
import resource
import socket
from types import SimpleNamespace

import gevent
import gevent.socket
import pytest

from fastcore_services.kv import loading
from tests.support.waiting import SECONDS

FD_SETSIZE = 1024


def test_client_with_a_high_file_descriptor_number_receives_the_loading_error(monkeypatch: pytest.MonkeyPatch) -> None:
    if resource.getrlimit(resource.RLIMIT_NOFILE)[0] <= FD_SETSIZE:
        pytest.skip("needs more than 1,024 open files")
    monkeypatch.setattr(loading, "GRACE_PERIOD", 0)
    monkeypatch.setattr(loading, "REQUEST_TIMEOUT", SECONDS)
    with socket.create_server(("127.0.0.1", 0)) as server:

        def accept() -> tuple[socket.socket]:
            with server.accept()[0] as low:
                return (socket.socket(fileno=fcntl.fcntl(low, fcntl.F_DUPFD_CLOEXEC, FD_SETSIZE)),)

        with gevent.socket.create_connection(server.getsockname(), SECONDS) as client:
            client.sendall(b"PING\r\n")
            listener = SimpleNamespace(fileno=server.fileno, accept=accept)
            rejecting = gevent.spawn(loading.reject_clients, [listener], tls=False)
            try:
                assert client.recv(100) == loading.LOADING
            finally:
                rejecting.kill()
