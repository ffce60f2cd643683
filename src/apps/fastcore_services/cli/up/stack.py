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
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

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
from fastcore_services.cli.supervisor import Supervisor, describe_exit
from fastcore_services.cli.up import routes
from fastcore_services.cli.up.application import DEMO_WORKER, Application
from fastcore_services.cli.up.banner import Banner, is_private
from fastcore_services.cli.up.exception_log import ExceptionLog
from fastcore_services.cli.up.files import Files
from fastcore_services.cli.up.layout import Layout
from fastcore_services.cli.up.layout_settings import find_layout, record_layout
from fastcore_services.cli.up.procfile import read_commands, service_settings
from fastcore_services.cli.up.production_web import ProductionWeb
from fastcore_services.cli.up.services import (
    LOADERS,
    ServiceAddresses,
    Services,
    load_awaiting_token,
    url,
)
from fastcore_services.cli.up.watchdog import count_responses
from fastcore_services.cli.up.web import DevelopmentWeb, Web
from fastcore_services.common.config import up_environment
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.process import accepted_files, listeners, web_location
from fastcore_services.common.process.heap import release_free_memory
from fastcore_services.common.process.process_directory import create_process_directory, memory_directory
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.loader import PREFIX
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.statistics import app_exceptions

SHARED_MODULES = "importlib.readers", "multiprocessing.context"
"""What the standard library would import in each service, and not before."""
START_SECONDS = 60.0
HANDOVER_SECONDS = 5.0  # How long a reloaded process waits for the end of its predecessor.
TRIAL_SECONDS = 10.0  # If a reloaded process exits within this time, its new code counts as broken.
STOP_SECONDS_MIN = 35.0  # By default, gunicorn waits 30 s for requests, and a task worker waits 25 s for jobs.
APP_VARIABLE = web_location.NAME_VARIABLE
REALTIME_VARIABLE = "FASTCORE_UP_REALTIME_ADDRESS"
EXPORTED_VARIABLE = "FASTCORE_UP_EXPORTED"
"""Has a digest of each variable in var/env, so that the next start can tell them from the user's own settings."""
NO_WEB = "none, so the gateway has no site; in the Procfile, call your server `web`"
NO_WORKER = "none; to run tasks, add a worker to a Procfile and pass --procfile (see `fastcore up --help`)"

log = logging.getLogger("fastcore")


