"""The standard output and standard error of jobs."""

import contextlib
import os
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.log_outputs import StalledOutput
from tests.support.processes import kill_tree
from tests.tasks.support.broker_process import BrokerProcess, Peer
from tests.tasks.support.worker_fixtures import run_broker

WORKER = """
from fastcore_client._worker import output
from fastcore_services.cli.main import main
output.BURST_SECONDS = 60  # The results must not depend on the machine's load.
main()
"""
JOBS = """
import os, sys, tempfile
from fastcore_client import App
app = App()

@app.task(name="run", queue=os.environ["QUEUE"])
def run(code):
    exec(code, globals())
"""
RunJob = Callable[[str], StalledOutput]

broker = pytest.fixture(scope="module")(run_broker)


@pytest.fixture(params=["processes", pytest.param("greenlets", marks=pytest.mark.full)])
def run_job(broker: BrokerProcess, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[RunJob]:
    """Yield a function that use_broker code for a new worker and returns that worker's output."""
    (tmp_path / "jobs.py").write_text(JOBS)
    queue = os.urandom(8).hex()
    command = [sys.executable, "-c", WORKER, "worker", "jobs:app", "--concurrency", "1", "--pool", request.param]
    environment = {**os.environ, "FASTCORE_TASKS_URL": f"tcp://127.0.0.1:{broker.port}", "QUEUE": queue}

    def enqueue(code: str) -> StalledOutput:
        with Peer(broker.port) as client:
            client.push(os.urandom(8).hex(), jobtype="run", queue=queue, args=[textwrap.dedent(code)])
        return output

    with (
        contextlib.closing(StalledOutput("pipe", tmp_path)) as output,
        subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=output.fd, stderr=output.fd) as worker,
    ):
        output.resume()
        yield enqueue
        kill_tree(worker.pid)


def test_job_captures_its_own_output_with_dup2(run_job: RunJob) -> None:
    code = """
        def capture(stream, target, text):
            saved = os.dup(stream.fileno())
            os.dup2(target, stream.fileno())
            print(text, end="", file=stream, flush=True)
            os.dup2(saved, stream.fileno())

        for stream in (sys.stdout, sys.stderr):
            read, write = os.pipe()
            capture(stream, write, "line\\npartial")
            open(write, "w").close()  # gevent defers os.close until its loop runs.
            assert open(read).read() == "line\\npartial"
            with tempfile.TemporaryFile() as file:
                capture(stream, file.fileno(), "x" * 3_000_000)
                assert file.seek(0, os.SEEK_END) == 3_000_000
        print("captures are complete")
    """
    run_job(code).wait_for(b"captures are complete\n")


def test_burst_on_standard_error_loses_no_lines(run_job: RunJob) -> None:
    output = run_job("print(('#' * 999 + '\\n') * 7000 + 'last line', file=sys.stderr)")
    output.wait_for(b"last line\n")
    assert output.data.count(b"#") == 999 * 7000


def test_job_output_without_a_trailing_newline_appears_once_it_is_flushed(run_job: RunJob) -> None:
    run_job("print('\\rprogress 10%', end='', file=sys.stderr, flush=True)").wait_for(b"\rprogress 10%")
