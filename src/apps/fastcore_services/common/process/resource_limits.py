"""Checks the open-file limit, and logs the worker count and connection limit that a service starts with."""

import logging
from dataclasses import dataclass

from pydantic import BaseModel

from fastcore._internal.descriptors import HOW_TO_RAISE, describe_file_limit, raise_file_limit
from fastcore_client._shared.cgroups import Cpus
from fastcore_client._shared.exits import CONFIG, CommandError

FILES_MIN = 64

log = logging.getLogger("gunicorn.error")  # The master logs its other start-up messages here too.


def require_file_limit(service: str) -> None:
    """Raise the soft limit on open files. Raises CommandError if it is still too low for a service."""
    if (files := raise_file_limit()) < FILES_MIN:
        raise CommandError(
            f"the limit on open files is {files}, but the {service} service requires at least {FILES_MIN}; "
            f"raise it ({HOW_TO_RAISE})",
            CONFIG,
        )


@dataclass(frozen=True, slots=True)
class ResourceLimits:
    """The worker count and connection limit derived from one version of a service's settings."""

    service: str
    cpus: Cpus
    workers: int
    workers_source: str
    limits: BaseModel
    """The `limits` section of the settings."""
    connections_key: str
    connections_max: int
    """The maximum number of client connections that one worker's open-file limit allows."""

    def log(self) -> None:
        """Log the worker count and connection limit, and how each was chosen.

        Warns if a configured connection limit cannot be honoured.
        """
        setting = f"limits.{self.connections_key}"
        wanted = getattr(self.limits, self.connections_key)
        is_lowered = wanted > self.connections_max
        log.info(
            "%s limits: CPUs %s, workers %d (%s), open-file limit %s, connection limit %d per worker (%s)",
            self.service,
            self.cpus,
            self.workers,
            self.workers_source,
            describe_file_limit(),
            min(wanted, self.connections_max),
            "derived from the open-file limit" if is_lowered else setting,
        )
        if is_lowered and self.connections_key in self.limits.model_fields_set:
            log.warning(
                "%s is %d, but the open-file limit allows only %d; using %d. To allow more, raise that limit (%s)",
                setting,
                wanted,
                self.connections_max,
                self.connections_max,
                HOW_TO_RAISE,
            )
