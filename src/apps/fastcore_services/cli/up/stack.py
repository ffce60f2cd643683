"""Starts the processes of `fastcore up` in the order of their dependencies, and reloads them."""

import argparse
import contextlib
import functools
import hashlib
import importlib
import logging
import os
import shutil
import signal
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

from fastcore._compat.gevent import prepare_patching
from fastcore._internal import logformat, logstream
from fastcore_client._shared.exits import CONFIG, USAGE, CommandError
from fastcore_client._shared.units import Address, parse_address
from fastcore_services.cli import process_table
from fastcore_services.cli.child_output import OutputRelay
from fastcore_services.cli.child_process import Child
from fastcore_services.cli.commands.common import flags
from fastcore_services.cli.readiness import passes_readyz
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.cli.supervisor import Supervisor
from fastcore_services.cli.up import app_tasks, routes, tracing
from fastcore_services.cli.up.app_probe import DJANGO_TASKS, AppInfo
from fastcore_services.cli.up.application import DEMO_WORKER, Application, explain_missing_worker
from fastcore_services.cli.up.banner import Banner, is_private
from fastcore_services.cli.up.files import Files
from fastcore_services.cli.up.procfile import read_dotenv
from fastcore_services.cli.up.services import (
    LOADERS,
    ServiceAddresses,
    Services,
    load_awaiting_token,
    url,
)
from fastcore_services.cli.up.web_address import WebAddress
from fastcore_services.common.config import up_environment
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.process import accepted_files, listeners
from fastcore_services.common.process.process_directory import create_process_directory, memory_directory
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.loader import PREFIX
from fastcore_services.gateway.config.model import Gateway

START_SECONDS = 60.0
LISTEN_SECONDS = 10.0  # How long the start of the gateway waits for the web process to open its port.
STOP_SECONDS_MIN = 35.0  # By default, gunicorn waits 30 s for requests, and a task worker waits 25 s for jobs.
APP_VARIABLE = "FASTCORE_UP_APP_ADDRESS"
REALTIME_VARIABLE = "FASTCORE_UP_REALTIME_ADDRESS"
EXPORTED_VARIABLE = "FASTCORE_UP_EXPORTED"
"""Has a digest of each variable in var/env, so that the next start can tell them from the user's own settings."""
NOWHERE = "127.0.0.1:1"  # A port that the web process has not opened may belong to another project.
NO_WEB = "none, so the gateway has no site; in the Procfile, call your server `web`"
NO_WORKER = "none; to run tasks, add a worker to a Procfile and pass --procfile (see `fastcore up --help`)"

log = logging.getLogger("fastcore")