class Stack:
    """The processes for the command line `arguments`.

    Args:
        config: The user's own config file for the gateway, or None to generate one.
        procfile: The name of the Procfile, if one applies.
    """

    def __init__(self, arguments: argparse.Namespace, config: str | None, files: Files, procfile: str | None):
        self._arguments = arguments
        self._config = config
        self._files = files
        self._read_commands = functools.partial(read_commands, arguments.command, procfile)
        self._commands = self._read_commands()
        self._mounts = routes.Mounts(dict(arguments.static), dict(arguments.media))
        self._check_mounts()
        # The demos run if the user has named nothing else to run.
        self._with_demo = not (config or arguments.command or procfile or arguments.upstream)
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
        self._web: Web | None = None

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
        with_commands = bool(self._commands.web or self._commands.others or self._arguments.upstream)
        self._services = Services(
            config_files,
            self._files,
            front_addresses,
            with_demo=self._with_demo,
            with_commands=with_commands,
            in_development=with_commands and not self._arguments.production,
        )
        self._realtime = self._services.realtime.address if self._services.realtime else None
        self._app_address = self._arguments.upstream or chosen_app_address or self._services.allocate("app")
        if self._arguments.production and self._commands.web and not chosen_app_address:
            self._check_webhooks()
        self._configure_gateway()
        if self._config is None:
            self._files.write_gateway(self._routes())
        layout = self._find_layout()  # After a fork, this work would copy the pages that it touches.
        # The services are forks of this process, and share what it has imported.
        for name in ("gateway", *service_names):
            importlib.import_module(f"fastcore_services.cli.commands.{name}")
        for name in SHARED_MODULES:
            importlib.import_module(name)
        prepare_patching()
        release_free_memory()
        # Empty Python's method cache before each fork, to save memory. In a child, each eviction from it would change
        # a name's reference count, and so copy a shared page.
        os.register_at_fork(before=sys._clear_internal_caches)
        relay = _capture_output()
        self._supervisor = Supervisor(
            start_seconds=START_SECONDS,
            stop_seconds=max(STOP_SECONDS_MIN, gateway.timeouts.drain / 1000 + 5),
            relay=relay,
            reload=self._reload,
            table=self._files.processes,
        )
        for warning in self._services.warnings:
            log.warning("%s", warning)
        self._application = Application(self._commands, self._export_variables(), self._arguments.production)
        with (
            _temporary_directory(0o700) as self._accepted_directory,
            _temporary_directory(0o755) as public_directory,  # The gateway's workers may run as another user.
            self._supervisor as supervisor,
        ):
            # The services start first, because an application may connect to them when it is imported.
            config_file_by_child = {service.child(): service.file for service in self._services.all}
            for child in config_file_by_child:
                self._prepare_service(child, lock)
            supervisor.start(*config_file_by_child)
            banner_rows = self._start_demo() if self._with_demo else self._start_other_commands()
            if self._commands.web:
                if self._arguments.production:  # A development server writes to the terminal itself.
                    exceptions = public_directory / "exceptions"
                    relay.exceptions = ExceptionLog(exceptions, self._gateway, self._app_address)
                    self._gateway_variables[app_exceptions.FILE_VARIABLE] = str(exceptions)
                location = public_directory / "web"
                self._gateway_variables[web_location.FILE_VARIABLE] = str(location)
                banner_rows = self._start_web(location, is_address_fixed=bool(chosen_app_address)) | banner_rows
            gateway_child = self._create_gateway(lock)
            config_file_by_child[gateway_child] = self._config
            supervisor.start(gateway_child)
            self._service_children = {child.name: child for child in config_file_by_child}
            self._reloadable += [child for child, file in config_file_by_child.items() if file]
            record_layout(self._files.directory, layout)
            banner = Banner(self._gateway, self._services, self._files, self._arguments.upstream)
            print(banner.format(banner_rows, with_demo=self._with_demo), flush=True)
            supervisor.serve()
        return self._supervisor.status

    def _check_mounts(self) -> None:
        """Raise CommandError if --static or --media has no site, or if the gateway would serve --var."""
        for directory in (*self._mounts.static.values(), *self._mounts.media.values()):
            if not self._commands.web:
                raise CommandError("--static and --media require a command, or `web` in a Procfile", USAGE)
            served = Path(directory).resolve()
            private = self._files.directory.resolve()
            if private.is_relative_to(served) or served.is_relative_to(private):
                message = f"the gateway must not serve {directory}, because it overlaps the data and secrets in --var"
                raise CommandError(f"{message}; choose a directory that has only public files", USAGE)

    def _check_webhooks(self) -> None:
        """Raise CommandError if the real-time server calls the web process directly, which a deploy would break."""
        realtime = self._services.realtime
        webhooks = realtime.settings.webhooks.configured() if realtime else {}
        for name, webhook in webhooks.items():
            parts = urlsplit(webhook.url)
            if parts.port == self._app_address.port and Address(parts.hostname or "", parts.port).is_loopback:
                message = f"webhooks.{name} must not use port {parts.port}, because web gets another port on each HUP"
                raise CommandError(f"{message}; use the gateway's address instead", CONFIG)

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
        targets = [target.address for upstream in self._gateway.upstreams.values() for target in upstream.targets]
        if self._config and self._arguments.production and self._commands.web and self._app_address not in targets:
            raise CommandError(
                f"{self._config} has no upstream for the application; "
                f'add `upstreams: {{web: {{targets: ["${{{APP_VARIABLE}}}"]}}}}` and a route to it',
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

    def _routes(self) -> str:
        """Return the generated settings of the gateway."""
        if self._with_demo:
            tasks = self._services.tasks
            jobs = tasks.settings.control if tasks and is_private(self._gateway) else None
            return routes.demo_routes(self._app_address, self._realtime, jobs)
        if not (self._commands.web or self._arguments.upstream):
            return routes.realtime_routes(self._realtime)
        if self._arguments.production:
            return routes.production_routes(self._realtime, self._mounts)
        return routes.development_routes(self._realtime, self._mounts)

    def _start_demo(self) -> dict[str, str]:
        """Start the demo application and its worker, and return the worker's description for the banner."""
        children = []
        rows = {}
        if self._services.tasks:
            children.append(self._application.demo_worker(self._services.allocate("worker_health")))
            rows["task worker"] = DEMO_WORKER
        children.append(self._application.demo(self._app_address))
        self._supervisor.start(*children)
        self._reloadable += children
        return rows

    def _start_other_commands(self) -> dict[str, str]:
        """Start the Procfile's entries other than `web`, and return their descriptions for the banner."""
        self._others = self._application.others()
        self._supervisor.start(*self._others)
        rows = self._commands.others
        # If a web process or a task worker seems to be missing, add a hint to the banner.
        if rows and not (self._commands.web or self._config):
            return {"web": NO_WEB} | rows
        if self._commands.web and self._services.tasks and not rows:
            return {"task worker": NO_WORKER}
        return rows

    def _start_web(self, location: Path, *, is_address_fixed: bool) -> dict[str, str]:
        """Start the web process, wait for it for a while, and return its description for the banner."""
        common = self._supervisor, self._application, self._app_address, location
        if self._arguments.production:
            counter = functools.partial(count_responses, self._gateway)
            self._web = ProductionWeb(*common, counter, is_fixed=is_address_fixed)
        else:
            self._web = DevelopmentWeb(*common, is_fixed=is_address_fixed)
        self._web.start()
        row = self._web.child.row
        if row.state == "running":
            return {"web": f"{row.command}   ({row.address}, behind the gateway)"}
        if row.last_exit:
            return {"web": f"{row.command}   (NOT RUNNING: {row.last_exit})"}
        return {"web": f"{row.command}   (not listening yet, behind the gateway)"}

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
        child.row.control = str(gateway.control)
        child.row.tls_config = str(Path(config).absolute()) if gateway.control_tls else None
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
        """Reload the services that have a config file of the user's, then the web process, and then the others.

        Each step happens only if those before it have succeeded, so that the application's processes run the same code.
        """
        web = [self._web.child] if isinstance(self._web, ProductionWeb) else []
        commands = [*web, *self._others]
        try:
            for name, child in self._service_children.items():
                with self._blaming(child), translate_settings_errors():
                    self._check_reloadable(name)
            with translate_settings_errors():
                record_layout(self._files.directory, self._find_layout())
            if commands:
                with self._blaming(commands[0]):
                    self._application = self._read_application()
            log.info("reloading %s", ", ".join(child.name for child in (*self._reloadable, *commands)) or "nothing")
            self._reload_services()
            if isinstance(self._web, ProductionWeb):
                with self._blaming(self._web.child):
                    self._web.reload(self._application)
        except CommandError as error:
            log.error("the reload is cancelled, and the previous code keeps running: %s", error)
            return
        for child in (*self._service_children.values(), *commands):
            child.row.reload_error = None
        self._supervisor.write_table()
        self._restart_others()

    @contextlib.contextmanager
    def _blaming(self, child: Child) -> Iterator[None]:
        """Record a CommandError of the block in the row of `child`."""
        try:
            yield
        except CommandError as error:
            child.row.reload_error = str(error)
            self._supervisor.write_table()
            raise

    def _find_layout(self) -> Layout:
        with accepted_files.recording() as gateway_files:
            gateway, _ = self._load_gateway(self._gateway_variables)
        gateway = gateway.model_copy(update={"store": self._gateway.store})  # Only a restart changes it.
        files = [*gateway_files, *(file for service in self._services.all for file in service.find_files())]
        return find_layout(self._files.directory, self._services, gateway, files)

    def _check_reloadable(self, name: str) -> None:
        """Raise CommandError if the config file of a service has a change that needs a restart of `fastcore up`."""
        changed = []
        if name == "gateway":
            variables = self._gateway_variables
            # This first load only validates the file.
            self._load_gateway(variables)
            # `variables` supplies a token, which would hide a change of the user's own. So load again with only the
            # addresses.
            gateway, _ = self._load_gateway({key: variables[key] for key in (APP_VARIABLE, REALTIME_VARIABLE)})
            if gateway.control_token != self._user_token:
                changed.append("the gateway's control_token")
        for service in self._services.all:
            if service.name == name and service.file:
                changed += [f"{key} in {service.file}" for key in service.changes_needing_restart()]
        if changed:
            raise CommandError(f"changing {', '.join(changed)} needs a restart of `fastcore up`", CONFIG)

    def _read_application(self) -> Application:
        """Read the Procfile and its variables again. Raises CommandError if it is invalid or needs a restart."""
        commands = self._read_commands()
        if commands.others.keys() != self._commands.others.keys() or bool(commands.web) != bool(self._commands.web):
            raise CommandError("adding or removing a process in the Procfile needs a restart of `fastcore up`", CONFIG)
        before = service_settings(self._commands.dotenv, self._arguments.without)
        after = service_settings(commands.dotenv, self._arguments.without)
        if changed := sorted({name for name, _ in before.items() ^ after.items()}):
            raise CommandError(f"changing {', '.join(changed)} in .env needs a restart of `fastcore up`", CONFIG)
        return replace(self._application, commands=commands)

    def _reload_services(self) -> None:
        for child in self._reloadable:
            accepted_copy = child.environment.get(accepted_files.VARIABLE)
            if accepted_copy and child.process is not None and child.process.poll() is not None:
                # A service that is down cannot receive the signal, so its next start must read the current files.
                Path(accepted_copy).unlink(missing_ok=True)
            child.send_signal(signal.SIGHUP)

    def _restart_others(self) -> None:
        """Restart the Procfile's entries other than `web`, and report those whose new code exits at once."""
        if not self._others:
            return
        current = {child.name: child for child in self._application.others()}
        for child in self._others:
            child.adopt_command(current[child.name])
        self._supervisor.restart(self._others, HANDOVER_SECONDS)
        on_trial = {child: child.process for child in self._others}

        def report_exits() -> bool:
            for child, process in list(on_trial.items()):
                if process is not None and process.returncode is not None:
                    del on_trial[child]
                    ended = f"the new {child.name} ended during start-up ({describe_exit(process.returncode)})"
                    child.row.reload_error = f"{ended}; its log has the cause"
                    self._supervisor.write_table()
            return not on_trial or self._supervisor.is_reload_pending

        self._supervisor.wait_for(report_exits, TRIAL_SECONDS)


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
def _temporary_directory(mode: int) -> Iterator[Path]:
    """Yield a temporary directory with the permissions `mode`, in memory if possible."""
    directory = create_process_directory("fastcore-up-", memory_directory())
    try:
        directory.chmod(mode)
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
