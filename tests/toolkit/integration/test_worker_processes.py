"""Tests how FastcoreWorker shares and limits its work, tolerates views that fork, and ends unfinished requests."""

import contextlib
import os
import signal
import socket
import struct
from pathlib import Path

import pytest

from tests.toolkit.support.gunicorn_server import FASTCORE, Client, Gunicorn, body_of, configured, request

APP = "tests.toolkit.support.wsgi_apps:app"

pytestmark = pytest.mark.full


def test_blocked_worker_leaves_the_rest_of_the_backlog_to_another_worker(tmp_path: Path) -> None:
    for name in ("first", "second"):
        os.mkfifo(tmp_path / name)
    with configured(APP, tmp_path, "", FASTCORE) as (server,), contextlib.ExitStack() as stack:

        def send(path: str) -> Client:
            client = stack.enter_context(Client(server.address))
            client.send(request("GET", path))
            return client

        assert send(f"/blocks_on_pipe?{tmp_path}/first").head()
        # Both wait in the backlog.
        blocking = send(f"/blocks_on_pipe?{tmp_path}/second")
        quick = send("/hello")
        (tmp_path / "first").write_bytes(b"")
        assert blocking.head()
        server.signal(signal.SIGTTIN)
        assert body_of(quick.read_response()) == b"hello"


def test_forked_process_does_not_take_the_workers_connections() -> None:
    with Gunicorn(APP, "--keep-alive", "60") as server, Client(server.address) as client:
        worker = body_of(client.get("/pid"))
        child = int(body_of(client.get("/forks")))
        try:
            for _ in range(200):
                with Client(server.address) as other:
                    assert body_of(other.get("/pid")) == body_of(client.get("/pid")) == worker
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)


def test_request_runs_its_cleanup_code_after_the_graceful_timeout(tmp_path: Path) -> None:
    with configured(APP, tmp_path, "graceful_timeout = 1", FASTCORE) as (server,), Client(server.address) as client:
        client.send(request("GET", "/cleans_up"))
        assert client.head()
        os.kill(server.pids()[0], signal.SIGTERM)  # Only the worker: a stopping master would kill it at the timeout.
        server.wait_for("Worker exiting")
        assert "cleaned up" in server.log_text()


def test_request_whose_client_has_disconnected_counts_towards_worker_connections(tmp_path: Path) -> None:
    settings = """
        worker_connections = 1
        def pre_request(worker, req): worker.log.info("hook begin %s", req.path)
        def post_request(worker, req): worker.log.info("hook end %s", req.path)
    """
    with configured(APP, tmp_path, settings, FASTCORE) as (server,):
        with Client(server.address) as client:
            client.send(request("GET", "/slow?0.5"))
            server.wait_for("hook begin")
            client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        with Client(server.address) as client:
            assert body_of(client.get("/hello")) == b"hello"
        events = [match[1] for match in server.wait_for("hook (.*)", 4)]
        assert events == ["begin /slow", "end /slow", "begin /hello", "end /hello"]