class Stack:
    """The processes for the command line `arguments`.

    Args:
        config: The user's own config file for the gateway, or None to generate one.
        procfile: The shell commands of the Procfile, by name.
    """

    def __init__(self, arguments: argparse.Namespace, config: str | None, files: Files, procfile: Mapping[str, str]):
        self._arguments = arguments
        self._config = config
        self._files = files
        # The demos run if the user has named nothing else to run.
        self._with_demo = not (config or arguments.app or arguments.command or procfile)
        self._other_commands = dict(procfile)
        web = self._other_commands.pop("web", None)
        self._web_command = None if arguments.app else (arguments.command or web)
        # Drop the variables that `source var/env` has set, so that they do not count as the user's settings.
        exported = os.environ.pop(EXPORTED_VARIABLE, "").split()
        for name, value in list(os.environ.items()):
            if _digest(name, value) in exported:
                del os.environ[name]
        # The addresses in these variables depend on the gateway's own, so validate its settings with the defaults.
        defaults = ServiceAddresses()
        self._gateway_variables = {APP_VARIABLE: str(defaults.app), REALTIME_VARIABLE: str(defaults.realtime)}
        self._gateway, self._token_source = self._load_gateway(self._gateway_variables)
        self._user_token = self._gateway.control_token
        self._reloadable: list[Child] = []
        self._others: list[Child] = []
        self._dotenv = read_dotenv() if procfile else {}

    def run(self, lock: int) -> int:
        """Run everything until it is stopped, and return the exit status. The descriptor `lock` locks the directory."""
        gateway = self._gateway
        front_addresses = [listener.address for listener in (*gateway.listen, *gateway.tls.listen)]
        front_addresses.append(gateway.control)
        chosen_app_address = _chosen_app_address()
        if chosen_app_address:
            front_addresses.append(chosen_app_address)
        listeners.probe(front_addresses)
        service_names = [name for name in LOADERS if name not in self._arguments.without]
        config_files = {name: getattr(self._arguments, f"{name}_config") for name in service_names}
        with_web = bool(self._web_command)
        runs_own_commands = with_web or bool(self._other_commands and not self._arguments.app)
        self._services = Services(
            config_files, self._files, front_addresses, with_demo=self._with_demo, in_development=runs_own_commands
        )
        self._realtime = self._services.realtime.address if self._services.realtime else None
        self._app_address = chosen_app_address or self._services.allocate("app")
        self._configure_gateway()
        if self._with_demo:
            self._write_demo_routes()
        elif not (self._config or self._arguments.app):
            self._files.write_gateway(routes.web_routes(self._realtime, with_web=with_web))
        # The services are forks of this process, and share what it has imported.
        for name in ("gateway", *service_names):
            importlib.import_module(f"fastcore_services.cli.commands.{name}")
        prepare_patching()
        # Empty Python's method cache before each fork, to save memory. In a child, each eviction from it would change
        # a name's reference count, and so copy a shared page.
        os.register_at_fork(before=sys._clear_internal_caches)
        self._supervisor = Supervisor(
            start_seconds=START_SECONDS,
            stop_seconds=max(STOP_SECONDS_MIN, gateway.timeouts.drain / 1000 + 5),
            relay=_capture_output(),
            reload=self._reload,
            table=self._files.processes,
        )
        for warning in self._services.warnings:
            log.warning("%s", warning)
        self._application = Application(self._arguments, self._export_variables(), self._dotenv)
        with _private_directory() as self._accepted_directory, self._supervisor as supervisor:
            # The services start first, because an application may connect to them when it is imported.
            config_file_by_child = {service.child(): service.file for service in self._services.all}
            for child in config_file_by_child:
                self._prepare_service(child, lock)
            supervisor.start(*config_file_by_child)
            banner_rows = self._start_application() | self._start_other_commands()
            self._gateway_child = self._create_gateway(lock)
            config_file_by_child[self._gateway_child] = self._config
            if self._web_command:
                banner_rows = (
                    self._start_web(self._web_command, is_address_fixed=bool(chosen_app_address)) | banner_rows
                )
            supervisor.start(self._gateway_child)
            self._reloadable += [child for child, file in config_file_by_child.items() if file]
            banner = Banner(self._gateway, self._services, self._files)
            print(banner.format(banner_rows, with_demo=self._with_demo), flush=True)
            supervisor.serve(self._follow_web if with_web else None)
        return self._supervisor.status

    def _load_gateway(self, variables: Mapping[str, str]) -> tuple[Gateway, str]:
        """Return the gateway's settings, and the `token_source` of its config file."""
        file = self._config or self._files.find_modified_gateway()
        load = functools.partial(load_settings, file, flags=flags(self._arguments))
        environ = {**os.environ, **variables}
        is_final = up_environment.VARIABLE in variables  # That variable supplies the shared `control_token`.
        loaded = load(environ=environ) if is_final else load_awaiting_token(load, PREFIX, environ)
        if loaded.settings is None:
            raise InvalidSettingsError.of(loaded.problems)
        return loaded.settings, up_environment.token_source(loaded.document.data)

    def _configure_gateway(self) -> None:
        """Set the variables that tell the gateway about the other processes, and load its final settings.

        Raises CommandError if the user's own config file has no upstream for the application.
        """
        variables = self._gateway_variables
        services = self._services
        variables[APP_VARIABLE] = str(self._app_address)
        if self._realtime:
            variables[REALTIME_VARIABLE] = str(self._realtime)
        token = services.share_login(self._gateway.control_token)
        controls = {service.name: service.settings.control for service in services.all}
        supplied = up_environment.SuppliedSettings(
            console=[{"service": name, "url": url(control) or str(control)} for name, control in controls.items()],
            access_log=None if self._gateway.tracing is None else "-",  # Only that log has the gateway's trace IDs.
            control_token=token.get_secret_value(),
            token_source=self._token_source,
        )
        variables[up_environment.VARIABLE] = msgspec.json.encode(supplied).decode()
        variables["OTEL_SERVICE_NAME"] = "fastcore-gateway"
        variables["STATE_DIRECTORY"] = str(self._files.directory.absolute() / "gateway")
        self._gateway, _ = self._load_gateway(variables)
        upstream_ports: set[int] = set()
        for upstream in self._gateway.upstreams.values():
            addresses = [target.address for target in upstream.targets]
            upstream_ports.update(address.port for address in addresses if isinstance(address, Address))
        if self._config and self._arguments.app and self._app_address.port not in upstream_ports:
            raise CommandError(
                f"{self._config} has no upstream for the application, which listens on {self._app_address}; "
                f'add `upstreams: {{app: {{targets: ["${{{APP_VARIABLE}}}"]}}}}` and a route to it',
                CONFIG,
            )

    def _export_variables(self) -> dict[str, str]:
        """Write var/env for other terminals, and return the variables with which the application reaches the services.

        The file also has digests of the values that `fastcore up` supplies; see EXPORTED_VARIABLE.
        """
        for_clients = self._services.client_variables()
        variables = for_clients | self._services.operator_variables()
        supplied = [name for name, value in variables.items() if os.environ.get(name) != value]
        for name in supplied:
            if name in os.environ and name in for_clients:
                log.warning("%s is replaced with the value for the service that `fastcore up` starts", name)
        digests = " ".join(_digest(name, variables[name]) for name in supplied)
        self._files.write_environment({**variables, EXPORTED_VARIABLE: digests})
        return for_clients

    def _write_demo_routes(self) -> None:
        tasks = self._services.tasks
        jobs = None
        if tasks and is_private(self._gateway):
            jobs = tasks.settings.control
        self._files.write_gateway(routes.demo_routes(self._app_address, self._realtime, jobs))

    def _start_application(self) -> dict[str, str]:
        """Start the application and its worker, and return their descriptions for the banner."""
        application = self._application
        arguments = self._arguments
        info = AppInfo()
        worker_target = arguments.worker
        children = []
        rows = {}
        if self._with_demo:
            children.append(application.demo(self._app_address))
            worker_target = worker_target or DEMO_WORKER
        elif arguments.app:
            info = application.probe(self._supervisor)
            if tracing.is_enabled() and not (info.has_otel_sdk or tracing.can_instrument()):
                log.warning("the application is not traced; install opentelemetry-distro and the instrumentations")
            if self._config is None:
                self._write_app_routes(info)
            children.append(application.server(info, self._app_address))
            rows["application"] = f"{arguments.app} ({info.interface.upper()})"
            if not worker_target and len(info.task_apps) == 1:
                [task_app] = info.task_apps
                # `app_tasks.TARGET` is a stand-in that finds the task app by importing the user's application.
                worker_target = task_app if task_app.startswith(DJANGO_TASKS) else app_tasks.TARGET
        wants_worker = not arguments.no_worker and (self._services.tasks or arguments.worker)
        if worker_target and wants_worker:
            children.insert(0, application.worker(worker_target, info, self._services.allocate("worker_health")))
            rows["task worker"] = info.task_apps[0] if worker_target == app_tasks.TARGET else worker_target.split()[0]
        elif arguments.app and wants_worker:
            rows["task worker"] = f"NOT RUNNING: {explain_missing_worker(info)}"
        self._supervisor.start(*children)
        self._reloadable += children
        self._is_preloaded = info.is_preloaded
        return rows

    def _start_other_commands(self) -> dict[str, str]:
        """Start the Procfile's entries other than `web`, and return their descriptions for the banner."""
        taken = {"up", "gateway", *LOADERS, *(child.name for child in self._reloadable)}
        rows = {}
        for name, command in self._other_commands.items():
            unique_name = f"{name}.1" if name in taken else name
            rows[unique_name] = command
        self._others = [
            self._application.user_command(name, command, 5000 + 100 * number)  # These are the ports of honcho.
            for number, (name, command) in enumerate(rows.items(), 1)
        ]
        self._supervisor.start(*self._others)
        # If a web process or a task worker seems to be missing, add a hint to the banner.
        if rows and not (self._web_command or self._arguments.app or self._config):
            return {"web": NO_WEB} | rows
        if self._web_command and self._services.tasks and not rows:
            return {"task worker": NO_WORKER}
        return rows

    def _start_web(self, command: list[str] | str, *, is_address_fixed: bool) -> dict[str, str]:
        """Start the web process, wait briefly for its port, and return its description for the banner."""
        web = self._application.web(command, self._app_address)
        self._web = web
        self._web_address = WebAddress(self._app_address, is_fixed=is_address_fixed)
        self._supervisor.start(web)
        self._supervisor.wait_for(self._follow_web, LISTEN_SECONDS)
        return {"web": f"{web.row.command}   ({web.row.address or 'not listening yet'}, behind the gateway)"}

    def _follow_web(self) -> bool:
        """Point the gateway at the address where the web process listens, and return whether it does."""
        web = self._web
        gateway = self._gateway_child
        assert web.process is not None
        is_listening = self._web_address.update(web.process.pid)
        state: process_table.State = "running" if is_listening else "not listening"
        address = str(self._web_address.found) if self._web_address.found else None
        if (state, address) != (web.row.state, web.row.address):
            web.row.address = address
            self._supervisor.record(web, state)
        if gateway.environment[APP_VARIABLE] != (address or NOWHERE):
            gateway.environment = {**gateway.environment, APP_VARIABLE: address or NOWHERE}
            if gateway.process is not None:  # A running gateway must be restarted to see the new variable.
                self._supervisor.start(gateway)
                log.info(
                    "the gateway now forwards to %s", address or "nothing, because another program took web's port"
                )
        return is_listening

    def _write_app_routes(self, info: AppInfo) -> None:
        """Write the gateway's config for the application and its files. Raises CommandError if it would serve --var."""
        info.static |= dict(self._arguments.static)
        info.media |= dict(self._arguments.media)
        for directory in filter(None, [*info.static.values(), *info.media.values()]):
            if self._files.directory.resolve().is_relative_to(Path(directory).resolve()):
                message = f"the gateway must not serve {directory}, which contains the secrets in --var"
                raise CommandError(f"{message}; choose a directory that has only public files", USAGE)
        for warning in info.warnings:
            log.warning("%s", warning)
        for prefix, uploads in info.media.items():
            # A prefix without a directory goes to the application. Say so, unless the gateway serves a part of it.
            serves_a_part = any(other.startswith(prefix) and path for other, path in info.media.items())
            if uploads is None and not serves_a_part:
                log.info("the application handles %s; if all uploads are public, pass --media %s=DIR", prefix, prefix)
        self._files.write_gateway(routes.app_routes(self._app_address, self._realtime, info))

    def _create_gateway(self, lock: int) -> Child:
        """Return the gateway's process, which gets the gateway flags of this command. It inherits `lock`."""
        gateway = self._gateway
        config = self._config or str(self._files.directory / "gateway.yaml")
        command = ["fastcore", "gateway", "-c", config]
        for (name,), (flag, value) in flags(self._arguments).items():
            items = value if name == "listen" else [value]  # Only --listen can be repeated.
            command += [f"{flag}={item}" for item in items]
        # The `fastcore up` process has no metrics endpoint. Setting HELPER_VARIABLE makes the gateway's metrics include
        # the number of log lines that this process has dropped.
        environment = {**self._gateway_variables, logstream.HELPER_VARIABLE: "1"}
        environment[process_table.VARIABLE] = str(self._files.processes)
        addresses = [*(listener.address for listener in gateway.listen), gateway.control]
        child = Child("gateway", command, addresses, environment, is_forked=True)
        child.row = process_table.Row(command="fastcore gateway", address=str(gateway.addresses()[0]))
        self._prepare_service(child, lock)
        # Wait for /readyz only with the generated config, because a user's upstreams may not be running. The probe does
        # not support TLS.
        if self._config is None and gateway.control_tls is None:
            child.is_ready = functools.partial(passes_readyz, gateway.control)
            child.row.health = str(gateway.control)
        return child

    def _prepare_service(self, child: Child, lock: int) -> None:
        child.pass_fds = [lock]
        child.environment = {**child.environment, accepted_files.VARIABLE: str(self._accepted_directory / child.name)}

    def _reload(self) -> None:
        """Reload the application's code, and the services that have a config file of the user's."""
        worker_environment = None
        try:
            with translate_settings_errors():
                self._check_reloadable()
            if self._arguments.app:
                # gunicorn would exit if its new workers failed to import the application.
                info = self._application.probe(self._supervisor)
                worker_environment = self._application.worker_environment(info)
        except CommandError as error:
            log.error("the reload is cancelled, and the previous code keeps running: %s", error)
            return
        log.info("reloading %s", ", ".join(child.name for child in (*self._reloadable, *self._others)) or "nothing")
        for child in self._reloadable:
            accepted_copy = child.environment.get(accepted_files.VARIABLE)
            if accepted_copy and child.process is not None and child.process.poll() is not None:
                # A service that is down cannot receive the signal, so its next start must read the current files.
                Path(accepted_copy).unlink(missing_ok=True)
            # The supervisor starts a child again after TERM.
            if child.name == "app" and self._is_preloaded:
                log.warning("restarting app, because gunicorn cannot reload an application with preload_app")
                child.send_signal(signal.SIGTERM)
            elif child.name == "worker" and worker_environment and worker_environment != child.environment:
                log.warning("restarting worker, because the variables that the application sets have changed")
                child.environment = worker_environment
                child.send_signal(signal.SIGTERM)
            else:
                child.send_signal(signal.SIGHUP)
        self._supervisor.start(*self._others)

    def _check_reloadable(self) -> None:
        """Raise CommandError if a config file has a change that only a restart of `fastcore up` can apply."""
        variables = self._gateway_variables
        # This first load only validates the file.
        self._load_gateway(variables)
        # `variables` supplies a token, which would hide a change of the user's own. So load again with only the
        # addresses.
        gateway, _ = self._load_gateway({name: variables[name] for name in (APP_VARIABLE, REALTIME_VARIABLE)})
        changed = [] if gateway.control_token == self._user_token else ["the gateway's control_token"]
        for service in self._services.all:
            if service.file:
                changed += [f"{key} in {service.file}" for key in service.changes_needing_restart()]
        if changed:
            raise CommandError(f"changing {', '.join(changed)} needs a restart of `fastcore up`", CONFIG)


