"""Key-value nodes built with AddressSanitizer and UndefinedBehaviorSanitizer, and a pipelining client for them."""

import os
import select
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path

from fastcore.resp import pack_many
from tests.kv.support.redis_twin import Reply, Word, read_reply
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS

ROOT = Path(__file__).parents[3]
PROGRAM = "build/cext/asan/kv_node"
END = b"end of the pipeline"


def build_node() -> None:
    """Build cext/test/kv/kv_node.c. `make test` has already done so."""
    jobs = f"-j{len(os.sched_getaffinity(0))}"
    command = ["make", "-s", jobs, "-C", str(ROOT / "cext"), "VARIANT=asan", f"../{PROGRAM}"]
    subprocess.run(command, check=True, env={**os.environ, "MAKEFLAGS": ""})


class SanitizedNode:
    """A standalone node, or node `number` of the cluster whose members have `peer_ports`."""

    def __init__(self, directory: Path, number: int = 0, peer_ports: Sequence[int] = (), mode: str = "sharded") -> None:
        (self.port,) = free_ports(1)
        membership = [mode, number, *peer_ports] if number else []
        self._command = [str(word) for word in (ROOT / PROGRAM, directory, self.port, *membership)]
        self._log = directory.with_suffix(".log")
        self.start()

    def start(self) -> None:
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(self._command, stdout=subprocess.PIPE, stderr=log)
        assert self.process.stdout is not None
        assert self.process.stdout.readline(), self._log.read_text()

    def crash_and_restart(self) -> None:
        assert self.process.poll() is None, self._log.read_text()
        self.process.kill()
        self.process.communicate()
        self.start()

    def stop(self) -> None:
        """Stop the node, and fail with the sanitizers' report if it has crashed or leaked."""
        self.process.terminate()
        try:
            self.process.communicate(timeout=3 * SECONDS)
        finally:
            self.process.kill()
        assert self.process.returncode == 0, self._log.read_text()


def run_pipeline(port: int, commands: Sequence[Sequence[Word]], protocol: int = 2) -> list[Reply]:
    """Send the commands over a new connection and return their replies."""
    unsent = memoryview(pack_many([["HELLO", protocol], *map(list, commands), ["ECHO", END]]))
    received = bytearray()
    with socket.create_connection(("127.0.0.1", port), SECONDS) as connection:
        connection.setblocking(False)
        while not received.endswith(END + b"\r\n"):
            readable, writable, _ = select.select([connection], [connection] if unsent else [], [], 3 * SECONDS)
            assert readable or writable, f"the server on port {port} hangs"
            if writable:
                unsent = unsent[connection.send(unsent) :]
            if readable:
                chunk = connection.recv(1 << 20)
                assert chunk, f"the server on port {port} closed the connection"
                received += chunk
    text = bytes(received)
    offset = 0
    replies = []
    while offset < len(text):
        found = read_reply(text, offset)
        assert found is not None, f"incomplete reply: {text[offset : offset + 200]!r}"
        replies.append(found[0])
        offset = found[1]
    assert len(replies) == len(commands) + 2, "the numbers of commands and replies differ"
    return replies[1:-1]
