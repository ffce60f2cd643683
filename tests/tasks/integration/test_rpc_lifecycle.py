"""The gRPC server's handling of client failures, broker restarts and authentication."""

import os
import signal
import socket
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trustme

from tests.support.fragmenting import Pki
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.support.processes import children
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.rpc import Client, RpcError, generate, lease


@pytest.fixture(scope="module")
def generated(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return generate(tmp_path_factory.mktemp("generated"))


@pytest.fixture
def connect(generated: Path) -> Iterator[Callable[..., Client]]:
    clients: list[Client] = []

    def create(port: int, **options: object) -> Client:
        clients.append(Client(generated, port, **options))
        return clients[-1]

    yield create
    for client in clients:
        client.close()


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., BrokerProcess]]:
    brokers: list[BrokerProcess] = []

    def create(settings: str = "") -> BrokerProcess:
        brokers.append(BrokerProcess(tmp_path / f"jobs{len(brokers)}", settings))
        return brokers[-1]

    yield create
    for broker in brokers:
        broker.stop()


def test_killing_a_grpc_worker_requeues_its_job_and_increments_the_jobs_crash_count(
    start: Callable[..., BrokerProcess], connect: Callable[..., Client]
) -> None:
    [port] = free_ports(1)
    broker = start(f"grpc: 127.0.0.1:{port}\n")
    client = connect(port)
    client.enqueue("a")
    for number in range(4):  # Repeat, because gRPC reports end of stream and cancellation in either order.
        dying = connect(port)
        assert dying.work().job()["attempt"] == min(number + 1, 2)
        dying.process.kill()
        status = eventually(lambda: (found := broker.get("/jobs/a"))["state"] != "leased" and found)
        assert (status["crashes"], status["failure"]["errtype"]) == (number + 1, "WorkerLost")
        assert number or status["state"] == "ready"
        broker.post("/jobs/a/retry", None)  # Skip the delay that follows a repeated loss.
    broken = client.work()
    broken.job()
    broken.cancel()
    with pytest.raises(RpcError, match="CANCELLED"):
        broken.next("jobs")
    eventually(lambda: client.call("Queue/GetJob", id="a")["state"] == "JOB_STATE_DEAD")


@pytest.mark.full
def test_reconnecting_worker_keeps_held_jobs_after_broker_restart(
    start: Callable[..., BrokerProcess], connect: Callable[..., Client]
) -> None:
    [port] = free_ports(1)
    broker = start(f"grpc: 127.0.0.1:{port}\n")
    client = connect(port)
    for end in (broker.kill, broker.stop):
        for jid in "abc":
            client.enqueue(jid)
        work = client.work(capacity=2, id="w")
        first = work.job()
        second = work.job()
        end()
        with pytest.raises(RpcError, match="UNAVAILABLE"):
            work.next("jobs")
        broker.start()
        work = client.work(capacity=3, id="w", holds=[first["id"]])
        again = [work.job(), work.job()]
        assert sorted(job["id"] for job in again) == [second["id"], "c"]  # The job missing from `holds` was requeued.
        work.send(done=[lease(first), *map(lease, again)])
        assert work.end() == "OK"
        assert "refused" not in work.seen and broker.counts() == {}
    # The broker restarts a gRPC server that has died.
    [worker] = children(broker.process.pid)
    for child in children(worker):
        os.kill(child, signal.SIGKILL)
    eventually(lambda: not client.is_refused("Queue/Enqueue", job={"job_type": "t"}))


@pytest.mark.full
def test_grpc_works_with_a_long_tmpdir_and_restart_removes_the_stale_socket_directory(
    tmp_path: Path, connect: Callable[..., Client]
) -> None:
    [port] = free_ports(1)
    (directory := tmp_path / ("long" * 30)).mkdir()
    broker = BrokerProcess(tmp_path / "jobs", f"grpc: 127.0.0.1:{port}\n", {"TMPDIR": str(directory)})
    try:
        [left] = directory.glob("fastcore-tasks-*")
        broker.kill()
        assert left.exists()
        broker.start()
        [current] = directory.glob("fastcore-tasks-*")
        assert current != left
        client = connect(port)
        eventually(lambda: not client.is_refused("Queue/Enqueue", job={"job_type": "t"}))
    finally:
        broker.stop()
    assert not current.exists()


