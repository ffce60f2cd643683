"""`fastcore up`: runs all services on this machine, with embedded stores under var/, until Ctrl-C."""

import argparse
import os
import re
import shlex
import shutil
import socket
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from fastcore import logstream
from fastcore._internal.descriptors import INHERITED_FILES_MAX, raise_file_limit
from fastcore_services.cli import supervisor
from fastcore_services.cli.commands.common import add_service_flags, command, flags, refuse_database_directory
from fastcore_services.cli.commands.up_files import Files
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.cli.supervisor import Child
from fastcore_services.common.config.units import Address
from fastcore_services.common.runtime import listeners
from fastcore_services.common.runtime.exits import CONFIG, CommandError
from fastcore_services.common.runtime.helper_process import helper_command
from fastcore_services.gateway.config import checked
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.serving import CONFIG_VARIABLE


class ServiceAddresses(NamedTuple):
    """The listen addresses of the services other than the gateway."""

    demo: Address = Address("127.0.0.1", 9100)
    tasks: Address = Address("127.0.0.1", 7419)
    tasks_control: Address = Address("127.0.0.1", 7420)
    realtime: Address = Address("127.0.0.1", 8000)
    realtime_control: Address = Address("127.0.0.1", 8001)
    kv: Address = Address("127.0.0.1", 6380)
    kv_control: Address = Address("127.0.0.1", 6381)


