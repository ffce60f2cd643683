"""Runs a `DrillCluster` in its own namespaces, with a machine for each node and the data directories in memory.

Only a process inside those namespaces can reach the nodes or cut their links, so tests send it the functions to call.
"""

import contextlib
import itertools
import subprocess
import sys
import traceback
from collections.abc import Callable
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Any, TypeVar

from tests.kv.support.drill_cluster import DrillCluster
from tests.kv.support.hosts import Machine, make_switch
from tests.support.namespaces import UNSHARE, require_namespaces
from tests.support.processes import ROOT

T = TypeVar("T")


class IsolatedCluster:
    """A cluster of the class `kind`, which has not been started yet. No node outlives `close`."""

    def __init__(self, kind: type[DrillCluster[Any]], directory: Path) -> None:
        require_namespaces()
        self.name = kind.name
        self._connection, theirs = Pipe()
        unshare = [*UNSHARE, "--pid", "--fork", "--kill-child", "--mount-proc"]
        with theirs:
            command = [*unshare, sys.executable, "-m", __name__, str(theirs.fileno())]
            self._process = subprocess.Popen(command, pass_fds=[theirs.fileno()], cwd=ROOT)
        self._connection.send((kind, directory))

    def call(self, function: Callable[..., T], *arguments: object) -> T:
        """Return `function(cluster, *arguments)`. The function must belong to a support module, because it is pickled.

        Raises:
            AssertionError: The function raised an exception. The message holds its traceback.
        """
        self._connection.send((function, arguments))
        result, failure = self._connection.recv()
        assert not failure, f"{self.name}: {failure}"
        return result

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._connection.close()


def serve(connection: Connection) -> None:
    kind, directory = connection.recv()
    make_switch()
    (directory / "data").mkdir()
    # Real nodes have a disk each. On a shared one, each node's snapshots would stall the syncs of all.
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", directory / "data"], check=True)
    numbers = itertools.count(1)
    cluster = kind(directory, lambda: Machine(next(numbers)))
    with contextlib.suppress(EOFError):
        while True:
            function, arguments = connection.recv()
            try:
                connection.send((function(cluster, *arguments), ""))
            except Exception:
                connection.send((None, traceback.format_exc()))


if __name__ == "__main__":
    serve(Connection(int(sys.argv[1])))
