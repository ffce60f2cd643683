"""Plans for a root master whose workers run as the account that the `user` and `group` settings name."""

import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from fastcore_client._shared.units import Address
from fastcore_services.common.config.base import Section
from fastcore_services.common.config.loader import InvalidSettingsError, Loaded
from fastcore_services.common.config.referenced_files import describe_error, file_version, root_only_files
from fastcore_services.common.config.service_settings import Flags
from fastcore_services.common.config.tls import Tls
from fastcore_services.common.config.user import check_installation
from fastcore_services.common.process.plan import Plan, values_of
from fastcore_services.common.process.privileges import (
    Account,
    RootOnlyFiles,
    acting_as,
    can_write,
    create_directory_for_user,
)
from fastcore_services.common.process.service_descriptor import Launch
from fastcore_services.common.runtime.file_watch import MasterWatch

UNPRIVILEGED_PORT_START = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")


def load_plan[Model: Section](
    load_settings: Callable[[str | None, Flags | None], Loaded[Model]],
    make_plan: Callable[[Launch, Model], Plan],
    launch: Launch,
) -> Plan:
    """Load the settings and call `make_plan`, both with the workers' rights. Raises InvalidSettingsError or FileError.

    The master of the returned plan reloads when a TLS file changes that the workers cannot read for themselves.
    """
    with acting_as(launch.account) as files:
        verify_installation(launch)
        settings = load_settings(launch.file, launch.flags).settings
        assert settings is not None
        plan = make_plan(launch, settings)
    plan = replace(plan, restart_only={**plan.restart_only, **values_of(settings, ("user", "group"))})
    if launch.account is None:
        return plan
    if tls_files := watched_tls_files(settings, files):
        plan = replace(plan, update=None)  # Disable live updates, because only a new worker loads these files.
    return switch_account(plan, launch.account, files, MasterWatch(tls_files, files.versions))


def verify_installation(launch: Launch) -> None:
    """Raise InvalidSettingsError if the launch's account cannot be used safely. Call it inside `acting_as`."""
    for _, message in check_installation(launch.account, launch.file) if launch.account else ():
        raise InvalidSettingsError(f"user: {message}")


def switch_account(plan: Plan, account: Account, files: RootOnlyFiles, watch: MasterWatch) -> Plan:
    """Return a copy of `plan` whose workers run as `account`, and have copies of the root-only `files`."""
    os.setgroups(account.groups)  # gunicorn sets the workers' user and group, but they inherit these.

    def load() -> Any:
        os.environ.update(account.environment())
        root_only_files.update(files.contents)
        return plan.load()

    return replace(
        plan,
        options={**plan.options, "user": account.uid, "group": account.gid},
        load=load,
        update=plan.update and partial(_update_with_files, plan.update, files.contents),
        # The master calls these two. `acting_as` serves as a decorator, so that they run with the workers' rights.
        on_commit=acting_as(account)(plan.on_commit),
        on_refusal=acting_as(account)(plan.on_refusal),
        needs_reload=watch.needs_reload,
    )


def _update_with_files(update: Callable[[Any], bool], contents: dict[str, bytes], app: Any) -> bool:
    root_only_files.update(contents)
    return update(app)


def watched_tls_files(settings: Section, root_only: RootOnlyFiles) -> dict[str, str]:
    """Return the `file_version` of all files of the TLS blocks that have a root-only file."""
    versions = {}
    for tls in _tls_blocks(settings):
        if root_only.versions.keys() & tls.files():
            for file in tls.files():
                # For a file that root has read, use the version that it had at that time.
                versions[file] = root_only.versions.get(file) or file_version(file)
    return versions


def _tls_blocks(section: Section) -> Iterator[Tls]:
    for _, value in section:
        if isinstance(value, Tls):
            yield value
        elif isinstance(value, Section):
            yield from _tls_blocks(value)


def prepare_directory(launch: Launch, setting: str, directory: str) -> None:
    """Ensure that the launch's account can write `directory`, or raise InvalidSettingsError.

    Call it inside `acting_as`. An existing directory never changes its owner, because it may be shared, as /var/lib is.
    """
    if (account := launch.account) is None:
        return
    try:
        create_directory_for_user(Path(directory))
    except OSError as error:
        raise InvalidSettingsError(f"{setting}: cannot create the directory: {describe_error(error)}") from None
    if not can_write(Path(directory)):
        raise InvalidSettingsError(
            f"{setting}: {account.name} must be able to reach and write {directory}; "
            "give the directory and its files to that user with `chown -R`, or choose another one"
        )


def verify_unprivileged(launch: Launch, setting: str, addresses: Iterable[Address]) -> None:
    """Raise InvalidSettingsError unless the launch's account may bind `addresses`. Call it inside `acting_as`."""
    if (account := launch.account) is None:
        return
    try:
        port_min = int(UNPRIVILEGED_PORT_START.read_text())
    except OSError:
        port_min = 1024  # This is the kernel's default.
    for address in addresses:
        if address.path and not can_write(Path(address.path).parent):
            raise InvalidSettingsError(f"{setting}: {account.name} must be able to create {address.path}")
        if not address.path and address.port < port_min:
            raise InvalidSettingsError(
                f"{setting}: {address} is bound as {account.name} and not as root, so its port must be {port_min} or "
                "higher; choose another port, or lower net.ipv4.ip_unprivileged_port_start"
            )
