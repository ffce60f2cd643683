"""Keeps the reason why a service has refused its last reload, in the memory that its master and workers share."""

import contextlib

from fastcore.shm import Region, RegionError

SECTION = "reload_refusal"
BYTES = 1024


def record(region: Region, reason: str) -> None:
    """Save `reason`, or with "" that the last reload has succeeded. A region without room for it is ignored."""
    with contextlib.suppress(RegionError):
        region.section(SECTION, BYTES)[:] = reason.encode(errors="replace")[:BYTES].ljust(BYTES, b"\0")


def read(region: Region) -> str:
    """Return what `record` has saved last, or ""."""
    try:
        section = region.section(SECTION)
    except KeyError:
        return ""
    return bytes(section).rstrip(b"\0").decode(errors="replace")
