"""The gRPC server when things end: clients, brokers, itself; and who may talk to it."""

import os
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trustme

from tests.support.fragmenting import FragmentingRelay, Pki
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.support.processes import children
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.tasks.rpc import Client, Refused, RpcServer, generate, lease
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module")
def generated(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return generate(tmp_path_factory.mktemp("generated"))


@pytest.fixture
def connect(generated: Path) -> Iterator[Callable[..., Client]]:
    made: list[Client] = []

    def one(port: int, **options: object) -> Client:
        made.append(Client(generated, port, **options))
        return made[-1]

    yield one
    for client in made:
        client.close()


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., BrokerProcess]]:
    made: list[BrokerProcess] = []

    def one(settings: str = "") -> BrokerProcess:
        made.append(BrokerProcess(tmp_path / f"jobs{len(made)}", settings))
        return made[-1]

    yield one
    for broker in made:
        broker.stop()


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    made = BrokerProcess(tmp_path_factory.mktemp("tasks") / "jobs")
    yield made
    made.stop()


@pytest.fixture
def broker(shared: BrokerProcess) -> BrokerProcess:
    with shared.connect() as peer:
        assert peer.ask("FLUSH") == "OK"
    return shared


@pytest.fixture
def serve(broker: BrokerProcess) -> Iterator[Callable[..., RpcServer]]:
    """In front of the broker."""
    made: list[RpcServer] = []

    def one(*words: str) -> RpcServer:
        control = ("--control", f"127.0.0.1:{broker.control}")
        made.append(RpcServer(*control, *words, FASTCORE_TASKS_URL=f"tcp://127.0.0.1:{broker.port}"))
        return made[-1]

    yield one
    for server in made:
        server.process.kill()
        server.process.wait()


def test_a_worker_that_is_killed_gives_back_at_once(
    broker: BrokerProcess, serve: Callable[..., RpcServer], connect: Callable[..., Client]
) -> None:
    server = serve()
    client = connect(server.port)
    client.enqueue("a")
    for number in range(4):  # a few times: gRPC tells that a stream ends and that it breaks in either order
        dying = connect(server.port)
        assert dying.work().job()["attempt"] == min(number + 1, 2)
        dying.process.kill()
        told = eventually(lambda: client.call("Admin/ExplainJob", id="a")["status"])
        told = eventually(
            lambda: (found := client.call("Admin/ExplainJob", id="a")["status"])["state"] == "JOB_STATE_READY" and found
        )
        assert (told["crashes"], told["failure"]["error_type"]) == (number + 1, "WorkerLost")
    broken = client.work()
    broken.job()
    broken.cancel()
    with pytest.raises(Refused, match="CANCELLED"):
        broken.next("jobs")
    eventually(lambda: client.call("Queue/GetJob", id="a")["state"] == "JOB_STATE_DEAD")


def test_a_stream_outlives_the_broker(
    broker: BrokerProcess, serve: Callable[..., RpcServer], connect: Callable[..., Client]
) -> None:
    client = connect(serve().port)
    for jid in "abc":
        client.enqueue(jid)
    work = client.work(capacity=2)
    first, second = work.job(), work.job()
    broker.kill()
    work.send(done=[lease(first)])
    with pytest.raises(Refused, match="UNAVAILABLE REASON_UNAVAILABLE"):
        client.enqueue("d")
    with pytest.raises(Refused, match="UNAVAILABLE REASON_UNAVAILABLE"):
        client.call("Admin/ListQueues")
    with pytest.raises(Refused, match="UNAVAILABLE REASON_UNAVAILABLE"):
        client.work().job()
    eventually(lambda: client.result(client.ask("health")) == "NOT_SERVING")
    broker.start()
    third = work.job()
    assert third["id"] == "c"
    work.send(done=[lease(second), lease(third)])
    assert work.end() == "OK"
    assert broker.counts() == {}
    eventually(lambda: client.result(client.ask("health")) == "SERVING")


@pytest.mark.full
def test_a_worker_comes_back_to_a_broker_that_was_started_anew(
    start: Callable[..., BrokerProcess], connect: Callable[..., Client]
) -> None:
    [port] = free_ports(1)
    broker = start(f"grpc: 127.0.0.1:{port}\n")
    client = connect(port)
    for end in (broker.kill, broker.stop):
        for jid in "abc":
            client.enqueue(jid)
        work = client.work(capacity=2, id="w")
        first, second = work.job(), work.job()
        end()
        with pytest.raises(Refused, match="UNAVAILABLE"):
            work.next("jobs")
        broker.start()
        work = client.work(capacity=3, id="w", holds=[first["id"]])
        again = [work.job(), work.job()]
        assert sorted(job["id"] for job in again) == [second["id"], "c"]  # what it did not say it has waited again
        work.send(done=[lease(first), *map(lease, again)])
        assert work.end() == "OK"
        assert "refused" not in work.seen and broker.counts() == {}
    # A server that ends by itself is started anew.
    [worker] = children(broker.process.pid)
    for child in children(worker):
        os.kill(child, signal.SIGKILL)
    eventually(lambda: not client.is_refused("Queue/Enqueue", job={"job_type": "t"}))


