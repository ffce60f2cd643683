"""The children of `fastcore up` that run application code: the user's, or the demo and its task worker."""

import argparse
import contextlib
import functools
import json
import os
import re
import shlex
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from fastcore_client._shared import auto_instrumentation
from fastcore_client._shared.exits import USAGE, CommandError
from fastcore_client._shared.units import Address, parse_address, parse_duration
from fastcore_services.cli.child_process import Child
from fastcore_services.cli.process_table import Row
from fastcore_services.cli.readiness import has_worker, passes_readyz
from fastcore_services.cli.supervisor import Supervisor, describe_exit
from fastcore_services.cli.up import app_tasks, tracing
from fastcore_services.cli.up.app_probe import DJANGO_TASKS, AppInfo
from fastcore_services.common.process.helper_process import helper_command

IMPORT_SECONDS = 120.0
EXIT_SECONDS = 5.0  # How long a process may take to exit after its own grace period.
HEALTH_VARIABLE = "FASTCORE_WORKER_HEALTH"
DEMO_WORKER = "fastcore_services.demo.tasks:app --pool threads --grace 5s"


@dataclass(frozen=True, slots=True)
class Application:
    """Creates the children for the command line `arguments`. They get the service URLs in `variables`."""

    arguments: argparse.Namespace
    variables: Mapping[str, str]
    dotenv: Mapping[str, str]
    """Further variables for the user's own commands."""

    def probe(self, supervisor: Supervisor) -> AppInfo:
        """Import the application in a subprocess. Raises CommandError with the traceback if that fails."""
        # The report contains environment variables, so it is passed in an anonymous file.
        with tempfile.TemporaryFile() as report:
            command = helper_command("fastcore_services.cli.up.app_probe", str(report.fileno()), self.arguments.app)
            child = Child("app", command, environment=self._environment(), pass_fds=[report.fileno()])
            status = supervisor.run_once(child, IMPORT_SECONDS)
            report.seek(0)
            text = report.read()
        if status is None:
            error = f"The import did not finish within {IMPORT_SECONDS:g} s. The module must not start a server itself."
        elif status or not text:
            error = f"The process ended during the import ({describe_exit(status)})."
        else:
            info = AppInfo(**json.loads(text))
            if not info.error:
                return info
            error = info.error
        raise CommandError(f"cannot load the application {self.arguments.app} from {Path.cwd()}:\n{error}")

    def server(self, info: AppInfo, address: Address) -> Child:
        """Return gunicorn with the user's application."""
        options = [f"--bind={address}"]
        if self.arguments.app_workers:
            options.append(f"--workers={self.arguments.app_workers}")
        if worker_class := self.arguments.app_worker_class:
            if info.interface == "asgi" and worker_class in ("gthread", "gevent", "sync"):
                raise CommandError(f"--app-worker-class {worker_class} cannot run an ASGI application", USAGE)
            options.append(f"--worker-class={worker_class}")
        command = helper_command("fastcore_services.cli.up.app_server", info.interface, *options, self.arguments.app)
        environment = self._environment()
        if info.has_otel_sdk:  # The application sets up OpenTelemetry itself.
            environment[auto_instrumentation.VARIABLE] = "false"
        elif environment.get(auto_instrumentation.VARIABLE, "").lower() == "true":
            # Pass on the variables that importing the application sets. Django's instrumentation needs
            # DJANGO_SETTINGS_MODULE before that import.
            environment = {**info.environment, **environment}
        # Wait for a worker instead of sending a request, which would run the application's views and fill its log.
        is_ready = functools.partial(has_worker, address)
        row = Row(role="application", command=f"gunicorn {self.arguments.app}", address=str(address))
        seconds = info.graceful_seconds + EXIT_SECONDS
        return Child("app", command, [address], environment, is_ready, stop_seconds=seconds, row=row)

    def demo(self, address: Address) -> Child:
        """Return the demo application."""
        command = ["fastcore", "demo", "--listen", str(address)]
        row = Row(role="application", command="fastcore demo", address=str(address))
        is_ready = functools.partial(has_worker, address)
        return Child("demo", command, [address], self._environment(), is_ready, is_forked=True, row=row)

    def worker(self, target: str, info: AppInfo, health: Address) -> Child:
        """Return the task worker for `target`, which is MODULE:APP with any options of `fastcore worker`."""
        command = helper_command("fastcore_services.cli.main", "worker", *shlex.split(target))
        child = Child("worker", command, environment=self.worker_environment(info), directory=info.directory)
        child.row = Row(role="application", command=f"fastcore worker {target}")
        with contextlib.suppress(ValueError):  # The worker reports an invalid value itself.
            grace_ms = parse_duration(_worker_option(target, "grace") or 0)
            child.stop_seconds = grace_ms / 1000 + 2 * EXIT_SECONDS
        # The user may have chosen the address of the health endpoint, for an orchestrator's probes.
        if chosen := _worker_option(target, "health"):
            try:
                health = parse_address(chosen)
            except ValueError as error:
                raise CommandError(f"invalid address for the worker's health endpoint: {error}", USAGE) from None
        else:
            command.append(f"--health={health}")
        # Further health options, as flags or variables, can enable TLS. The readiness probe does not support TLS, so
        # it is used only without them.
        has_health_variables = any(name.startswith(f"{HEALTH_VARIABLE}_") for name in os.environ)
        if "--health-" not in target and not has_health_variables:
            child.is_ready = functools.partial(passes_readyz, health)
            child.row.health = str(health)
        return child

    def web(self, command: list[str] | str, address: Address) -> Child:
        """Return the web process, which is offered the port of `address`. A string is run by the shell."""
        return replace(self.user_command("web", command, address.port), is_main=True)

    def user_command(self, name: str, command: list[str] | str, port: int) -> Child:
        """Return a process that runs `command` in the user's own environment. A string is run by the shell."""
        if isinstance(command, str):
            words = ["/bin/sh", "-c", command]
            text = command
        else:
            words = command
            text = shlex.join(command)
        environment = {"PYTHONUNBUFFERED": "1", **self.dotenv, **self.variables, "PORT": str(port)}
        return Child(name, words, (), environment, is_user_command=True, row=Row(role="application", command=text))

    def worker_environment(self, info: AppInfo) -> dict[str, str]:
        """Return the task worker's variables, which include those that the application sets when it is imported."""
        environment = {**info.environment, **self._environment("-worker")}
        if info.has_otel_sdk:
            environment[auto_instrumentation.VARIABLE] = "false"
        return environment | {app_tasks.APPLICATION_VARIABLE: self.arguments.app or ""}

    def _environment(self, service_suffix: str = "") -> dict[str, str]:
        traced = tracing.application_variables(self.arguments.app or self.arguments.worker or "demo", service_suffix)
        # Python would buffer what the application prints, because its output is a pipe.
        return {**self.variables, **traced, "PYTHONUNBUFFERED": "1"}


def _worker_option(target: str, name: str) -> str | None:
    """Return the value of a worker option, from the command line in `target` or from its variable."""
    option = re.search(rf"--{name}[= ]+(\S+)", target)
    if option:
        return option[1]
    return os.environ.get(f"FASTCORE_WORKER_{name.upper()}")


def explain_missing_worker(info: AppInfo) -> str:
    """Return why no task worker was found for the application, and how to get one."""
    if info.task_apps:
        return f"the application has several task apps ({', '.join(info.task_apps)}); choose one with --worker"
    if info.is_django:
        return f'add "{DJANGO_TASKS}" to INSTALLED_APPS, or pass --worker MODULE:APP or --no-worker'
    return "the application imports no fastcore_client.App; pass --worker MODULE:APP or --no-worker"