def _digest(name: str, value: str) -> str:
    return hashlib.sha256(os.fsencode(f"{name}={value}")).hexdigest()[:16]


def _chosen_app_address() -> Address | None:
    """Return the application's address, if the user has set one."""
    if not (text := os.environ.get(APP_VARIABLE)):
        return None
    try:
        address = parse_address(text)
    except ValueError as error:
        raise CommandError(f"{APP_VARIABLE}: {error}", CONFIG) from None
    if not address.is_loopback:
        message = f"{APP_VARIABLE} must be a loopback address, not {text!r}, so that clients cannot bypass the gateway"
        raise CommandError(message, CONFIG)
    return address


@contextlib.contextmanager
def _private_directory() -> Iterator[Path]:
    """Yield a temporary directory for copies of secrets, in memory if possible."""
    directory = create_process_directory("fastcore-up-", memory_directory())
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _capture_output() -> OutputRelay:
    """Return a relay for the output of the children, which also handles this process's log."""
    logstream.install()
    # The children write to pipes, so they cannot tell whether their output ends up on a terminal.
    os.environ[logformat.FORMAT_VARIABLE] = logformat.resolve_format()
    relay = OutputRelay(logformat.FORMATTER.is_json)
    logging.root.handlers[:] = [relay]
    return relay
