"""What tests of the gRPC server have: a client (rpc_calls.py, in a process of its own) and the server by itself."""

import itertools
import os
import pickle
import queue
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS

PROTO = ROOT / "src/apps/fastcore_services/tasks/rpc/fastcore_tasks_v1.proto"


def generate(folder: Path) -> Path:
    """What anybody makes of the .proto."""
    words = [f"-I{PROTO.parent}", f"--python_out={folder}", f"--grpc_python_out={folder}", PROTO.name]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *words], check=True)
    return folder


class Refused(Exception):
    """A call's status, its text, and the reason in its details."""

    def __init__(self, code: str, text: str, reason: str):
        super().__init__(f"{code} {reason}: {text}")
        self.code, self.reason = code, reason


class Client:
    def __init__(self, generated: Path, port: int, **options: object):
        self.port = port
        words = [str(generated), f"localhost:{port}", *(f"{name}={value}" for name, value in options.items())]
        program = Path(__file__).with_name("rpc_calls.py")
        self.process = subprocess.Popen(
            [sys.executable, str(program), *words], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self._numbers = itertools.count()
        self._heard: dict[int, queue.Queue[tuple[str, Any]]] = {}
        self._works: list[Work] = []
        self._mutex = threading.Lock()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def call(self, name: str, /, *, waits: bool = True, **request: Any) -> Any:
        """name: as Queue/Enqueue. waits: until there is a server. Raises Refused."""
        return self.result(self.ask("call", name, request, waits))

    def is_refused(self, name: str, /, **request: Any) -> bool:
        try:
            self.call(name, **request)
        except Refused:
            return True
        return False

    def ask(self, what: str, *arguments: Any) -> int:
        """Something whose `result` is wanted later."""
        with self._mutex:
            number = next(self._numbers)
            self._heard[number] = queue.Queue()
        self.tell(number, what, *arguments)
        return number

    def result(self, number: int) -> Any:
        what, value = self.hear(number)
        if what == "refused":
            raise Refused(*value)
        return value

    def tell(self, number: int, what: str, *arguments: Any) -> None:
        assert self.process.stdin is not None
        with self._mutex:
            pickle.dump((number, what, *arguments), self.process.stdin)
            self.process.stdin.flush()

    def hear(self, number: int) -> tuple[str, Any]:
        return self._heard[number].get(timeout=SECONDS)

    def _read(self) -> None:
        assert self.process.stdout is not None
        while True:
            try:
                number, what, value = pickle.load(self.process.stdout)  # noqa: S301 (of our own program)
            except (EOFError, pickle.UnpicklingError):
                return
            self._heard[number].put((what, value))

    def enqueue(self, jid: str, **members: Any) -> None:
        assert self.call("Queue/Enqueue", job={"id": jid, "job_type": "t", **members}) == {"id": jid}

    def work(self, capacity: int = 1, **worker: Any) -> "Work":
        self._works.append(Work(self, capacity, worker))
        return self._works[-1]

    def end_streams(self) -> None:
        """Those that a test has left."""
        while self._works:
            self._works.pop().cancel()

    def kill(self) -> None:
        self.process.kill()
        self.close()

    def close(self) -> None:
        assert self.process.stdin is not None and self.process.stdout is not None
        with self._mutex:
            if not self.process.stdin.closed:
                self.process.stdin.close()
        self.process.wait(SECONDS)
        self._reader.join(SECONDS)
        self.process.stdout.close()


class Work:
    """A worker's stream. What came besides jobs is kept until it is asked for."""

    def __init__(self, client: Client, capacity: int, worker: dict[str, Any]):
        self._client = client
        self._number = client.ask("work")
        self.seen: dict[str, list[Any]] = {}
        self.send(worker=worker, capacity=capacity)

    def send(self, **request: Any) -> None:
        self._client.tell(self._number, "send", request)

    def next(self, member: str) -> Any:
        """The next value of a member of messages. Raises Refused when the stream ends so, EOFError when it just ends."""
        while not self.seen.get(member):
            what, value = self._client.hear(self._number)
            if what == "refused":
                raise Refused(*value)
            if what == "answer":
                raise EOFError(value)
            for name, told in value.items():
                self.seen.setdefault(name, []).extend(told if isinstance(told, list) else [told])
        return self.seen[member].pop(0)

    def job(self) -> dict[str, Any]:
        return dict(self.next("jobs"))

    def end(self) -> str:
        """The client's side is closed: answers the status."""
        self._client.tell(self._number, "send", None)
        try:
            while True:
                self.next("")
        except EOFError as ended:
            return str(ended)

    def cancel(self) -> None:
        self._client.tell(self._number, "cancel")


class RpcServer:
    """`fastcore tasks-grpc`."""

    def __init__(self, *words: str, **environment: str):
        [self.port] = free_ports(1)
        self.process = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "fastcore_services.cli.main",
                "tasks-grpc",
                "--listen",
                f"127.0.0.1:{self.port}",
                *words,
            ],
            env={**os.environ, **environment},
        )


def lease(job: dict[str, Any]) -> dict[str, Any]:
    """What a report says of a job, to know which."""
    return {"id": job["id"], "token": job["token"]}