@pytest.mark.full
def test_socket_directory_can_have_a_long_path_and_is_removed_after_a_kill(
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
def test_over_a_database(start: Callable[..., BrokerProcess], connect: Callable[..., Client]) -> None:
    database = PostgresServer()
    try:
        [port] = free_ports(1)
        broker = start(f"store: postgresql://tester@127.0.0.1:{database.port}/postgres\ngrpc: 127.0.0.1:{port}\n")
        client = connect(port)
        for _ in range(100):
            work = client.work()
            work.send(worker={"id": "another"})  # a mistake: the server ends the stream while it fetches for it
            with pytest.raises(Refused, match="INVALID_ARGUMENT"):
                work.next("jobs")
        client.enqueue("a")
        work = client.work()
        job = work.job()
        assert job["attempt"] == 1
        database.stop()
        work.send(done=[lease(job)])
        with pytest.raises(Refused, match="UNAVAILABLE REASON_UNAVAILABLE"):
            client.enqueue("b")
        database.start()
        assert work.end() == "OK"
        assert "refused" not in work.seen and broker.counts() == {}
    finally:
        database.close()


def test_a_server_that_ends_sends_workers_elsewhere(
    broker: BrokerProcess, serve: Callable[..., RpcServer], connect: Callable[..., Client]
) -> None:
    server = serve()
    client = connect(server.port)
    client.enqueue("a")
    client.enqueue("b")
    work = client.work()
    job = work.job()
    server.process.terminate()
    assert work.next("directive") == "DIRECTIVE_RECONNECT"
    work.send(done=[lease(job)])
    assert work.end() == "OK"
    assert server.process.wait(SECONDS) == 0
    assert broker.counts() == {"ready": 1}


def test_a_server_does_not_wait_for_ever(
    broker: BrokerProcess, serve: Callable[..., RpcServer], connect: Callable[..., Client], tmp_path: Path
) -> None:
    settings = tmp_path / "grpc.yaml"
    settings.write_text("drain: 100ms\n")
    server = serve("-c", str(settings))
    client = connect(server.port)
    client.enqueue("a")
    work = client.work()
    work.job()
    server.process.terminate()
    with pytest.raises(Refused, match=r"UNAVAILABLE REASON_UNAVAILABLE: .*shutting down; reconnect"):
        work.next("jobs")
    assert server.process.wait(SECONDS) == 0
    [told] = broker.get("/jobs?state=ready")
    assert told["crashes"] == 0


def test_password_and_tls(start: Callable[..., BrokerProcess], connect: Callable[..., Client], tmp_path: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "authority.pem")

    def write(of: trustme.CA) -> None:
        made = of.issue_cert("localhost")
        made.private_key_pem.write_to_path(tmp_path / "server.key")
        (tmp_path / "server.pem").write_bytes(b"".join(blob.bytes() for blob in made.cert_chain_pems))

    write(authority)
    [port] = free_ports(1)
    tls = f"{{certificate: {tmp_path}/server.pem, key: {tmp_path}/server.key}}"
    broker = start(f"password: open/sesame\ntls: {tls}\ngrpc: {{listen: '127.0.0.1:{port}', tls: {tls}}}\n")
    connect(port, authority=tmp_path / "authority.pem", password="open/sesame").enqueue("a")
    for wrong in ({}, {"password": "sesame"}):
        client = connect(port, authority=tmp_path / "authority.pem", **wrong)
        with pytest.raises(Refused, match="UNAUTHENTICATED REASON_WRONG_PASSWORD"):
            client.enqueue("a")
        with pytest.raises(Refused, match="UNAUTHENTICATED REASON_WRONG_PASSWORD"):
            client.work().job()
        assert client.result(client.ask("health")) == "SERVING"
    # A server elsewhere, to which the broker speaks TLS.
    url = f"tls://:open%2Fsesame@localhost:{broker.port}"
    away = RpcServer(FASTCORE_TASKS_URL=url, SSL_CERT_FILE=str(tmp_path / "authority.pem"))
    try:
        work = connect(away.port, password="open/sesame").work()
        work.send(done=[lease(work.job())])
        assert work.end() == "OK"
    finally:
        away.process.kill()
        away.process.wait()
    # Certificates are replaced while it runs.
    another = trustme.CA()
    another.cert_pem.write_to_path(tmp_path / "another.pem")
    write(another)
    connect(port, authority=tmp_path / "another.pem", password="open/sesame").enqueue("b")


def test_admin_calls_reach_a_control_plane_that_requires_tls(
    broker: BrokerProcess, connect: Callable[..., Client], tmp_path: Path
) -> None:
    pki = Pki(tmp_path)
    with FragmentingRelay(broker.control, pki.server()) as https:
        server = RpcServer(
            *("--broker", f"tcp://127.0.0.1:{broker.port}", "--control", f"127.0.0.1:{https.port}"),
            FASTCORE_TASKS_GRPC_CONTROL_TLS=f"{{ca_file: {pki.ca_file}}}",
        )
        try:
            assert connect(server.port).call("Admin/ListWorkers") is not None
        finally:
            server.process.kill()
            server.process.wait()
