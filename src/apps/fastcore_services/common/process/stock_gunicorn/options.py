"""Translates gunicorn's options into a service's settings, and rejects the combinations that cannot work."""

import functools
import logging
import math
import operator
from collections.abc import Mapping, Sequence
from typing import Any

from gunicorn.config import Config

from fastcore.worker.settings import rejected_settings, service_conflicts
from fastcore_client._shared.units import Address, parse_address
from fastcore_services.common.config.loader import InvalidSettingsError, Loaded
from fastcore_services.common.config.service_settings import Flags
from fastcore_services.common.process.service_descriptor import ServiceDescriptor

log = logging.getLogger("fastcore")


def load_settings(
    service: ServiceDescriptor[Any], file: str | None, cfg: Config, bound: Sequence[Address]
) -> tuple[Loaded[Any], Flags]:
    """Load the service's settings, with gunicorn's options taking the place of command-line flags.

    Returns:
        The valid settings and the flags that produced them.

    Raises:
        InvalidSettingsError: A setting is wrong, or gunicorn has an option that the service cannot honour.
        FileError: The config file cannot be read.
    """
    _reject_unsupported(service, cfg, bound)
    # `listen` gets a function of the unvalidated settings, so that the listeners' options in the file are kept.
    addresses = functools.partial(_with_listener_options, tuple(bound))
    bind = addresses if service.http_setting == "listen" else str(bound[0])
    flags: dict[Any, tuple[str, Any]] = {(service.http_setting,): ("--bind", bind)}
    if not service.single_worker:
        flags[("workers",)] = ("--workers", cfg.workers)
    if cfg.worker_connections != cfg.settings["worker_connections"].default:
        flags[service.connections_setting] = ("--worker-connections", cfg.worker_connections)
    loaded = service.load_settings(file, flags)
    if loaded.settings is not None and math.ceil(loaded.settings.timeouts.drain / 1000) > cfg.graceful_timeout:
        # gunicorn kills a stopping worker after --graceful-timeout, so cap the drain timeout at that value.
        flags[("timeouts", "drain")] = ("--graceful-timeout", f"{max(1, cfg.graceful_timeout * 1000)}ms")
        loaded = service.load_settings(file, flags)
    if loaded.settings is not None and loaded.settings.pid_file is not None:
        message = "this setting is not supported under gunicorn; use its --pid option"
        raise InvalidSettingsError.of([loaded.problem(("pid_file",), message)])
    if getattr(loaded.settings, "user", None) is not None:
        message = "this setting is not supported under gunicorn; use its --user and --group options"
        raise InvalidSettingsError.of([loaded.problem(("user",), message)])
    for path, (option, _) in flags.items():
        # Warn if the config file has another value at this path.
        value: Any = functools.reduce(operator.getitem, path, loaded.data)
        if path in loaded.document.positions and functools.reduce(dict.get, path, loaded.document.data) != value:
            log.warning("%s: gunicorn's %s overrides the setting %s", file, option, ".".join(path))
    for warning in loaded.warnings:
        log.warning("%s", warning)
    return loaded, flags


def _with_listener_options(bound: Sequence[Address], data: Mapping[str, Any]) -> list[Any]:
    """Return the `bound` addresses as settings, keeping the options, such as a name, that `data` has for them."""
    entries: dict[Address, Any] = {address: str(address) for address in bound}
    listen = data.get("listen")
    if not isinstance(listen, list):
        listen = [listen]
    for entry in listen:
        if isinstance(entry, dict):
            address = parse_address(entry.get("address"))
            if address not in entries:
                raise ValueError(f"{address} has listener options, so it must be an address of gunicorn's --bind")
            entries[address] = entry
    return list(entries.values())


def _reject_unsupported(service: ServiceDescriptor[Any], cfg: Config, bound: Sequence[Address]) -> None:
    """Raise InvalidSettingsError if gunicorn has an option that the service cannot honour."""
    if service.single_worker and cfg.workers != 1:
        raise InvalidSettingsError(
            f"--workers {cfg.workers}: the {service.name} service supports only one worker per data directory or "
            "broker; use --workers 1, and start more instances to scale out"
        )
    if service.http_setting == "control" and len(bound) != 1:
        raise InvalidSettingsError(
            f"--bind: the {service.name} service has one HTTP address, but {len(bound)} were given; pass --bind "
            "only once"
        )
    if any(address.path.startswith("@") for address in bound):
        raise InvalidSettingsError("--bind: abstract Unix sockets are not supported; use a path")
    if cfg.is_ssl:
        raise InvalidSettingsError(
            "--certfile and --keyfile are not supported; configure TLS in the service's settings"
        )
    if cfg.proxy_protocol not in (False, "off"):
        raise InvalidSettingsError("--proxy-protocol is not supported; remove it from gunicorn's options")
    if cfg.max_requests:
        raise InvalidSettingsError(
            "--max-requests is not supported, because the service handles most requests outside WSGI, where "
            "gunicorn cannot count them; remove the option"
        )
    if cfg.protocol != "http":
        raise InvalidSettingsError(f"--protocol {cfg.protocol} is not supported; use gunicorn's default, http")
    problems = rejected_settings(cfg) + service_conflicts(cfg)
    if problems:
        raise InvalidSettingsError("; ".join(problems))
