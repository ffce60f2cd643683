"""A job may have 16 MB on every way into the broker, and a large request holds up no other."""

import contextlib
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from fastcore_client import App, TooLargeError, chain
from fastcore_client.client import Client
from fastcore_client.job import JOB_BYTES_MAX, LARGE_BYTES
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess

LARGEST = JOB_BYTES_MAX - 2000
WAYS_IN = ["enqueue", "enqueue_many", "workflow", "http", "schedule"]


@pytest.fixture(scope="module")
def embedded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    process = BrokerProcess(tmp_path_factory.mktemp("size") / "data")
    yield process
    process.stop()


@pytest.fixture(scope="module")
def database_url() -> Iterator[str]:
    with contextlib.closing(PostgresServer()) as server:
        yield f"postgresql://tester@127.0.0.1:{server.port}/postgres"


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory, database_url: str) -> Iterator[BrokerProcess]:
    process = BrokerProcess(tmp_path_factory.mktemp("size") / "data", f"store: {database_url}\n")
    yield process
    process.stop()


def enqueue(request: pytest.FixtureRequest, broker: BrokerProcess, way: str, text: str) -> None:
    """Enqueue a job with the argument `text`, in the queue that is named after `way`."""
    fields = {"jobtype": "t", "queue": way, "args": [text]}
    with contextlib.closing(App(f"tcp://127.0.0.1:{broker.port}", timeout=SECONDS)) as app:
        task = app.task(name="t", queue=way)(lambda text: None)
        match way:
            case "enqueue":
                task.enqueue(text)
            case "enqueue_many":
                task.enqueue_many([(text,)])
            case "workflow":
                chain(task.job(text), task.job()).enqueue()
            case "http":
                broker.post("/jobs", fields)
            case "schedule":
                broker.request("PUT", "/schedules/s", {"every": 86_400, "job": fields})
                broker.post("/schedules/s/run", {})
                broker.request("DELETE", "/schedules/s")
            case "sql":
                with psycopg.connect(request.getfixturevalue("database_url")) as connection:
                    task.enqueue_with(connection, text)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("store", "way"), [*(("embedded", way) for way in WAYS_IN), *(("postgres", way) for way in [*WAYS_IN, "sql"])]
)
def test_largest_job_reaches_its_worker(request: pytest.FixtureRequest, store: str, way: str) -> None:
    broker = request.getfixturevalue(store)
    text = "x" * LARGEST
    enqueue(request, broker, way, text)
    with broker.connect("w") as peer:
        job = eventually(lambda: peer.fetch(way))
        is_intact = job["args"] == [text]  # pytest would take minutes to show a difference.
        assert is_intact and peer.call("ACK", {"jid": job["jid"]}) == "OK"


@pytest.mark.parametrize("way", ["enqueue", "workflow"])
def test_larger_job_is_rejected_with_the_limit(
    request: pytest.FixtureRequest, embedded: BrokerProcess, way: str
) -> None:
    with pytest.raises(TooLargeError, match=f"at most {JOB_BYTES_MAX}"):
        enqueue(request, embedded, way, "x" * JOB_BYTES_MAX)


def test_large_request_is_refused_before_hello(embedded: BrokerProcess) -> None:
    with embedded.connect(greet=False) as peer:
        peer.sock.sendall(bytes(LARGE_BYTES + 1))
        with pytest.raises(OSError, match=rf"at most {LARGE_BYTES} bytes \(before HELLO\)"):
            peer.read_reply()


def large_push(jid: str) -> bytes:
    return b"PUSH %b\r\n" % json.dumps({"jid": jid, "jobtype": "t", "args": ["x" * 2 * LARGE_BYTES]}).encode()


def test_large_jobs_may_be_pipelined_behind_hello(embedded: BrokerProcess) -> None:
    with embedded.connect(greet=False) as peer:
        peer.sock.sendall(b'HELLO {"v":2}\r\n' + large_push("first") + large_push("second"))
        assert [peer.read_reply() for _ in range(3)] == ["OK"] * 3


def test_frozen_sender_of_a_large_job_holds_up_no_other(embedded: BrokerProcess) -> None:
    with embedded.connect() as frozen, embedded.connect() as other:
        frozen.sock.sendall(large_push("frozen").removesuffix(b"\r\n"))
        other.push("small")
        other.sock.sendall(large_push("other"))
        assert other.read_reply() == "OK"
        frozen.sock.sendall(b"\r\n")
        assert frozen.read_reply() == "OK"


def test_large_push_does_not_wait_for_the_calls_of_other_threads(embedded: BrokerProcess) -> None:
    """The converse matters more, but cannot be shown without a race: the two do not share a connection."""
    with Client(f"tcp://127.0.0.1:{embedded.port}", wid="shared") as client, ThreadPoolExecutor(1) as pool:
        fetch = pool.submit(client.call, "FETCHB", b'{"queues":["shared"],"wait":30}')
        eventually(lambda: any("shared" in worker["queues"] for worker in embedded.get("/workers")))
        job = {"jid": "shared", "jobtype": "t", "queue": "shared", "args": ["x" * LARGE_BYTES]}
        client.call("PUSH", json.dumps(job).encode())
        assert len(fetch.result(SECONDS) or b"") > LARGE_BYTES
