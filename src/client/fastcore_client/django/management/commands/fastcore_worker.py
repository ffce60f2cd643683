"""`manage.py fastcore_worker`: runs `fastcore worker` for the project."""

import argparse
import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.db import connections

from fastcore_client._internal.django_project import PATH_VARIABLE
from fastcore_client.django.app import app

WORKER = [sys.executable, "-P", "-m", "fastcore_client", "worker"]


class Command(BaseCommand):
    help = "Run the project's background tasks. All options of `fastcore worker` are accepted."

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        """Return a parser that keeps unknown options for the worker, and whose help includes the worker's."""
        parser = super().create_parser(prog_name, subcommand, allow_abbrev=False, **kwargs)

        def parse_args(args: Any = None) -> argparse.Namespace:
            options, unknown = parser.parse_known_args(args)
            options.worker_options = unknown
            return options

        def format_help() -> str:
            worker_help = subprocess.run([*WORKER, "--help"], capture_output=True, text=True, check=False).stdout
            return f"{CommandParser.format_help(parser)}\n{worker_help}"

        vars(parser).update(parse_args=parse_args, format_help=format_help)
        return parser

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--reload",
            action=argparse.BooleanOptionalAction,
            help="restart when the project's code changes (default: if DEBUG is true)",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Replace this process with the worker, so that the worker receives its signals."""
        if "DJANGO_SETTINGS_MODULE" not in os.environ:
            raise CommandError("the worker's processes need a settings module; set DJANGO_SETTINGS_MODULE")
        command = [*WORKER, "fastcore_client.django:app"]
        tls = app.settings.tls
        if tls is not None:
            command += [f"--{name}={path}" for name, path in (("ca", tls.ca), ("certificate", tls.certificate)) if path]
        reloads = settings.DEBUG if options["reload"] is None else options["reload"]
        if reloads:
            command.append("--reload")
            command += [f"--reload-dir={directory}" for directory in _project_directories()]
        connections.close_all()
        sys.stdout.flush()
        sys.stderr.flush()
        environment = {**os.environ, PATH_VARIABLE: json.dumps([str(entry) for entry in sys.path])}
        command += options["worker_options"]
        if not hasattr(os, "fork"):  # Windows cannot replace a process. Its console sends Ctrl-C to both.
            signal.signal(signal.SIGINT, lambda *_: None)
            sys.exit(subprocess.call(command, env=environment))
        os.execve(command[0], command, environment)  # noqa: S606


def _project_directories() -> list[Path]:
    """Return the entries of `sys.path` that hold the settings or an application, except installed packages."""
    modules = [os.environ["DJANGO_SETTINGS_MODULE"], *(config.name for config in apps.get_app_configs())]
    directories = set()
    for name in modules:
        package = sys.modules[name.partition(".")[0]]
        for location in getattr(package, "__path__", None) or [package.__file__]:
            directory = Path(str(location)).resolve().parent
            if package.__name__ != "fastcore_client" and directory.name not in ("site-packages", "dist-packages"):
                directories.add(directory)
    # A directory inside another one is watched through that one.
    return sorted(directory for directory in directories if directories.isdisjoint(directory.parents))
