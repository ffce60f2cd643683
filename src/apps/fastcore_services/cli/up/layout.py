"""The file in which `fastcore up` tells `fastcore backup` where the services keep their data.

The backup cannot work that out itself, because it has neither the flags nor the environment of `fastcore up`.
"""

import os
from pathlib import Path
from typing import Literal

import msgspec

from fastcore._internal import durable

FILE_NAME = "layout.json"

type StoreName = Literal["tasks", "kv", "collab", "gateway", "certificates"]

# The order is that of a backup. Jobs come first, so that the backup has whatever was written before one was enqueued.
DESCRIPTIONS: dict[StoreName, str] = {
    "tasks": "jobs and schedules",
    "kv": "keys",
    "collab": "collaborative documents",
    "gateway": "the gateway's store",
    "certificates": "ACME account and certificates",
}
DEFAULT_PATHS: dict[StoreName, str] = {
    "tasks": "tasks",
    "kv": "kv",
    "collab": "collab",
    "gateway": "gateway/gateway.db",
}


class Endpoint(msgspec.Struct):
    """The address and the credential with which a running service is asked for a backup."""

    address: str
    secret: str


class Layout(msgspec.Struct):
    """Paths are relative to the directory of `fastcore up` if they are in it, and otherwise absolute."""

    stores: dict[StoreName, str] = {}
    config_files: list[str] = []
    """The user's config files, and the files that they refer to."""
    remote: dict[StoreName, str] = {}
    """Where the stores that are not on this machine's disk are, and how to back them up."""
    endpoints: dict[StoreName, Endpoint] = {}


def locate(path: str | Path, directory: Path) -> str:
    """Return `path` in the form of a `Layout`, which stays valid if `directory` is moved."""
    absolute = Path(os.path.abspath(path))  # noqa: PTH100  # Unlike `absolute`, this removes "..".
    base = os.path.abspath(directory)  # noqa: PTH100
    return str(absolute.relative_to(base) if absolute.is_relative_to(base) else absolute)


def write(directory: Path, layout: Layout) -> None:
    """Replace the file. Only its owner can read it, because it has credentials. Raises OSError."""
    durable.write(directory / FILE_NAME, msgspec.json.encode(layout))


def read(directory: Path) -> Layout:
    """Return the layout of the last start, plus any other stores at their default paths. Raises OSError or ValueError.

    Such a store belongs to a service that was left out, or to a directory that has not run with this version.
    """
    try:
        layout = msgspec.json.decode((directory / FILE_NAME).read_bytes(), type=Layout)
    except FileNotFoundError:
        layout = Layout()
    for name, path in DEFAULT_PATHS.items():
        if name not in layout.remote and (directory / path).exists():
            layout.stores.setdefault(name, path)
    return layout
