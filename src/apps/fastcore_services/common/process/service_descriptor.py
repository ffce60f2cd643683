"""Defines `ServiceDescriptor`, which tells the `fastcore` command and unmodified gunicorn how to start a service."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from fastcore_client._shared.units import Address
from fastcore_services.common.config.base import Section
from fastcore_services.common.config.loader import Loaded
from fastcore_services.common.config.referenced_files import syncing_reads
from fastcore_services.common.config.service_settings import Flags
from fastcore_services.common.process.plan import Plan
from fastcore_services.common.process.privileges import Account
from fastcore_services.common.process.resource_limits import require_file_limit


@dataclass(frozen=True, slots=True)
class Launch:
    """The parameters of one start or reload of a service."""

    file: str | None = None
    """The config file."""
    flags: Flags = field(default_factory=dict)
    """The settings that the command line overrides."""
    is_reload: bool = False
    directory: Path | None = None
    """A temporary directory that exists until the gunicorn master exits.

    It is set when a worker loads the settings (under unmodified gunicorn), and is None when the master loads them.
    """
    account: Account | None = None
    """The account to which a root master switches its workers. A reload cannot change it."""


@dataclass(frozen=True, slots=True)
class ServiceDescriptor[Model: Section]:
    """How to configure and run one service."""

    name: str
    load_settings: Callable[[str | None, Flags | None], Loaded[Model]]
    """Loads the settings from a file and flags. Raises InvalidSettingsError or FileError."""
    addresses: Callable[[Model], Sequence[Address]]
    """Returns the addresses that must be free for a start, including those of helper processes."""
    make_plan: Callable[[Launch], Plan]
    """Loads the settings and returns a picklable plan for the workers. Raises InvalidSettingsError or FileError."""
    http_setting: Literal["listen", "control"]
    """The setting that gunicorn's `--bind` replaces."""
    single_worker: bool = False
    connections_setting: tuple[str, ...] = ("limits", "connections")
    """The setting that gunicorn's `--worker-connections` replaces."""
    watches_files: bool = False
    """Whether running workers apply changes of the files that the config file refers to."""

    @property
    def prefix(self) -> str:
        """The prefix of the service's environment variables."""
        return f"FASTCORE_{self.name.upper()}_"

    @property
    def config_variable(self) -> str:
        """The environment variable that names the config file."""
        return f"{self.prefix}CONFIG"

    def plan(self, launch: Launch) -> Plan:
        """Load the service's settings, and return the gunicorn options and callbacks that run its workers.

        As side effects, this raises the process's limit on open files and fsyncs the config files that it has read.
        """
        require_file_limit(self.name)
        with syncing_reads():
            return self.make_plan(launch)
