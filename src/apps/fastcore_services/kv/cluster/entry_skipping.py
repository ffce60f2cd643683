"""Agreement on skipping a log entry that no replica can apply.

`fastcore kv repair --skip-entry` checks that a stopped replica has not applied the entry, and adds it to the node's
record. The node then keeps that group closed and announces its request. Once all of the group's replicas request the
same, the entry is added to the cluster metadata, and each replica skips it from then on, including future ones.

A failed member is not waited for, but it may have applied the entry. The same metadata change excludes it from the
group: the other replicas ignore it from the moment they reopen, so it can neither lead nor send them a snapshot. It
deletes its replica when it receives the metadata, and stays failed until it is replaced.
"""

from collections.abc import Collection, Iterator, Mapping

from fastcore_services.kv.cluster.messages import NodeStatus
from fastcore_services.kv.cluster.metadata.commands import SkipEntry
from fastcore_services.kv.cluster.metadata.state import Cluster, EntryId

EXCLUDED = (
    "the other replicas skipped a log entry that this node may have applied. Stop this node, run `fastcore kv "
    "repair --replace` with its settings, and start it again"
)


def pending_skips(cluster: Cluster, requested: Collection[EntryId]) -> tuple[EntryId, ...]:
    """Return the log entries in `requested` that the cluster metadata does not yet list as skipped."""
    return tuple(entry for entry in requested if entry[1:] not in cluster.groups[entry[0]].skipped)


def describe_pending(cluster: Cluster | None, requested: Collection[EntryId]) -> str:
    """Return a message that tells the operator how to finish skipping a Raft log entry that cannot be applied.

    The message is about the first entry in `requested` that the other replicas have not yet agreed to skip. Returns ""
    if there is no such entry.
    """
    pending = pending_skips(cluster, requested) if cluster else ()
    if not pending:
        return ""
    group, index, term = pending[0]
    return (
        f"group {group} stays closed until `fastcore kv repair --skip-entry {group}:{index}:{term}` has been run "
        "on all of its replicas"
    )


def agreed_skips(cluster: Cluster, statuses: Mapping[int, NodeStatus]) -> Iterator[SkipEntry]:
    """Yield a SkipEntry command for each log entry that the replicas of its Raft group have agreed to skip.

    Each node lists the entries that it wants to skip in its status message. An entry must be listed by a majority of
    the group's voters, and by every member that is not marked as failed.
    """
    listed: set[tuple[int, int, int]] = set()
    for status in statuses.values():
        listed.update(status.unappliable)
    for entry in pending_skips(cluster, sorted(listed)):
        number, _, _ = entry
        group = cluster.groups[number]
        agreeing = {node for node, status in statuses.items() if entry in status.unappliable}
        has_majority = 2 * len(agreeing.intersection(group.voters)) > len(group.voters)
        if has_majority and all(node in agreeing or cluster.nodes[node].failed for node in group.members):
            yield SkipEntry(*entry, tuple(sorted(agreeing)))
