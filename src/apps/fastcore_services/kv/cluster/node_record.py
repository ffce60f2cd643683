"""The file `cluster.json` in a data directory: the node's identity, its cluster ID and the latest cluster metadata."""

import errno
import re
import secrets
from pathlib import Path

import msgspec
from msgspec import Struct

from fastcore._internal import directories, durable
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.kv.cluster.metadata.state import Cluster, EntryId, NodeId

NAME = "cluster.json"
FORMAT = 2
OTHER_FORMAT = "{} has the format of another version of fastcore; use the version that wrote it, or another directory"
SERVER_ID_FILE = "node"
"""The C server writes its node ID to this file when it first opens the directory."""
CLUSTER_NAME_PREFIX = b"0" * 24
"""The start of the `node` file in a cluster node's data directory, where that file holds a zero-padded node ID. On a
standalone node the file holds random hex digits, so this prefix distinguishes the two.
"""
STANDALONE = (
    "this directory belongs to a standalone node, but the settings are those of a cluster node. To make it the "
    "first node in replicated mode, run `fastcore kv convert`. To move its keys to another cluster, start it without "
    "`peers` and `join`, run `fastcore kv backup`, and run `fastcore kv restore` against that cluster"
)
IDS = range(100_000, 1_000_000)
"""The range of random IDs for joining nodes. IDs are short because operators type them. A collision is detected before
the node stores any data.
"""


class Record(Struct, frozen=True, omit_defaults=True):
    """The contents of `cluster.json`."""

    node: NodeId
    directory_id: str
    """The random ID of this data directory; see `state.Node.directory_id`."""
    joined: bool = False
    """Whether the cluster metadata has ever listed this node. If it no longer does, the node has been removed."""
    cluster: Cluster | None = None
    cluster_id: str = ""
    """The cluster's random ID, which peers verify on connecting. It may still change until the node has joined."""
    alias: int = 0
    """The node number from the configuration file, if the node has since taken a different ID. Otherwise 0."""
    unappliable: tuple[EntryId, ...] = ()
    """Log entries that the operator has asked to skip; see entry_skipping.py."""
    supersedes: tuple[str, ...] = ()
    """The IDs of the clusters that this node has left with `fastcore kv repair --force-new-cluster`."""


def decode(text: bytes) -> Record:
    """Parse `cluster.json`. Raises msgspec.DecodeError if it is damaged, and OSError if it has another format."""
    fields = msgspec.json.decode(text, type=dict[str, object])
    if "node" in fields and fields.get("format") != FORMAT:
        raise OSError(errno.ENOTSUP, OTHER_FORMAT.format(NAME))
    return msgspec.json.decode(text, type=Record)


def load(directory: Path) -> Record | None:
    """Read `cluster.json` from a data directory, or return None if the directory is new. Writes nothing.

    Raises:
        OSError: The directory cannot be used by a cluster node. EILSEQ means that `fastcore kv repair` can help.
    """
    directories.require(directory, directories.Format.KV)
    was_opened = (directory / SERVER_ID_FILE).exists()  # The server creates this file when it first starts.
    try:
        record = decode((directory / NAME).read_bytes())
    except FileNotFoundError:
        if not was_opened:
            return None
        name = read_node_name(directory)
        if name and not name.startswith(CLUSTER_NAME_PREFIX):
            raise OSError(errno.EINVAL, STANDALONE) from None
        raise OSError(
            errno.EILSEQ, f"the node's identity file {NAME} is missing, so this directory is incomplete"
        ) from None
    except msgspec.DecodeError as error:
        raise OSError(errno.EILSEQ, f"the node's identity file {NAME} is corrupt ({error})") from None
    if record.joined and not was_opened:
        raise OSError(
            errno.EILSEQ,
            f"the file `{SERVER_ID_FILE}` is missing, so data has been lost from this node's data directory",
        )
    return record


def read_node_name(directory: Path) -> bytes | None:
    """Return the node's ID as 40 hex digits, read from the file `node`, or None if that file is missing or damaged."""
    file = directory / SERVER_ID_FILE
    match = re.fullmatch(rb"[0-9a-f]{40}", file.read_bytes()) if file.is_file() else None
    return match[0] if match else None


def new_directory_id() -> str:
    """Return a random ID for a data directory."""
    return secrets.token_hex(8)


def new_node_id() -> int:
    """Return a random ID for a node that joins a cluster."""
    return secrets.choice(IDS)


def create(directory: Path, node: int) -> Record:
    """Create `cluster.json` in a new data directory, with the node ID `node`, or a random ID if that is 0."""
    record = Record(node or new_node_id(), new_directory_id())
    make_ignored_directory(directory)
    save(directory, record)
    return record


def save_with_new_node_id(directory: Path, record: Record) -> None:
    """Save `record` after the node has taken a new ID, and delete the `node` file, which still holds the old ID.

    Use this only for a node that has never joined a cluster.
    """
    durable.remove(directory / SERVER_ID_FILE)
    save(directory, record)


def save(directory: Path, record: Record) -> None:
    """Atomically write `record` to `cluster.json`, and block until it is on disk. Raises OSError."""
    durable.write(directory / NAME, msgspec.json.encode(msgspec.to_builtins(record) | {"format": FORMAT}))
