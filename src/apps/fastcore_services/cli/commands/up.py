"""`fastcore up`: everything this machine can run, embedded stores under var/, one Ctrl-C to stop it all."""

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
from fastcore_services.cli.supervisor import Child
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.settings_file import FileError, file_error
from fastcore_services.common.config.units import Address
from fastcore_services.common.runtime import listeners
from fastcore_services.common.runtime.exits import CONFIG, CommandError
from fastcore_services.common.runtime.helper_process import helper_command
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.serving import CONFIG_VARIABLE, checked


class Places(NamedTuple):
    """Where what stands behind the gateway listens."""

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
  fastcore up --listen :8000         the same for the whole network
  fastcore up -c gateway.yaml        your settings instead, without the demo application"""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "up", "Run every service on this machine and say what to try.", EXAMPLES)
    add_service_flags(parser, CONFIG_VARIABLE)
    parser.add_argument("--var", metavar="DIR", default="var", help="where stores and generated settings live (var)")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    if names := sorted(filter(CHILD_TLS_VARIABLE.fullmatch, os.environ)):
        raise CommandError(
            f"{', '.join(names)} must not be set: `fastcore up` connects its services in cleartext on loopback and "
            "supports TLS only on the gateway. To use TLS on another service, start that service separately",
            CONFIG,
        )
    config = arguments.config or os.environ.get(CONFIG_VARIABLE)
    files = Files(Path(arguments.var))
    try:
        settings = checked(config or files.find_modified_gateway(), flags(arguments)).settings
    except FileError as error:
        raise file_error(error) from None
    except InvalidSettingsError as error:
        raise CommandError(str(error), CONFIG) from None
    assert settings is not None
    raise_file_limit(INHERITED_FILES_MAX)
    refuse_database_directory(Path(arguments.var))
    with files.lock() as lock:
        front = (*settings.listen, settings.control)
        listeners.probe(front)
        places = Places(*(_free_address(wanted, front) for wanted in Places()))
        with_demo = config is None
        children = _services(places, files)
        if config is None:
            tasks = places.tasks_control if is_private(settings) else None
            config = files.gateway(places.demo, places.realtime, tasks)
            children += _demo(places, files)
        gateway = _fastcore("gateway", "-c", config, *_passed_on(arguments))
        # With the user's own config, readiness can depend on upstreams that we do not start.
        # The readiness probe does not support TLS.
        readyz = settings.control if with_demo and settings.control_tls is None else None
        # This process has no metrics, so the gateway reports its dropped log lines.
        children.append(Child("the gateway", gateway, front, {logstream.HELPER_VARIABLE: "1"}, readyz=readyz))
        for child in children:
            child.pass_fds = [lock.fileno()]  # The services survive a SIGKILL of this process; so must the lock.
        logstream.install()
        return supervisor.run(
            children,
            started=lambda: print(greeting(settings, places, files, with_demo), flush=True),
            start_seconds=START_SECONDS,
            stop_seconds=settings.timeouts.drain / 1000 + 5,
        )


def _services(places: Places, files: Files) -> list[Child]:
    data = ("--data", str(files.folder / "tasks"))
    tasks = _fastcore("tasks", *data, "--listen", str(places.tasks), "--control", str(places.tasks_control))
    realtime = _fastcore("realtime", "-c", files.realtime(places.realtime, places.realtime_control))
    kv = _fastcore("kv", "-c", files.kv(places.kv, places.kv_control))
    return [
        Child("the task queue", tasks, [places.tasks, places.tasks_control], readyz=places.tasks_control),
        Child(
            "the real-time backend",
            realtime,
            [places.realtime, places.realtime_control],
            readyz=places.realtime_control,
        ),
        Child("the key-value store", kv, [places.kv, places.kv_control], readyz=places.kv_control),
    ]


def _demo(places: Places, files: Files) -> list[Child]:
    realtime = {
        "FASTCORE_REALTIME_URL": url(places.realtime),
        "FASTCORE_REALTIME_API_KEY": files.api_key.read_text(),
        "FASTCORE_REALTIME_TOKEN_SECRET": files.token_secret.read_text(),
    }
    tasks = {"FASTCORE_TASKS_URL": f"tcp://{places.tasks}"}
    worker = _fastcore("worker", "fastcore_services.demo.tasks:app", "--pool", "threads", "--grace", "5s")
    demo = _fastcore("demo", "--listen", str(places.demo))
    return [
        Child("the demo application", demo, [places.demo], realtime, readyz=places.demo),  # Its 404 counts as ready.
        Child("the worker", worker, environment=tasks),
    ]


def _fastcore(*arguments: str) -> list[str]:
    return helper_command("fastcore_services.cli.main", *arguments)


def _passed_on(arguments: argparse.Namespace) -> list[str]:
    words = []
    for (name,), (flag, value) in flags(arguments).items():
        for one in value if name == "listen" else [value]:
            words += [flag, one]
    return words


def _free_address(wanted: Address, front: Sequence[Address]) -> Address:
    """`wanted`, or the same host with a port the kernel chose when that one is taken, or will be by the gateway."""
    try:
        listeners.probe([*front, wanted])
    except CommandError:
        with socket.socket() as probe:
            probe.bind((wanted.host, 0))
            return Address(wanted.host, probe.getsockname()[1])
    return wanted


def is_private(settings: Gateway) -> bool:
    """Only this machine reaches the gateway. Then it may enqueue through it, as it may directly: jobs of strangers run
    with the rights of the workers."""
    return all(address.is_loopback for address in settings.listen)


def greeting(settings: Gateway, places: Places, files: Files, with_demo: bool) -> str:
    """What is running where, and what to type."""
    front = next((url(address) for address in settings.listen if not address.path), "")
    control = url(settings.control, tls=settings.control_tls is not None)
    queue, live = url(places.tasks_control), url(places.realtime)
    lines = ["", "fastcore is up.", ""]
    lines += [f"  gateway        {url(address) or address}" for address in settings.listen]
    lines += [f"  gateway        {url(address, tls=True) or address}" for address in settings.tls.listen]
    lines += [f"  web UI         {control or settings.control}   /metrics, /readyz, /config"]
    lines += [f"  task queue     {places.tasks}   Faktory's protocol, and fastcore.tasks"]
    lines += [f"  web UI         {queue}/   jobs, workers, schedules"]
    lines += [f"  real-time      {live}   /connection/websocket for clients, /api/ for backends"]
    lines += [
        f"  web UI         {url(places.realtime_control)}/   connections, channels, latency (token: {files.api_key})"
    ]
    lines += [f"  key-value      {places.kv}   for every Redis client"]
    lines += [f"  web UI         {url(places.kv_control)}/   metrics, slow commands, clients", ""]
    tries = []
    if front and with_demo:
        tries += [f"curl -i {front}/", f"curl {front}/echo?hello=world", f"curl -s {front}/bytes/1000000 | wc -c"]
    if control:
        tries += [f"curl {control}/readyz", f"curl {control}/metrics"]
    if with_demo:
        jobs = f"{front}/tasks/jobs" if front and is_private(settings) else f"{queue}/jobs"
        tries += [f"curl --json '{JOB}' {jobs}", f"curl {jobs}/mail-1"]
    tries.append(f"curl -H \"X-API-Key: $(cat {files.api_key})\" --json '{MESSAGE}' {live}/api/publish")
    tries.append(f"redis-cli -p {places.kv.port} set greeting hello")
    if front:
        command = (
            "fastcore" if shutil.which("fastcore") else shlex.quote(str(Path(sys.executable).with_name("fastcore")))
        )
        tries.append(f"{command} bench {front}/")
    lines += ["Try:", *(f"  {line}" for line in tries), ""]
    if front and with_demo:
        lines += ["Open in two windows:"]
        lines += [f"  {front}/chat       and publish to it with the line above"]
        lines += [f"  {front}/editor     one text, many cursors"]
        lines += [f"  {front}/analytics  events as they come", ""]
    if with_demo:
        lines += [f"Watch that job fail and be retried at {queue}/#/job/mail-1", ""]
    return "\n".join([*lines, "Ctrl-C stops everything."])


def url(address: Address, *, tls: bool = False) -> str:
    """The address as this machine's browser would type it; '' for a unix socket."""
    if address.path:
        return ""
    return f"http{'s' if tls else ''}://{Address('127.0.0.1', address.port) if address.is_any else address}"
