"""The clean-up after a job signals no unrelated process. Each test controls the ids in its own PID namespace."""

import subprocess
import sys

NAMESPACE = ["unshare", "--map-root-user", "--pid", "--fork"]

PRELUDE = """
import os, subprocess, time
from pathlib import Path
from fastcore.tasks._worker import crash_report, process_tree
from fastcore.tasks._worker.job_processes import JobProcesses
from fastcore.tasks.context import Context
from fastcore.tasks.received_job import ReceivedJob

os.environ[process_tree.TAG_VARIABLE] = "tag"
processes, job = JobProcesses(lambda: None), ReceivedJob("a", "t", [])
"""

REUSED_SESSION = """
with Context(None, job):
    (finished := subprocess.Popen(["true"])).wait()
time.sleep(2 / os.sysconf("SC_CLK_TCK"))  # The resolution of start times.
Path("/proc/sys/kernel/ns_last_pid").write_text(str(finished.pid - 1))
daemon = int(subprocess.check_output(["sh", "-c", "sleep 600 >&- & echo $!"], start_new_session=True))
assert os.getsid(daemon) == finished.pid
processes.end(job, timed_out=True)
assert os.waitpid(daemon, os.WNOHANG) == (0, 0), "the daemon was killed"
"""

# In /proc, this process has the id of the job's subprocess, and one of its children has that of an unrelated one.
FOREIGN_PROC = """
with Context(None, job):
    own = subprocess.Popen(["sleep", "600"])
unrelated = subprocess.Popen(["sleep", "600"])
assert int(os.readlink("/proc/self")) == own.pid
processes.end(job, timed_out=True)
process_tree.kill_tree([process_tree.Process(own.pid, 0)], "tag", 0)
unrelated.terminate()
assert unrelated.wait() == -15, "the unrelated process was killed"
assert crash_report.resident_bytes(own.pid) == 0, "the memory is that of another process"
"""


def run_in_namespace(script: str, *wrapper: str) -> None:
    command = [*NAMESPACE, "--mount-proc", *wrapper, sys.executable, "-c", PRELUDE + script]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr


def test_daemon_whose_session_reuses_the_id_of_a_finished_subprocess_survives_the_job() -> None:
    run_in_namespace(REUSED_SESSION)


def test_proc_of_another_namespace_is_not_used() -> None:
    run_in_namespace(FOREIGN_PROC, *NAMESPACE)
