"""The Redis Cluster clients for Go and Java, whose programs `make test-peers` builds from tests/kv/peers.

Each language has a program for steady traffic, which cluster_traffic.py describes, and one for single operations. The
latter takes the same arguments, and reads the name of an operation from each line of its standard input. It answers with a
line of JSON: a count, or the text of an error.

    write          Increments `WRITTEN_KEYS` keys, and counts them.
    publish        Publishes as many messages (rueidis).
    script         Loads a script on all nodes, and runs it as often (go-redis, rueidis and Jedis).
    begin scan     Fetches the first page of the keys `scanned:*` (go-redis and Jedis).
    finish scan    Fetches the other pages, and counts the distinct keys.
"""

import json
import subprocess
from collections.abc import Sequence

from tests.kv.support.cluster_traffic import Program
from tests.support.processes import ROOT

BUILD = ROOT / "build/kv-peers"
GO_LIBRARIES = ["go-redis", "rueidis"]
LIBRARIES = [*GO_LIBRARIES, "jedis", "lettuce", "redisson"]
REDISSON_LOCK = "redisson-lock"
"""Redisson, with `tryLock` before each increment and `unlock` after it."""
WRITTEN_KEYS = 100
# Several virtual machines share the CPUs with the servers, so they get the cheapest compiler and garbage collector.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{BUILD}/classes:{BUILD}/jars/*"]


def find_program(name: str, library: str) -> Program:
    """Return the program `traffic` or `operations` in the library's language."""
    if library in GO_LIBRARIES:
        return Program([str(BUILD / name)])
    return Program([*JAVA, name.capitalize()])


class PeerClient:
    """A client that stays connected between operations."""

    def __init__(self, library: str, addresses: Sequence[str]) -> None:
        self.library = library
        command = [*find_program("operations", library).command, library, *addresses]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def run(self, operation: str) -> int | str:
        """Return the operation's count, or the text of its error."""
        assert self._process.stdin
        assert self._process.stdout
        print(operation, file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, f"{self.library} has exited with status {self._process.wait()}"
        outcome: int | str = json.loads(line)
        return outcome

    def scan(self) -> int | str:
        """Run a whole scan, and return the number of keys or the text of an error."""
        outcome = self.run("begin scan")
        return outcome if isinstance(outcome, str) else self.run("finish scan")

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()
