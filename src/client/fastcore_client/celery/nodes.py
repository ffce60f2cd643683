"""Describes our workers as Celery's nodes, from what the broker knows. All processes of a host are one node."""

import socket
import time
from collections.abc import Iterator
from datetime import datetime
from itertools import islice
from typing import Any

from msgspec import Struct

from fastcore_client._shared.job_options import DEFAULT_PRIORITY
from fastcore_client._shared.requests import to_json
from fastcore_client.celery import messages
from fastcore_client.celery.brokers import calling_app
from fastcore_client.commands import Commands, from_json
from fastcore_client.job import DEAD_LETTER_TASK
from fastcore_client.received_job import ReceivedJob

LABEL = "celery"
"""The label with which a worker process tells the broker that it runs a Celery application."""
RESERVED_PER_SLOT = 4  # Celery's default `worker_prefetch_multiplier`.


class Process(Struct):
    """A worker process, as the WORKERS command lists it. Other clients may describe themselves with any values."""

    wid: str
    started: str
    rss_kb: int
    queues: list[str]
    jobs: list[str]
    hostname: Any = ""
    pid: Any = None
    labels: Any = ()
    slots: Any = 1


class _ListedJob(ReceivedJob):
    at: str | None = None


class _JobPage(Struct):
    jobs: list[_ListedJob]
    after: str | None


def node_name(hostname: str | None = None) -> str:
    """Return the name that Celery's worker has by default on a host, or else on this one."""
    return f"celery@{hostname or socket.gethostname()}"


def list_processes(client: Commands) -> list[Process]:
    """Return the worker processes that run Celery applications."""
    processes = from_json(client.call("WORKERS") or b"[]", type=list[Process])
    return [process for process in processes if isinstance(process.labels, list) and LABEL in process.labels]


def list_nodes(client: Commands) -> list["Node"]:
    """Return the nodes, ordered by name."""
    by_name: dict[str, list[Process]] = {}
    for process in list_processes(client):
        by_name.setdefault(node_name(process.hostname), []).append(process)
    nodes = []
    taken_queues: set[str] = set()
    for name, processes in sorted(by_name.items()):
        node = Node(client, name, processes, taken_queues)
        taken_queues = taken_queues.union(node.queues)
        nodes.append(node)
    return nodes


class Node:
    """Answers `inspect` commands for one node. Each public method has the name and the reply of such a command.

    Waiting jobs belong to no worker here, so the first node that serves a queue lists them. `taken_queues` are those
    that earlier nodes serve.
    """

    def __init__(self, client: Commands, name: str, processes: list[Process], taken_queues: set[str]):
        self._client = client
        self.name = name
        self._processes = processes
        self._slots = sum(process.slots for process in processes)
        self.queues = sorted(set().union(*(process.queues for process in processes)))
        self._listed_queues = [queue for queue in self.queues if queue not in taken_queues]

    def ping(self) -> dict[str, str]:
        return {"ok": "pong"}

    def stats(self) -> dict[str, Any]:
        started = min(datetime.fromisoformat(process.started) for process in self._processes)
        pids = [process.pid for process in self._processes]
        return {
            "broker": {"transport": "fastcore"},
            "pid": pids[0],
            "pool": {"implementation": "fastcore", "max-concurrency": self._slots, "processes": pids},
            "prefetch_count": self._slots * RESERVED_PER_SLOT,
            "rusage": {"maxrss": max(process.rss_kb for process in self._processes)},
            "total": {},  # The broker counts jobs by queue, not by worker.
            "uptime": round(time.time() - started.timestamp()),
        }

    def active_queues(self) -> list[dict[str, Any]]:
        return [
            {"name": queue, "routing_key": queue, "exchange": {"name": queue, "type": "direct"}, "durable": True}
            for queue in self.queues
        ]

    def registered(self) -> list[str]:
        """List the tasks of the calling process's release, because the broker does not know those of a worker."""
        app = calling_app()
        app.loader.import_default_modules()
        return sorted(name for name in app.tasks if not name.startswith("celery."))

    def active(self, safe: bool = False) -> list[dict[str, Any]]:
        pids = {jid: process.pid for process in self._processes for jid in process.jobs}
        if not pids:
            return []
        requests = []
        for job in self._jobs("leased", self.queues):
            if job.jid in pids and (started_at := self._client.track(job.jid).started_at):
                started = datetime.fromisoformat(started_at).timestamp()
                running = {"time_start": started, "acknowledged": True, "worker_pid": pids[job.jid]}
                requests.append(self._describe(job, safe) | running)
        return requests

    def reserved(self) -> list[dict[str, Any]]:
        """List the jobs that are next in line. Celery's worker would have prefetched as many."""
        jobs = islice(self._jobs("ready", self._listed_queues), self._slots * RESERVED_PER_SLOT)
        return [self._describe(job) for job in jobs]

    def scheduled(self) -> list[dict[str, Any]]:
        return [
            {"eta": job.at, "priority": job.custom.get("priority", DEFAULT_PRIORITY), "request": self._describe(job)}
            for job in self._jobs("scheduled", self._listed_queues)
        ]

    def query_task(self, ids: list[str]) -> dict[str, Any]:
        requests = {
            "scheduled": [entry["request"] for entry in self.scheduled()],
            "reserved": self.reserved(),
            "active": self.active(),
        }
        found: dict[str, Any] = {}
        for state, described in requests.items():
            found |= {request["id"]: [state, request] for request in described if request["id"] in ids}
        return found

    def _jobs(self, state: str, queues: list[str]) -> Iterator[_ListedJob]:
        """Yield the jobs of tasks that are in a state of the broker."""
        for queue in queues:
            after = None
            while True:
                reply = self._client.call("JOBS", to_json({"state": state, "queue": queue, "after": after}))
                page = from_json(reply or b"", type=_JobPage)
                yield from (job for job in page.jobs if job.jobtype != DEAD_LETTER_TASK)
                after = page.after
                if after is None:
                    break

    def _describe(self, job: ReceivedJob, safe: bool = False) -> dict[str, Any]:
        """Return the fields of Celery's `Request.info` for a job that has not started."""
        request = {"id": job.jid, "name": job.jobtype, "type": job.jobtype, "hostname": self.name}
        request |= {"time_start": None, "acknowledged": False, "worker_pid": None}  # type: ignore[dict-item]
        try:
            message = messages.read_message(job, messages.accepted_types(calling_app()))
        except ValueError:  # The job is not for Celery.
            return request | {"args": job.args, "kwargs": {}, "delivery_info": {"routing_key": job.queue}}
        headers = message.headers
        if safe or message.content_type not in message.accept:
            args = headers.get("argsrepr")
            kwargs = headers.get("kwargsrepr")
        else:
            args, kwargs, _ = message.payload
        delivery_info = message.delivery_info | {"priority": message.properties.get("priority")}
        return request | {
            "id": headers["id"],
            "name": headers.get("shadow") or job.jobtype,
            "args": args,
            "kwargs": kwargs,
            "delivery_info": delivery_info,
        }
