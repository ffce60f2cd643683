"""Suspects: jobs that may have killed their last process, and that must therefore not share one with other jobs.

A child with several slots keeps a suspect's lease, and has the supervisor start a process that runs only that job.
"""

import os
import socket

import msgspec

from fastcore_client._shared.memory_file import create_memory_file
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.job_table import ISOLATED
from fastcore_client._worker.messages import Suspect
from fastcore_client._worker.reporter import Reporter
from fastcore_client.context import RESERVE_SECONDS
from fastcore_client.outcome import Released
from fastcore_client.received_job import ReceivedJob

PROCESSES_MAX = 4  # Maximum number of suspects that run at once for one child.
REQUEUE_SECONDS = 2.0  # Delay of a suspect for which no process can be started now.


class Suspects:
    def __init__(self, inflight: InFlightJobs, control: socket.socket, reporter: Reporter):
        self._inflight = inflight
        self._control = control
        self._reporter = reporter

    def divert(self, jobs: list[ReceivedJob]) -> list[ReceivedJob]:
        """Pass the jobs that are suspected of a crash to the supervisor, which runs each alone. Return the others."""
        others = []
        for job in jobs:
            if job.failure is not None and job.failure.isolate:
                self._isolate(job)
            else:
                others.append(job)
        return others

    def _isolate(self, job: ReceivedJob) -> None:
        """Ask the supervisor to run `job` in a process of its own. If there is no capacity for that, requeue it."""
        inflight = self._inflight
        queued, running, _ = inflight.counts()
        index = inflight.hold(job)
        if queued + running >= inflight.slots or inflight.table.count(ISOLATED) >= PROCESSES_MAX:
            self._reporter.put(index, Released(job.jid, job.token, REQUEUE_SECONDS), seconds=0.0)
            return
        inflight.table.states[index] = ISOLATED
        with os.fdopen(create_memory_file(b"fastcore-job"), "wb") as file:
            file.write(msgspec.json.encode(job))
            file.flush()
            packet = msgspec.json.encode(Suspect(index, job.reserve_for or RESERVE_SECONDS))
            socket.send_fds(self._control, [packet], [file.fileno()])


def read_suspect(fd: int) -> ReceivedJob:
    """Read the job that `Suspects` has written to `fd`, and close the descriptor."""
    with os.fdopen(fd, "rb") as file:
        file.seek(0)
        return msgspec.json.decode(file.read(), type=ReceivedJob)