START_SECONDS = 30.0
CHILD_TLS_VARIABLE = re.compile(r"FASTCORE_(TASKS|REALTIME|KV)_(CONTROL_)?TLS(_.+)?")
JOB = '{"jid":"mail-1","jobtype":"send_mail","args":["ann@example.com"],"custom":{"track":600}}'
MESSAGE = '{"channel":"chat:lobby","data":{"text":"hello from curl"}}'
EXAMPLES = """\
  fastcore up                        the gateway in front of a demo application, task queue, worker, WebSocket backend,
                                     key-value store
  fastcore up --listen :8000         the same, with the gateway listening on all interfaces
  fastcore up -c gateway.yaml        use your own gateway config, without the demo application"""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    """Register the `up` command."""
    parser = command(subparsers, "up", "Run all services on this machine and print example commands.", EXAMPLES)
    add_service_flags(parser, CONFIG_VARIABLE)
    parser.add_argument(
        "--var", metavar="DIR", default="var", help="directory for data and generated config files (default: var)"
    )
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Start and supervise all services, and return the exit status."""
    if names := sorted(filter(CHILD_TLS_VARIABLE.fullmatch, os.environ)):
        raise CommandError(
            f"{', '.join(names)} must not be set: `fastcore up` connects its services in cleartext on loopback and "
            "supports TLS only on the gateway. To use TLS on another service, start that service separately",
            CONFIG,
        )
    config = arguments.config or os.environ.get(CONFIG_VARIABLE)
    files = Files(Path(arguments.var))
    with translate_settings_errors():
        settings = checked(config or files.find_modified_gateway(), flags(arguments)).settings
    assert settings is not None
    raise_file_limit(INHERITED_FILES_MAX)
    refuse_database_directory(Path(arguments.var))
    with files.lock() as lock:
        front = (*(each.address for each in settings.listen), settings.control)
        listeners.probe(front)
        addresses = ServiceAddresses(*(_free_address(preferred, front) for preferred in ServiceAddresses()))
        with_demo = config is None
        children = _services(addresses, files)
        if config is None:
            tasks = addresses.tasks_control if is_private(settings) else None
            config = files.gateway(addresses.demo, addresses.realtime, tasks)
            children += _demo(addresses, files)
        gateway = _fastcore("gateway", "-c", config, *_forwarded_flags(arguments))
        # Wait for the gateway's /readyz only with the generated config, because a user's upstreams may not be running.
        # Also skip the wait if the control plane uses TLS, which the probe does not support.
        readyz = settings.control if with_demo and settings.control_tls is None else None
        # The `fastcore up` process has no metrics endpoint. Setting HELPER_VARIABLE makes the gateway's metrics include
        # the number of log lines that this process has dropped.
        children.append(Child("the gateway", gateway, front, {logstream.HELPER_VARIABLE: "1"}, readyz=readyz))
        for child in children:
            # Pass the lock on the --var directory to each service, so that the directory stays locked if the services
            # outlive this process after a SIGKILL.
            child.pass_fds = [lock.fileno()]
        logstream.install()
        return supervisor.run(
            children,
            started=lambda: print(greeting(settings, addresses, files, with_demo), flush=True),
            start_seconds=START_SECONDS,
            stop_seconds=settings.timeouts.drain / 1000 + 5,
        )


def _services(addresses: ServiceAddresses, files: Files) -> list[Child]:
    data = ("--data", str(files.directory / "tasks"))
    tasks = _fastcore("tasks", *data, "--listen", str(addresses.tasks), "--control", str(addresses.tasks_control))
    realtime = _fastcore("realtime", "-c", files.realtime(addresses.realtime, addresses.realtime_control))
    kv = _fastcore("kv", "-c", files.kv(addresses.kv, addresses.kv_control))
    return [
        _service("the task queue", tasks, addresses.tasks, addresses.tasks_control),
        _service("the real-time backend", realtime, addresses.realtime, addresses.realtime_control),
        _service("the key-value store", kv, addresses.kv, addresses.kv_control),
    ]


def _service(name: str, command_line: list[str], listen: Address, control: Address) -> Child:
    return Child(name, command_line, [listen, control], readyz=control)


def _demo(addresses: ServiceAddresses, files: Files) -> list[Child]:
    realtime = {
        "FASTCORE_REALTIME_URL": url(addresses.realtime),
        "FASTCORE_REALTIME_API_KEY": files.api_key.read_text(),
        "FASTCORE_REALTIME_TOKEN_SECRET": files.token_secret.read_text(),
    }
    tasks = {"FASTCORE_TASKS_URL": f"tcp://{addresses.tasks}"}
    worker = _fastcore("worker", "fastcore_services.demo.tasks:app", "--pool", "threads", "--grace", "5s")
    demo = _fastcore("demo", "--listen", str(addresses.demo))
    return [
        # The demo app responds to /readyz with 404. That is enough, because the supervisor treats any status except 503
        # as ready.
        Child("the demo application", demo, [addresses.demo], realtime, readyz=addresses.demo),
        Child("the worker", worker, environment=tasks),
    ]


def _fastcore(*arguments: str) -> list[str]:
    return helper_command("fastcore_services.cli.main", *arguments)


def _forwarded_flags(arguments: argparse.Namespace) -> list[str]:
    args = []
    for (name,), (flag, value) in flags(arguments).items():
        for item in value if name == "listen" else [value]:
            args += [flag, item]
    return args


def _free_address(preferred: Address, front: Sequence[Address]) -> Address:
    """Return the address `preferred` if it is available, and otherwise the same host with a free port.

    The gateway's addresses, `front`, count as taken.
    """
    try:
        listeners.probe([*front, preferred])
    except CommandError:
        with socket.socket() as probe:
            probe.bind((preferred.host, 0))
            return Address(preferred.host, probe.getsockname()[1])
    return preferred


def is_private(settings: Gateway) -> bool:
    """Return whether the gateway listens only on loopback.

    Only then may it expose the unauthenticated /tasks/jobs route, which lets any client run jobs on the task workers.
    """
    return all(each.address.is_loopback for each in settings.listen)


def greeting(settings: Gateway, addresses: ServiceAddresses, files: Files, with_demo: bool) -> str:
    """Return the start-up banner, with the address of each service and example commands."""
    front = next((url(each.address) for each in settings.listen if not each.address.path), "")
    control = url(settings.control, tls=settings.control_tls is not None)
    queue, live = url(addresses.tasks_control), url(addresses.realtime)
    lines = ["", "fastcore is up.", ""]
    lines += [f"  gateway        {url(each.address) or each.address}" for each in settings.listen]
    lines += [f"  gateway        {url(each.address, tls=True) or each.address}" for each in settings.tls.listen]
    lines += [f"  web UI         {control or settings.control}   /metrics, /readyz, /config"]
    lines += [f"  task queue     {addresses.tasks}   Faktory's protocol, and fastcore.tasks"]
    lines += [f"  web UI         {queue}/   jobs, workers, schedules"]
    lines += [f"  real-time      {live}   /connection/websocket for clients, /api/ for backends"]
    lines += [
        f"  web UI         {url(addresses.realtime_control)}/   connections, channels, latency (token: {files.api_key})"
    ]
    lines += [f"  key-value      {addresses.kv}   for every Redis client"]
    lines += [f"  web UI         {url(addresses.kv_control)}/   metrics, slow commands, clients", ""]
    examples = []
    if front and with_demo:
        examples += [f"curl -i {front}/", f"curl {front}/echo?hello=world", f"curl -s {front}/bytes/1000000 | wc -c"]
    if control:
        examples += [f"curl {control}/readyz", f"curl {control}/metrics"]
    if with_demo:
        jobs = f"{front}/tasks/jobs" if front and is_private(settings) else f"{queue}/jobs"
        examples += [f"curl --json '{JOB}' {jobs}", f"curl {jobs}/mail-1"]
    examples.append(f"curl -H \"X-API-Key: $(cat {files.api_key})\" --json '{MESSAGE}' {live}/api/publish")
    examples.append(f"redis-cli -p {addresses.kv.port} set greeting hello")
    if front:
        command = (
            "fastcore" if shutil.which("fastcore") else shlex.quote(str(Path(sys.executable).with_name("fastcore")))
        )
        examples.append(f"{command} bench {front}/")
    lines += ["Try:", *(f"  {line}" for line in examples), ""]
    if front and with_demo:
        lines += ["Open in two windows:"]
        lines += [f"  {front}/chat       chat rooms; the /api/publish command above posts here"]
        lines += [f"  {front}/editor     collaborative editor"]
        lines += [f"  {front}/analytics  live analytics", ""]
    if with_demo:
        lines += [f"Watch that job fail and be retried at {queue}/#/job/mail-1", ""]
    return "\n".join([*lines, "Ctrl-C stops everything."])


def url(address: Address, *, tls: bool = False) -> str:
    """Return the URL at which a local browser reaches `address`, or "" for a Unix socket."""
    if address.path:
        return ""
    return f"http{'s' if tls else ''}://{Address('127.0.0.1', address.port) if address.is_any else address}"
