"""Starts each service with one worker, and keeps it busy with the load generators of the benchmarks."""

import os
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from perf.load.gateway import proxies
from perf.load.kv import standalone
from perf.load.realtime import fanout, realtime_client
from perf.load.tasks import load_client, servers
from perf.support import loadlib
from perf.support.loadlib import Service

ROUND_SECONDS = 2  # The load runs in rounds, because a profiler that falls behind records for longer than requested.
Workload = tuple[Service, Callable[[], object]]
"""A service that has not been started, and a function that sends one round of load to it."""

# Where Yama restricts ptrace to a process's ancestors, as on Ubuntu, this lets our profiler trace the workers.
LAUNCHER = """\
import ctypes, os, sys
from fastcore_services.cli.main import main
PR_SET_PTRACER = 0x59616D61
os.register_at_fork(after_in_child=lambda: ctypes.CDLL(None).prctl(PR_SET_PTRACER, ctypes.c_ulong({pid}), 0, 0, 0))
sys.exit(main())
"""


def gateway(directory: Path, stack: ExitStack) -> Workload:
    """Proxy requests from 64 keep-alive connections to nginx."""
    os.environ["PATH"] += ":/usr/sbin"  # Debian installs nginx there, and only root has it on the PATH.
    _require("nginx", "nginx")
    backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
    service = proxies.fastcore(directory, backend.port, access_log=False)
    return service, lambda: loadlib.bench(service.url, "-c", "64", "-d", f"{ROUND_SECONDS}s")


def tasks(directory: Path, stack: ExitStack) -> Workload:
    """Push jobs from 32 connections, and then fetch and acknowledge them."""
    _require("cc", "gcc")
    service = servers.fastcore(directory)
    client = stack.enter_context(load_client.client(directory, {service.name: "faktory"}))
    return service, lambda: [client.load(service, step, c=32, s=ROUND_SECONDS / 2) for step in ("push", "take")]


def realtime(directory: Path, stack: ExitStack) -> Workload:
    """Publish messages through the HTTP API to 100 WebSocket clients."""
    _require("cc", "gcc")
    service = fanout.ours(directory)
    clients = stack.enter_context(realtime_client.clients())
    return service, lambda: clients(service, "fanout", c=100, s=ROUND_SECONDS)


def kv(directory: Path, stack: ExitStack) -> Workload:
    """Send durable SETs and then GETs from 50 connections, in pipelines of 16."""
    _require("redis-benchmark", "redis-tools")
    service = standalone.ours(directory, durable=True)
    requests = round(100_000 * ROUND_SECONDS)
    return service, lambda: [standalone.run_once(service, command, requests, pipeline=16) for command in ("set", "get")]


WORKLOADS = {workload.__name__: workload for workload in (gateway, tasks, realtime, kv)}


def _require(program: str, package: str) -> None:
    if not shutil.which(program):
        raise RuntimeError(f"this workload needs {program}; run `sudo apt-get install {package}`")


def _wait_for_worker(service: Service) -> None:
    """Wait for the first fork. An open port is not enough, because the master briefly opens it to see if it is free."""
    deadline = time.monotonic() + loadlib.START_SECONDS
    while len(loadlib.tree(service.pid)) < 2:
        if time.monotonic() > deadline:
            raise RuntimeError(f"the service has not started a worker within {loadlib.START_SECONDS} seconds")
        time.sleep(0.05)


@contextmanager
def under_load(name: str) -> Iterator[int]:
    """Start the service `name`, load it until the block exits, and yield its worker's PID.

    Raises:
        RuntimeError: A program is missing, or the service or the load generator has failed.
    """
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        service, send_round = WORKLOADS[name](directory, stack)
        arguments = service.command[len(loadlib.fastcore_command()) :]
        service.command = [sys.executable, "-c", LAUNCHER.format(pid=os.getpid()), *arguments]
        stack.enter_context(loadlib.running(service, directory))
        _wait_for_worker(service)
        send_round()  # The warm-up keeps the worker's start out of the profile.
        finished = threading.Event()

        def send_load() -> None:
            while not finished.is_set():
                send_round()

        load = stack.enter_context(ThreadPoolExecutor(1)).submit(send_load)
        try:
            yield max(loadlib.tree(service.pid)[1:], key=loadlib.cpu_seconds)
        finally:
            finished.set()
        load.result()
