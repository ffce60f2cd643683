"""Runs one of the four services in the foreground."""

import argparse
import itertools
import logging
import os
from dataclasses import replace
from typing import Any

from fastcore._internal import logformat, logstream
from fastcore_client._shared.exits import OK
from fastcore_services.cli.commands.process_flags import process_flags
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.config.container import is_container
from fastcore_services.common.config.loader import InvalidSettingsError, Loaded
from fastcore_services.common.config.service_settings import Flags
from fastcore_services.common.config.user import account_of, worker_account
from fastcore_services.common.process import accepted_files, listeners, process_log
from fastcore_services.common.process.gunicorn_app import ServiceApplication
from fastcore_services.common.process.plan import Plan
from fastcore_services.common.process.service_descriptor import Launch, ServiceDescriptor

log = logging.getLogger("fastcore")


def run_service(service: ServiceDescriptor[Any], arguments: argparse.Namespace, flags: Flags) -> int:
    """Run `service` until it is stopped. Raises CommandError if its settings are wrong or an address is taken."""
    process_log.install()
    file = arguments.config or os.environ.get(service.config_variable)
    flags = {**flags, **process_flags(arguments)}
    with translate_settings_errors(), accepted_files.restoring() as restored:
        if restored:
            log.warning(
                "using the last accepted contents of %s; send HUP to `fastcore up` to apply the changes",
                ", ".join(restored),
            )
        loaded = service.load_settings(file, flags)
        settings: Any = loaded.settings
        logformat.configure(settings.log_level, settings.log_format)
        if is_container(os.environ):
            _check_reachable(loaded, service.prefix)
        account = worker_account(service.prefix, file, flags)
        configured_account = account or account_of(dict(settings))
        # `account` is None if this process does not switch users. It must then already run as the configured one.
        if (
            account is None
            and configured_account
            and (configured_account.uid, configured_account.gid) != (os.geteuid(), os.getegid())
        ):
            raise InvalidSettingsError(
                "user: to change the user or group, root must start the service and name another user"
            )
        # gunicorn asks for a plan at the start and at each reload, so every launch but the first is a reload.
        launches = (Launch(file, flags, is_reload=number > 0, account=account) for number in itertools.count())
        if not listeners.is_inherited():
            listeners.probe(service.addresses(settings))
        umask = arguments.process_umask or 0
        application = ServiceApplication(
            lambda: _plan(service, next(launches), umask), single_worker=service.single_worker
        )
    logstream.install()
    for warning in loaded.warnings:
        log.warning("%s", warning)
    application.run()
    return OK


def _check_reachable(loaded: Loaded[Any], prefix: str) -> None:
    """Refuse or warn if a default address has stayed on a container's loopback, which a published port cannot reach."""
    settings: Any = loaded.settings
    if "listen" not in loaded.data and "password" in loaded.model.model_fields:
        raise InvalidSettingsError(
            f"password must be set in a container, because a published port is open to others: add `-e {prefix}PASSWORD"
            f"=...`, or pass `--listen {settings.listen[0]}` to serve only this container"
        )
    if "control" not in loaded.data:
        loaded.warnings.append(
            f"the control plane on {settings.control} is reachable only inside this container; "
            f"to publish its port, add `-e {prefix}CONTROL_TOKEN=...`"
        )


def _plan(service: ServiceDescriptor[Any], launch: Launch, umask: int) -> Plan:
    """Return the service's plan, and arrange for the files that it is based on to be saved when it becomes active."""
    with accepted_files.recording() as files:
        plan = service.plan(launch)
    if service.watches_files:
        # Save only the config files. The service rereads the others by itself, so their copies would become stale, and
        # could bring back revoked credentials.
        files = {file: data for file, data in files.items() if file == launch.file or file in plan.included}
    if not launch.is_reload:
        accepted_files.save(files)

    def commit() -> None:
        plan.on_commit()
        accepted_files.save(files)

    return replace(plan, options={**plan.options, "umask": umask}, on_commit=commit)
