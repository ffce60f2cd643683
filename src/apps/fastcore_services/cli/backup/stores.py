"""Backs up and restores each kind of store. The functions raise CommandError, or the errors of the service's code."""

import argparse
import contextlib
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from pydantic import SecretStr

from fastcore import lsm
from fastcore._internal import directories, durable
from fastcore.lsm import backup as lsm_backup
from fastcore_client._shared.exits import NO_INPUT, CommandError
from fastcore_client._shared.units import parse_address
from fastcore_services.cli.backup.kv_node import running_node
from fastcore_services.cli.control_client import ControlClient
from fastcore_services.cli.tasks.backup import SNAPSHOT_SECONDS, mark_restored
from fastcore_services.cli.up.layout import Endpoint, StoreName
from fastcore_services.common.runtime.progress import Progress
from fastcore_services.gateway.store import backup as gateway_backup
from fastcore_services.gateway.store.sqlite import SqliteDatabase
from fastcore_services.kv.transfer.backup import create_backup as back_up_keys
from fastcore_services.kv.transfer.client import StoreClient
from fastcore_services.kv.transfer.restore import restore as restore_keys
from fastcore_services.realtime.collab.store import backup as collab_backup
from fastcore_services.realtime.collab.store.database import FILE as COLLAB_FILE
from fastcore_services.tasks.config import Tasks
from fastcore_services.tasks.store.embedded.snapshot import receive


class Source(NamedTuple):
    """A store to back up."""

    path: Path
    endpoint: Endpoint | None
    is_running: bool


class Method(NamedTuple):
    """How one kind of store is copied. Each function creates its second argument, a file or a directory."""

    back_up: Callable[[Source, Path, Progress], None]
    restore: Callable[[Path, Path, Progress], None]
    is_created_lazily: bool = False
    """Whether it is normal that the store does not exist, because its service has had nothing to keep."""


def copy_file(source: Path, target: Path) -> None:
    """Copy a file durably. Only its owner can read the copy."""
    durable.make_directory(target.parent)
    with source.open("rb") as reader, durable.replacing(target) as writer:
        shutil.copyfileobj(reader, writer)


def _back_up_tasks(source: Source, target: Path, progress: Progress) -> None:
    if source.endpoint is None or not source.is_running:
        with lsm.Store(source.path, create_if_missing=False, segment_bytes=1 << 20, ballast=False) as store:
            lsm_backup.backup(store, target, progress=progress)
        return
    control = parse_address(source.endpoint.address)
    settings = Tasks.model_construct(control=control, control_token=SecretStr(source.endpoint.secret))
    client = ControlClient(settings, argparse.Namespace(tls=False, ca=None, cert=None), "broker")

    def download(directory: Path) -> None:
        with client.open("POST", "/backup", timeout=SNAPSHOT_SECONDS) as response:
            receive(response, directory, progress)

    lsm_backup.backup_from(download, target)


def _restore_tasks(backup: Path, target: Path, progress: Progress) -> None:
    # `fastcore tasks backup` could have added a later backup, which the manifest does not cover.
    lsm_backup.restore(backup, target, 1, progress=progress, prepare=lambda store: mark_restored(store, backup))


def _back_up_kv(source: Source, target: Path, progress: Progress) -> None:
    with contextlib.ExitStack() as stack:
        endpoint = source.endpoint
        if endpoint is None or not source.is_running:
            # A node would start empty in a directory that has lost its files.
            if directories.identify(source.path) is not directories.Format.KV:
                raise CommandError(f"{source.path} does not contain the data of a key-value store", NO_INPUT)
            endpoint = stack.enter_context(running_node(source.path, endpoint.secret if endpoint else None))
        back_up_keys(stack.enter_context(_connect(endpoint)), target, progress)


def _restore_kv(backup: Path, target: Path, progress: Progress) -> None:
    with running_node(target) as endpoint, _connect(endpoint) as store:
        restore_keys(backup, store, progress)


def _connect(endpoint: Endpoint) -> contextlib.closing[StoreClient]:
    address = parse_address(endpoint.address)
    return contextlib.closing(StoreClient((address.host, address.port), endpoint.secret))


def _back_up_collab(source: Source, target: Path, progress: Progress) -> None:
    collab_backup.copy(source.path, target, progress)


def _restore_collab(backup: Path, target: Path, progress: Progress) -> None:
    copy_file(backup / COLLAB_FILE, target / COLLAB_FILE)


def _back_up_gateway(source: Source, target: Path, progress: Progress) -> None:
    database = SqliteDatabase(source.path)
    try:
        with durable.replacing(target) as file:
            gateway_backup.write(database, file, progress.count)
    finally:
        database.disconnect()


def _restore_gateway(backup: Path, target: Path, progress: Progress) -> None:
    database = SqliteDatabase(target)
    try:
        with backup.open("rb") as file:
            gateway_backup.restore(database, file, progress)
    finally:
        database.disconnect()


def _copy_certificates(source: Path, target: Path, progress: Progress) -> None:
    """Copy a directory whose files are replaced atomically. Hidden files are replacements in progress."""
    durable.make_directory(target)
    for path in source.rglob("[!.]*"):
        if path.is_file():
            copy_file(path, target / path.relative_to(source))


def _back_up_certificates(source: Source, target: Path, progress: Progress) -> None:
    _copy_certificates(source.path, target, progress)


METHODS: dict[StoreName, Method] = {
    "tasks": Method(_back_up_tasks, _restore_tasks),
    "kv": Method(_back_up_kv, _restore_kv),
    "collab": Method(_back_up_collab, _restore_collab),
    "gateway": Method(_back_up_gateway, _restore_gateway, is_created_lazily=True),
    "certificates": Method(_back_up_certificates, _copy_certificates, is_created_lazily=True),
}
