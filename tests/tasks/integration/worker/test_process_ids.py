"""The clean-up after a job signals no unrelated process. Each test controls the ids in its own PID namespace."""

import os
import subprocess
import sys

from tests.support.namespaces import require_namespaces

# Root needs no user namespace, and cannot create one in a chroot.
NAMESPACE = ["unshare", *(["--map-root-user"] if os.geteuid() else []), "--pid", "--fork"]

PRELUDE = """
import os, subprocess
from fastcore_client._worker import memory, process_tree
"""

# In /proc, this process has the id of the job's subprocess, and one of its children has that of an unrelated one.
FOREIGN_PROC = """
own = subprocess.Popen(["sleep", "600"])
unrelated = subprocess.Popen(["sleep", "600"])
assert int(os.readlink("/proc/self")) == own.pid
process_tree.kill_tree([process_tree.Process(own.pid, 0)], "tag", 0)
unrelated.terminate()
assert unrelated.wait() == -15, "the unrelated process was killed"
assert memory.resident_bytes(own.pid) == 0, "the memory is that of another process"
"""


def run_in_namespace(script: str, *wrapper: str) -> None:
    command = [*NAMESPACE, "--mount-proc", *wrapper, sys.executable, "-c", PRELUDE + script]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr


def test_proc_of_another_namespace_is_not_used() -> None:
    require_namespaces()
    run_in_namespace(FOREIGN_PROC, *NAMESPACE)
