"""`fastcore demo`: runs only the demo application, which `fastcore up` serves through the gateway."""

import argparse
import functools
import os
from dataclasses import replace
from pathlib import Path

from fastcore_client._shared.exits import NO_INPUT, OK, USAGE, CommandError
from fastcore_client._shared.units import parse_address
from fastcore_client._shared.urls import mask_url
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import command
from fastcore_services.common.process import listeners
from fastcore_services.common.process.gunicorn_app import WORKER_CLASS, ServiceApplication, heartbeat_directory
from fastcore_services.common.process.plan import LogSettings, Plan
from fastcore_services.demo import modules
from fastcore_services.demo.settings import Settings, from_environment

EXAMPLES = """\
  fastcore demo --listen 127.0.0.1:9100
  fastcore demo --realtime http://127.0.0.1:8000     use this real-time backend for chat, editor and analytics

environment:
  FASTCORE_REALTIME_API_KEY          the backend's api_key, used to publish
  FASTCORE_REALTIME_TOKEN_SECRET     the backend's HS256 secret, used to sign user tokens
  FASTCORE_REALTIME_URL              the backend's URL, if browsers connect to it through the same gateway as the demo
  FASTCORE_KV_URL, FASTCORE_TASKS_URL  the key-value store and the task queue, for the chat's /top command
  FASTCORE_DEMO_MODULES              as --modules, also for `fastcore up`; an empty value selects the CDN

To use the demos offline, download their npm packages once: python -m fastcore_services.demo.download"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `demo` command."""
    parser = command(subparsers, "demo", SUMMARIES["demo"], EXAMPLES)
    parser.add_argument("--listen", metavar="ADDRESS", default="127.0.0.1:9100", help="host:port (127.0.0.1:9100)")
    parser.add_argument("--realtime", metavar="URL", help="the real-time backend, which pages connect to directly")
    parser.add_argument(
        "--modules",
        metavar="DIR",
        type=Path,
        help="serve third-party scripts from this node_modules directory (the downloaded packages, or else a CDN)",
    )
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Serve the demo application until it is stopped."""
    try:
        address = parse_address(arguments.listen)
    except ValueError as error:
        raise CommandError(f"invalid address for --listen: {error}", USAGE) from None
    settings = _settings(arguments)
    if not listeners.is_inherited():
        listeners.probe([address])
    options = {
        "bind": [str(address)],
        "workers": 1,
        "worker_class": WORKER_CLASS,
        "proc_name": "fastcore demo",
        "control_socket_disable": True,
        "worker_tmp_dir": heartbeat_directory(),
    }

    def make_plan() -> Plan:
        return Plan(options, LogSettings(None, "auto"), functools.partial(_load, settings))

    ServiceApplication(make_plan).run()
    return OK


def _settings(arguments: argparse.Namespace) -> Settings:
    """Return the demo's settings from the environment, overridden by the flags. Raises CommandError."""
    settings = from_environment(os.environ)
    if arguments.realtime:
        url = arguments.realtime.rstrip("/")
        if not url.startswith(("http://", "https://")):
            raise CommandError(
                f"--realtime: {mask_url(url)!r} must be an http or https URL, such as http://127.0.0.1:8000", USAGE
            )
        settings = replace(settings, api=url, connect=url)
    if arguments.modules:
        settings = replace(settings, modules=arguments.modules)
    if settings.modules is not None:
        try:
            modules.read(settings.modules)  # This only checks that the directory has all packages.
        except OSError as error:
            needed = " ".join(modules.ENTRIES)
            raise CommandError(
                f"cannot read {error.filename}; run npm install {needed} to fill the --modules directory", NO_INPUT
            ) from None
    return settings


def _load(settings: Settings) -> object:
    from fastcore_services.demo.app import create_app  # Imported in the worker, after gevent's monkey patching.

    return create_app(settings)
