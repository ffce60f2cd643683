"""Starts the API gateway, from the `fastcore` command or from stock gunicorn."""

import contextlib
import functools
import secrets
from collections.abc import Iterator

from fastcore._internal.proxy.limits import window_table_size
from fastcore._internal.proxy.meter import meter_size
from fastcore.reactor import connection_limit
from fastcore_client._shared.cgroups import available_cpus
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.referenced_files import describe_error, file_version
from fastcore_services.common.config.settings_file import read_settings
from fastcore_services.common.config.user import check_installation
from fastcore_services.common.process import accepted_files
from fastcore_services.common.process.gunicorn_app import service_options
from fastcore_services.common.process.plan import LogSettings, Plan, values_of
from fastcore_services.common.process.privileges import Account, acting_as
from fastcore_services.common.process.resource_limits import ResourceLimits
from fastcore_services.common.process.service_descriptor import Launch, ServiceDescriptor
from fastcore_services.common.process.shared_region import SPAN_BYTES, size_region
from fastcore_services.common.process.worker_account import switch_account, verify_installation, watched_tls_files
from fastcore_services.common.runtime.file_watch import MasterWatch
from fastcore_services.gateway.config import checked
from fastcore_services.gateway.config.hook_import import forget_imports
from fastcore_services.gateway.config.limits import ACCOUNTS_PER_LIMIT_KEY
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.config.restart_required import RESTART_ONLY, changes_needing_new_workers
from fastcore_services.gateway.reload.compiled import Compiled, compile_text, no_yield
from fastcore_services.gateway.reload.shared_directory import SharedDirectory, private_directory
from fastcore_services.gateway.reload.source import ConfigSource
from fastcore_services.gateway.service import GatewayApp
from fastcore_services.gateway.statistics.store import store_bytes

CONFIG_VARIABLE = "FASTCORE_GATEWAY_CONFIG"
OLD_WORKER_SECONDS = 3600  # How long transfers and WebSockets may continue after a reload.


def table_bytes(settings: Gateway) -> int:
    """Return the bytes of shared memory to reserve for the caches, statistics, sliding windows, meter and spans.

    Cache sizes are doubled to allow for overhead. Disabled features count too, because a reload may enable them.
    """
    caches = settings.cache.memory + settings.auth.memory + store_bytes(settings.metric_series)
    meter = meter_size(ACCOUNTS_PER_LIMIT_KEY * settings.rate_limit_keys)
    return 2 * caches + window_table_size(settings.rate_limit_keys) + meter + SPAN_BYTES


def plan(launch: Launch) -> Plan:
    """Load the settings, and return the gunicorn options and application loader with which to start the gateway.

    Raises InvalidSettingsError or FileError if the settings are invalid or cannot be read.
    """
    if launch.account is not None:
        return _plan_for_account(launch, launch.account)
    gateway_plan, _, _ = _plan(launch, drops_root=False)
    return gateway_plan


def _plan_for_account(launch: Launch, account: Account) -> Plan:
    """Return the plan of a root master whose workers run as `account`."""
    versions = {launch.file: file_version(launch.file)} if launch.file else {}
    with acting_as(account) as files:
        verify_installation(launch)
        base_plan, settings, directory = _plan(launch, drops_root=True)
        versions |= base_plan.included_versions
    watched = (versions | files.versions) if settings.watch_files else {}
    tls_files = watched_tls_files(settings, files)
    watched |= tls_files

    def propose(changed: set[str]) -> bool:
        """Pass an edit of the config file to the running workers, if it needs nothing else from root."""
        # `versions` has the config file and the files that it includes.
        if launch.file is None or not changed <= versions.keys():
            return False
        proposed = None
        # After any failure, the master falls back to a full reload, which reports the cause.
        with acting_as(account) as new_files, contextlib.suppress(Exception):
            if any(check_installation(account, launch.file)):
                return False
            forget_imports()
            compiled = compile_text(read_settings(launch.file), launch.file, launch.flags)
            new_settings = compiled.general_settings()
            # Compare the files that root has read for the workers, apart from the config file itself.
            ignore_config_file = {launch.file: b""}
            only_config_changed = (
                not changes_needing_new_workers(settings, new_settings)
                and compiled.versions.keys() == base_plan.included_versions.keys()
                and (new_files.contents | ignore_config_file) == (files.contents | ignore_config_file)
                and watched_tls_files(new_settings, new_files).keys() == tls_files.keys()
            )
            if only_config_changed:
                directory.propose(compiled)
                proposed = compiled
        if proposed is None:
            return False
        accepted_files.save(proposed.files(launch.file))
        return True

    watch = MasterWatch(
        watched, trusted=versions | files.versions, propose=propose, has_proposal=directory.has_proposal
    )
    return switch_account(base_plan, account, files, watch)


def _plan(launch: Launch, *, drops_root: bool) -> tuple[Plan, Gateway, SharedDirectory]:
    """Return the plan, settings and directory. With `drops_root`, nothing that a worker can write is unpickled."""
    file = launch.file
    flags = launch.flags
    if launch.is_reload:
        forget_imports()
    versions = {file: file_version(file)} if file else {}
    text = read_settings(file) if file else ""
    compiled = compile_text(text, file, flags)
    versions |= compiled.versions
    settings, route_cache = compiled.settings({}, no_yield)
    cpus = available_cpus()
    workers = settings.workers or cpus.usable
    workers_source = "configured" if settings.workers else "one per CPU"
    # Size shared memory for all CPUs in the affinity mask, because the cgroup CPU quota may be raised before a reload.
    size_region(settings.workers or cpus.affinity, table_bytes(settings), settings.metric_series)
    with _directory_errors():
        directory = SharedDirectory(launch.directory) if launch.directory else _private_directory()
        directory.record_versions(versions)
        directory.remove_proposal()
        # A reload may still fail, so its configuration is activated only by the `on_commit` callback.
        entry = directory.current() if launch.is_reload else None
        if entry is None:
            entry = directory.activate(compiled, source="start")
            directory.record_audited(entry.number)  # The audit of newly public routes applies only to reloads.
    options = service_options("gateway", settings, workers=workers, connections=settings.limits.connections)
    config_source = ConfigSource(
        file, flags, directory, entry, compiled, settings, route_cache, drops_root, secrets.token_hex(8)
    )
    connections_max = connection_limit(proxied=True)
    limits = ResourceLimits("gateway", cpus, workers, workers_source, settings.limits, "connections", connections_max)
    gateway_plan = Plan(
        options,
        LogSettings.of(settings),
        functools.partial(GatewayApp, config_source),
        limits.log,
        restart_only=values_of(settings, RESTART_ONLY),
        old_worker_seconds=OLD_WORKER_SECONDS,
        on_commit=functools.partial(_record_reload, directory, compiled, versions),
        on_refusal=directory.record_refusal,
        included=frozenset(compiled.included),
        included_versions=compiled.versions,
    )
    return gateway_plan, settings, directory


def _record_reload(directory: SharedDirectory, compiled: Compiled, versions: dict[str, str]) -> None:
    with _directory_errors():
        directory.record_versions(versions)
        directory.activate(compiled, source="reload")


@contextlib.contextmanager
def _directory_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise InvalidSettingsError(f"cannot pass the settings to the workers: {describe_error(error)}") from None


# Cached, so that the master process uses the same directory after every reload.
_private_directory = functools.cache(private_directory)

SERVICE = ServiceDescriptor("gateway", checked, Gateway.addresses, plan, http_setting="listen", watches_files=True)