@pytest.mark.full
def test_work_stream_survives_database_outage(
    start: Callable[..., BrokerProcess], connect: Callable[..., Client]
) -> None:
    database = PostgresServer()
    try:
        [port] = free_ports(1)
        broker = start(f"store: postgresql://tester@127.0.0.1:{database.port}/postgres\ngrpc: 127.0.0.1:{port}\n")
        client = connect(port)
        for _ in range(100):
            work = client.work()
            work.send(worker={"id": "another"})  # This invalid message ends the stream during a fetch.
            with pytest.raises(RpcError, match="INVALID_ARGUMENT"):
                work.next("jobs")
        client.enqueue("a")
        work = client.work()
        job = work.job()
        assert job["attempt"] == 1
        database.stop()
        work.send(done=[lease(job)])
        with pytest.raises(RpcError, match="UNAVAILABLE REASON_UNAVAILABLE"):
            client.enqueue("b")
        database.start()
        assert work.end() == "OK"
        assert "refused" not in work.seen and broker.counts() == {}
    finally:
        database.close()


def test_grpc_with_a_ca_file_admits_only_clients_with_a_certificate(
    start: Callable[..., BrokerProcess], tmp_path: Path
) -> None:
    pki = Pki(tmp_path)
    [port] = free_ports(1)
    start(f"grpc: {{listen: '127.0.0.1:{port}', tls: {pki.block(f'ca_file: {pki.ca_file}')}}}\n")

    def is_admitted(context: ssl.SSLContext) -> bool:
        """Return whether the server begins to speak HTTP/2."""
        context.set_alpn_protocols(["h2"])
        try:
            with (
                socket.create_connection(("127.0.0.1", port), SECONDS) as plain,
                context.wrap_socket(plain, server_hostname="localhost") as secure,
            ):
                return bool(secure.recv(1))
        except (ConnectionError, ssl.SSLError):
            return False

    eventually(lambda: is_admitted(pki.client()), "the gRPC server to start")
    assert not is_admitted(ssl.create_default_context(cafile=pki.ca_file))


def test_grpc_over_tls_requires_password_and_reloads_certificate(
    start: Callable[..., BrokerProcess], connect: Callable[..., Client], tmp_path: Path
) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "authority.pem")

    def write(issuer: trustme.CA) -> None:
        certificate = issuer.issue_cert("localhost")
        certificate.private_key_pem.write_to_path(tmp_path / "server.key")
        (tmp_path / "server.pem").write_bytes(b"".join(blob.bytes() for blob in certificate.cert_chain_pems))

    write(authority)
    [port] = free_ports(1)
    tls = f"{{certificate: {tmp_path}/server.pem, key: {tmp_path}/server.key}}"
    start(f"password: open/sesame\ntls: {tls}\ngrpc: {{listen: '127.0.0.1:{port}', tls: {tls}}}\n")
    connect(port, authority=tmp_path / "authority.pem", password="open/sesame").enqueue("a")
    for wrong in ({}, {"password": "sesame"}):
        client = connect(port, authority=tmp_path / "authority.pem", **wrong)
        with pytest.raises(RpcError, match="UNAUTHENTICATED REASON_WRONG_PASSWORD"):
            client.enqueue("a")
        with pytest.raises(RpcError, match="UNAUTHENTICATED REASON_WRONG_PASSWORD"):
            client.work().job()
        assert client.result(client.submit("health")) == "SERVING"
    work = connect(port, authority=tmp_path / "authority.pem", password="open/sesame").work()
    work.send(done=[lease(work.job())])
    assert work.end() == "OK"
    # The running server picks up a new certificate.
    another = trustme.CA()
    another.cert_pem.write_to_path(tmp_path / "another.pem")
    write(another)
    connect(port, authority=tmp_path / "another.pem", password="open/sesame").enqueue("b")
