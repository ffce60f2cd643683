"""Converts a standalone node's data directory into that of the only member of a new cluster in replicated mode.

The keys are rebuilt and installed as in a repair (directory.py), so an interruption leaves either the unchanged
standalone directory, or a committed conversion that the next attempt completes.
"""

import dataclasses
from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from fastcore._internal import durable
from fastcore._internal.kvserver import Replay, create_log
from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.bootstrap import new_cluster_id
from fastcore_services.kv.cluster.metadata.state import META, Node
from fastcore_services.kv.cluster.node_record import Record
from fastcore_services.kv.cluster.placement.targets import initial_metadata
from fastcore_services.kv.repair import directory
from fastcore_services.kv.repair.diagnosis import Diagnosis
from fastcore_services.kv.repair.directory import RepairError, repair_command
from fastcore_services.kv.repair.procedures import FIRST_INDEX, Options
from fastcore_services.kv.repair.replay import replay

BACKUP = "standalone-backup-"
DATA_GROUP = 1


def convert(path: Path, describe_node: Callable[[], Node]) -> Record:
    """Convert the directory of a stopped standalone node, unless that has been done, and return its node record.

    Args:
        describe_node: Returns the node's entry for the cluster metadata. It is called once the directory is known to
            be convertible, and before anything in it changes.

    Raises:
        RepairError: The directory is in use or damaged, or belongs to a sharded cluster. Nothing was changed.
        OSError: A file could not be read or written.
    """
    directory.check_format(path)
    with directory.locked(path, create=True):
        if (path / directory.PENDING).exists():
            directory.complete(path)
        if (path / node_record.NAME).exists():
            record = node_record.load(path)
            if not (record and record.cluster and record.cluster.replicated):
                raise RepairError("this is the directory of a cluster node; only a standalone node can be converted")
            return record
        diagnosis = Diagnosis(path, Options.entry_timeout)
        problems = [*diagnosis.damage, *diagnosis.unappliable.values()]
        if problems:
            raise RepairError(f"{problems[0]}; run {repair_command(path)} first")
        node = replace(describe_node(), directory_id=node_record.new_directory_id())
        record = Record(
            node=node.id,
            directory_id=node.directory_id,
            joined=True,
            cluster=initial_metadata([node]),
            cluster_id=new_cluster_id(),
        )
        with directory.staging(path) as staged:
            _stage(diagnosis, record, staged)
            directory.commit(path, directory.data_files(path), BACKUP)
        return record


def _stage(diagnosis: Diagnosis, record: Record, staged: Path) -> None:
    """Write the files of the cluster node `record`, with the standalone node's data, to the directory `staged`."""

    def save(keys: Replay, position: int) -> None:
        keys.save(staged, FIRST_INDEX, record.node)

    save(Replay(META), position=0)  # The metadata group starts empty, and takes its contents from the node record.
    # A standalone node has only group 0. Its functions, users and run-time settings are keys of its system database,
    # so the snapshot has them too.
    source = dataclasses.replace(diagnosis.sources[0], group=DATA_GROUP)
    outcome = replay(source, diagnosis.timeout, save=save)
    if outcome.unappliable:
        raise RepairError("a log entry that was applied during the check failed on the second replay; try again")
    create_log(staged, 0)
    server_id = b"%040x" % record.node  # As in Redis, the ID has 40 hexadecimal digits.
    durable.write(staged / node_record.SERVER_ID_FILE, server_id)
    node_record.save(staged, record)
