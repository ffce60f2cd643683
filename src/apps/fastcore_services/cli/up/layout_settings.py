"""Derives the layout of `fastcore up` from the settings of its services."""

import logging
from collections.abc import Iterable
from pathlib import Path

from fastcore_services.cli.up import layout
from fastcore_services.cli.up.layout import DEFAULT_PATHS, Endpoint, Layout, StoreName
from fastcore_services.cli.up.services import Services, reachable
from fastcore_services.common.config.referenced_files import LISTING
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.store.opening import sqlite_path

IN_POSTGRESQL = "in PostgreSQL; use pg_dump"
IN_CLUSTER = "in a cluster; use `fastcore kv backup`"

log = logging.getLogger("fastcore")


def find_layout(directory: Path, services: Services, gateway: Gateway, files_read: Iterable[str]) -> Layout:
    """Return the layout. `files_read` are those that loading the settings has read."""
    paths: dict[StoreName, str | Path] = {}
    found = Layout()
    config_files = [file for file in files_read if not file.startswith(LISTING)]
    if services.tasks:
        tasks = services.tasks.settings
        if tasks.store is not None:
            found.remote["tasks"] = IN_POSTGRESQL
        else:
            paths["tasks"] = tasks.data
            found.endpoints["tasks"] = Endpoint(str(reachable(tasks.control)), tasks.control_token.get_secret_value())
    if services.kv:
        kv = services.kv.settings
        if kv.is_clustered:
            found.remote["kv"] = IN_CLUSTER
        else:
            paths["kv"] = kv.data
            found.endpoints["kv"] = Endpoint(str(services.kv.address), kv.password.get_secret_value())
        if kv.acl_file:
            config_files.append(kv.acl_file)
    if services.realtime and (collab := services.realtime.settings.collab):
        if collab.directory is None:
            found.remote["collab"] = IN_POSTGRESQL
        else:
            paths["collab"] = collab.directory
    if gateway.store is None:
        paths["gateway"] = directory / DEFAULT_PATHS["gateway"]
    elif store_file := sqlite_path(gateway.store):
        paths["gateway"] = store_file
    else:
        found.remote["gateway"] = IN_POSTGRESQL
    if gateway.tls.acme:
        paths["certificates"] = gateway.tls.acme.storage
    found.stores = {name: layout.locate(path, directory) for name, path in paths.items()}
    found.config_files = sorted({layout.locate(file, directory) for file in config_files})
    return found


def record_layout(directory: Path, found: Layout) -> None:
    """Write the layout. A failure is only logged."""
    try:
        layout.write(directory, found)
    except OSError as error:
        log.error("cannot write %s, which `fastcore backup` needs: %s", directory / layout.FILE_NAME, error.strerror)
