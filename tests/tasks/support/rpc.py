"""Helpers for gRPC tests: a client that runs in a subprocess."""

import itertools
import pickle
import queue
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

from tests.support.processes import ROOT
from tests.support.waiting import SECONDS

PROTO = ROOT / "src/apps/fastcore_services/tasks/rpc/fastcore_tasks_v1.proto"


def generate(directory: Path) -> Path:
    """Generate Python stubs from the .proto file into `directory`."""
    args = [f"-I{PROTO.parent}", f"--python_out={directory}", f"--grpc_python_out={directory}", PROTO.name]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *args], check=True)
    return directory


class RpcError(Exception):
    """A failed call, with its status code, message and ErrorInfo reason."""

    def __init__(self, code: str, text: str, reason: str):
        super().__init__(f"{code} {reason}: {text}")
        self.code = code
        self.reason = reason


class Client:
    def __init__(self, generated: Path, port: int, **options: object):
        self.port = port
        args = [str(generated), f"localhost:{port}", *(f"{name}={value}" for name, value in options.items())]
        program = Path(__file__).with_name("rpc_calls.py")
        self.process = subprocess.Popen(
            [sys.executable, str(program), *args], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self._numbers = itertools.count()
        self._inboxes: dict[int, queue.Queue[tuple[str, Any]]] = {}
        self._streams: list[WorkStream] = []
        self._mutex = threading.Lock()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def call(self, name: str, /, *, waits: bool = True, **request: Any) -> Any:
        """Call a method such as "Queue/Enqueue". `waits` is gRPC's `wait_for_ready`. Raises RpcError."""
        return self.result(self.submit("call", name, request, waits))

    def is_refused(self, name: str, /, **request: Any) -> bool:
        try:
            self.call(name, **request)
        except RpcError:
            return True
        return False

    def submit(self, kind: str, *arguments: Any) -> int:
        """Start an operation and return the number to pass to `result`."""
        with self._mutex:
            number = next(self._numbers)
            self._inboxes[number] = queue.Queue()
        self.send(number, kind, *arguments)
        return number

    def result(self, number: int) -> Any:
        kind, value = self.receive(number)
        if kind == "error":
            raise RpcError(*value)
        return value

    def send(self, number: int, kind: str, *arguments: Any) -> None:
        assert self.process.stdin is not None
        with self._mutex:
            pickle.dump((number, kind, *arguments), self.process.stdin)
            self.process.stdin.flush()

    def receive(self, number: int) -> tuple[str, Any]:
        return self._inboxes[number].get(timeout=SECONDS)

    def _read(self) -> None:
        assert self.process.stdout is not None
        while True:
            try:
                # (trusted subprocess)
                number, kind, value = pickle.load(self.process.stdout)  # noqa: S301
            except (EOFError, pickle.UnpicklingError):
                return
            self._inboxes[number].put((kind, value))

    def enqueue(self, jid: str, **members: Any) -> None:
        assert self.call("Queue/Enqueue", job={"id": jid, "job_type": "t", **members}) == {"id": jid}

    def work(self, capacity: int = 1, **worker: Any) -> "WorkStream":
        self._streams.append(WorkStream(self, capacity, worker))
        return self._streams[-1]

    def end_streams(self) -> None:
        """Cancel the streams that a test has left open."""
        while self._streams:
            self._streams.pop().cancel()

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


class WorkStream:
    """A Work stream. Received values are buffered by field name until `next` consumes them."""

    def __init__(self, client: Client, capacity: int, worker: dict[str, Any]):
        self._client = client
        self._number = client.submit("work")
        self.seen: dict[str, list[Any]] = {}
        self.send(worker=worker, capacity=capacity)

    def send(self, **request: Any) -> None:
        self._client.send(self._number, "send", request)

    def next(self, field: str) -> Any:
        """Return the next value of a response field. Raises RpcError if the stream fails, and EOFError if it ends."""
        while not self.seen.get(field):
            kind, value = self._client.receive(self._number)
            if kind == "error":
                raise RpcError(*value)
            if kind == "response":
                raise EOFError(value)
            for name, item in value.items():
                self.seen.setdefault(name, []).extend(item if isinstance(item, list) else [item])
        return self.seen[field].pop(0)

    def job(self) -> dict[str, Any]:
        return dict(self.next("jobs"))

    def end(self) -> str:
        """Half-close the stream and return its final status."""
        self._client.send(self._number, "send", None)
        try:
            while True:
                self.next("")
        except EOFError as ended:
            return str(ended)

    def cancel(self) -> None:
        self._client.send(self._number, "cancel")


def lease(job: dict[str, Any]) -> dict[str, Any]:
    """Return the fields that identify a job's lease in a report."""
    return {"id": job["id"], "token": job["token"]}
