"""The clean-up after a job signals no unrelated process. Each test controls the ids in its own PID namespace."""

import subprocess
import sys

REUSED_SESSION = """
import os, subprocess, time
from pathlib import Path
from fastcore.tasks._worker import process_tree
from fastcore.tasks._worker.job_processes import JobProcesses
from fastcore.tasks.context import Context
from fastcore.tasks.received_job import ReceivedJob

os.environ[process_tree.TAG_VARIABLE] = "tag"
processes, job = JobProcesses(lambda: None), ReceivedJob("a", "t", [])
with Context(None, job):
    (finished := subprocess.Popen(["true"])).wait()
time.sleep(2 / os.sysconf("SC_CLK_TCK"))  # The resolution of start times.
Path("/proc/sys/kernel/ns_last_pid").write_text(str(finished.pid - 1))
daemon = int(subprocess.check_output(["sh", "-c", "sleep 600 >&- & echo $!"], start_new_session=True))
assert os.getsid(daemon) == finished.pid
processes.end(job, timed_out=True)
assert os.waitpid(daemon, os.WNOHANG) == (0, 0), "the daemon was killed"
"""


def test_daemon_whose_session_reuses_the_id_of_a_finished_subprocess_survives_the_job() -> None:
    namespace = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc"]
    result = subprocess.run([*namespace, sys.executable, "-c", REUSED_SESSION], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
