"""One client, with or without the password, cannot monopolise the broker or use up its gRPC calls."""

import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator

import pytest

from fastcore_services.tasks.data.protocol import password_hash
from tests.support.ports import free_ports
from tests.support.processes import stopped_children
from tests.support.waiting import SECONDS
from tests.tasks.support.broker_process import BrokerProcess, Peer

PASSWORD = "open sesame"
COMMANDS = 2000

#: Starts calls without credentials that never send their request, and prints the status of the calls that follow.
#: It runs in a process of its own, because gRPC's threads do not survive the forks of other tests.
GRPC_CLIENT = """
import sys, threading, grpc

address, held_method, credential = sys.argv[1:]
channel = grpc.insecure_channel(address)
grpc.channel_ready_future(channel).result()
never = threading.Event()
held = [channel.stream_stream(held_method)(iter(never.wait, True)) for _ in range(40)]
if held_method.startswith("/fastcore"):
    print(*{call.code().name for call in held})
else:
    done = threading.Semaphore(0)
    for call in held:
        call.add_done_callback(lambda _: done.release())
    for _ in range(20):
        done.acquire()
for metadata in ((), [("authorization", f"Bearer {credential}")]):
    call = channel.unary_unary("/fastcore.tasks.v1.Queue/EnqueueMany").future(b"", metadata=metadata)
    print(call.code().name)
never.set()
"""


@pytest.fixture(scope="module")
def grpc_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    (port,) = free_ports(1)
    settings = f"password: {PASSWORD}\ngrpc: '127.0.0.1:{port}'\nlimits: {{connections: 20}}\n"
    running = BrokerProcess(tmp_path_factory.mktemp("grpc") / "jobs", settings)
    yield port
    running.stop()


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    running = BrokerProcess(tmp_path_factory.mktemp("tasks") / "jobs", f"password: {PASSWORD}\n")
    yield running
    running.stop()


def authenticated(broker: BrokerProcess) -> Peer:
    peer = Peer(broker.port, greet=False)
    challenge = json.loads(peer.greeting[3:])
    assert peer.call("HELLO", {"v": 2, "pwdhash": password_hash(PASSWORD, challenge["s"], challenge["i"])}) == "OK"
    return peer


def executed(info: bytes) -> int:
    return int(json.loads(info)["server"]["command_count"])


def grpc_statuses(port: int, held_method: str, credential: str) -> list[str]:
    command = [sys.executable, "-c", GRPC_CLIENT, f"127.0.0.1:{port}", held_method, credential]
    return subprocess.check_output(command, text=True, timeout=SECONDS).split()


def test_pipelined_commands_do_not_delay_another_client(broker: BrokerProcess) -> None:
    with authenticated(broker) as greedy, authenticated(broker) as other:
        before = executed(other.call("INFO"))
        with stopped_children(broker.process.pid):
            greedy.sock.sendall(b"INFO\r\n" * COMMANDS)
            other.send("INFO")
        assert executed(other.read_reply()) - before < COMMANDS
        counts = [executed(greedy.read_reply()) for _ in range(COMMANDS)]
        assert counts == sorted(set(counts))


def test_wrong_passwords_do_not_delay_an_authenticated_client(broker: BrokerProcess) -> None:
    with contextlib.ExitStack() as held:
        other = held.enter_context(authenticated(broker))
        attackers = [held.enter_context(Peer(broker.port, greet=False)) for _ in range(50)]
        before = executed(other.call("INFO"))
        with stopped_children(broker.process.pid):
            for attacker in attackers:
                attacker.send("HELLO", {"v": 2, "pwdhash": "0" * 64})
            other.send("INFO")
        assert executed(other.read_reply()) - before < len(attackers) / 2
        with pytest.raises(OSError, match="wrong password"):
            attackers[0].read_reply()


@pytest.mark.full
def test_broker_stops_executing_requests_of_a_client_that_does_not_read_its_replies(broker: BrokerProcess) -> None:
    with authenticated(broker) as greedy, authenticated(broker) as other:
        jobs = [{"jid": f"j{n}", "jobtype": "t", "args": [], "queue": f"{n:0200}"} for n in range(500)]
        assert other.call("PUSHB", jobs) == b"{}"
        count = executed(other.call("INFO"))
        before = count
        greedy.sock.sendall(b"INFO\r\n" * 300)  # Each reply has 100 KB.
        greedy.read_reply()
        probes = 1
        while (latest := executed(other.call("INFO"))) != count + 1:
            count = latest
            probes = probes + 1
        assert latest - before - probes < 200
        for _ in range(299):
            greedy.read_reply()
        assert other.call("FLUSH") == "OK"


@pytest.mark.parametrize(
    ("held_method", "expected"),
    [
        ("/fastcore.tasks.v1.Queue/Enqueue", ["UNAUTHENTICATED", "UNAUTHENTICATED", "OK"]),
        ("/grpc.health.v1.Health/Watch", ["UNAUTHENTICATED", "OK"]),
    ],
)
def test_unauthenticated_grpc_calls_do_not_use_up_the_concurrent_call_limit(
    grpc_port: int, held_method: str, expected: list[str]
) -> None:
    statuses = grpc_statuses(grpc_port, held_method, PASSWORD)
    assert [status for status in statuses if status != "RESOURCE_EXHAUSTED"] == expected
