"""Selects and performs the repair procedure for a data directory. docs/kv/repair.md explains each procedure.

A replica is never patched on its own, because it would then differ from the others, and could vote as if it still had
the entries that it acknowledged. Data is rebuilt in place only if no other node has a replica of it.
"""

import contextlib
import secrets
import shlex
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from fastcore._internal import durable
from fastcore._internal.kvserver import Replay, create_log
from fastcore_services.common.runtime.progress import readable_bytes
from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.bootstrap import new_cluster_id
from fastcore_services.kv.cluster.metadata.state import META, SLOTS, Cluster, EntryId, Group
from fastcore_services.kv.cluster.node_record import Record
from fastcore_services.kv.events import format_ranges
from fastcore_services.kv.repair import directory, leaderless
from fastcore_services.kv.repair.diagnosis import Diagnosis, truncated
from fastcore_services.kv.repair.directory import RepairError, repair_command
from fastcore_services.kv.repair.replay import Outcome, replay

REPLAY_DIFFERED = "a log entry that was applied during the diagnosis failed on the second replay; run the repair again"
FIRST_INDEX = 2
"""The lowest log index for a rebuilt snapshot. It must exceed 1, the index at which a new Raft group starts."""


@dataclass(frozen=True)
class Options:
    """The flags of `fastcore kv repair`."""

    dry_run: bool = False
    truncate: bool = False
    replace: bool = False
    force_new_cluster: bool = False
    skip_entries: Collection[EntryId] = ()
    entry_timeout: float = 20.0
    merge: Sequence[Path] = ()
    """The data directories of other surviving nodes, for `force_new_cluster`. They are not modified."""
    allow_empty_groups: bool = False
    has_cluster_settings: bool = False
    """Whether the data directory's path came from a config file with cluster settings (`peers` or `join`)."""


@dataclass(frozen=True)
class Plan:
    """A repair that has been chosen but not yet performed."""

    description: list[str]
    replaced: list[str]
    """The names of the existing files that the repair moves to the backup directory."""
    stage: Callable[[Path], None]
    """A function that writes the repaired files into the staging directory that it is given."""


def repair(path: Path, options: Options, report: Callable[[str], object]) -> bool:
    """Repair the data directory of a stopped node, and return whether it needed any change.

    `report` is called with each line of output for the operator.

    Raises:
        RepairError: The repair was refused or failed, and nothing was changed.
        OSError: A file could not be read or written.
    """
    directory.check_format(path)
    with directory.locked(path, create=not options.dry_run), contextlib.ExitStack() as stack:
        if (path / directory.PENDING).exists():
            if options.dry_run:
                report("An interrupted repair must be completed.")
            else:
                directory.complete(path)
                report("Completed an interrupted repair.")
            return True
        if not directory.data_files(path):
            report("The directory has no data. The node joins its cluster as a new member when it starts.")
            return False
        diagnosis = Diagnosis(path, options.entry_timeout)
        for problem in [*diagnosis.damage, *diagnosis.unappliable.values()]:
            report(f"problem: {problem}")
        if diagnosis.log.torn_bytes:
            report(
                f"note: the log ends with {diagnosis.log.torn_bytes} bytes of an incomplete write, which are ignored"
            )
        survivors = [stack.enter_context(_open_survivor(other, diagnosis)) for other in options.merge]
        for other in survivors:
            for problem in [*other.damage, *other.unappliable.values()]:
                report(f"problem in {other.path}: {problem}")
        plan = _choose(diagnosis, survivors, options)
        if plan is None:
            report("Nothing to repair.")
            return False
        for line in plan.description:
            report(line)
        if options.dry_run:
            report("This was a dry run; nothing was changed.")
            return True
        with directory.staging(path) as staged:
            plan.stage(staged)
            backup = directory.commit(path, plan.replaced)
        report(f"Done. The original files are in {backup}. Start the node again.")
        return True


@contextlib.contextmanager
def _open_survivor(path: Path, diagnosis: Diagnosis) -> Iterator[Diagnosis]:
    """Lock and inspect `path`, a data directory given with --merge, and yield the findings.

    Raises RepairError unless it belongs to another node of the same cluster as the directory under repair
    (`diagnosis`).
    """
    with contextlib.ExitStack() as stack:
        try:
            if path.samefile(diagnosis.path):
                raise RepairError(
                    "--merge must name another node's data directory, not the directory that is being repaired"
                )
            directory.check_format(path)
            stack.enter_context(directory.locked(path, create=False))
            directory.check_no_pending_repair(path)
            other = Diagnosis(path, diagnosis.timeout)
            if diagnosis.record and other.record:
                if other.record.cluster_id != diagnosis.record.cluster_id:
                    raise RepairError(
                        "the directory given to --merge must have the same cluster ID as the directory "
                        "that is being repaired"
                    )
            # Without both node records, the cluster IDs cannot be compared. Require a listed member instead.
            elif not (other.is_clustered and diagnosis.cluster and other.node_id in diagnosis.cluster.nodes):
                raise RepairError("the directory given to --merge does not belong to a node of this cluster")
        except RepairError as error:
            raise RepairError(f"cannot merge {path}: {error}") from None
        yield other


def _choose(diagnosis: Diagnosis, survivors: Sequence[Diagnosis], options: Options) -> Plan | None:
    """Return the repair that fits the damage and the operator's options, or None if there is nothing to repair."""
    needs_repair = bool(diagnosis.damage or diagnosis.unappliable)
    if not diagnosis.is_clustered:
        # The settings describe a cluster node, but a standalone node has written this directory.
        if options.has_cluster_settings and diagnosis.node_name:
            raise RepairError(node_record.STANDALONE)
        if options.replace or options.force_new_cluster or options.skip_entries:
            raise RepairError("--replace, --skip-entry and --force-new-cluster require a cluster node's directory")
        return _rebuild_standalone(diagnosis, options.truncate) if needs_repair else None
    if options.truncate:
        raise RepairError("--truncate requires a standalone node's directory, but this one belongs to a cluster node")
    if options.force_new_cluster:
        return _force_new_cluster(diagnosis, survivors, options)
    if options.replace:
        return _replace(diagnosis)
    if options.skip_entries:
        return _skip_entries(diagnosis, options.skip_entries)
    return _repair_member(diagnosis) if needs_repair else None


def _repair_member(diagnosis: Diagnosis) -> Plan:
    """Return the repair for a cluster node. Raises RepairError with advice if the operator has to choose."""
    groups = _voting_groups(diagnosis)
    # Data is rebuilt in place only if no other node has a replica, because the replicas would differ afterwards.
    if diagnosis.record and groups and all(group.members == (diagnosis.record.node,) for group in groups.values()):
        description = ["No other node has a replica of this node's groups."]
        origins = dict.fromkeys(groups, diagnosis)  # Every group is read from this node's own directory.
        return _rebuild_groups(diagnosis, diagnosis.record, origins, description)
    if diagnosis.damage and diagnosis.cluster is None and diagnosis.sources:
        raise RepairError(
            "nothing was changed, because without cluster metadata it is unknown whether other nodes have this data.\n"
            "If `fastcore kv status` on another node shows a leader for every group, run "
            f"{repair_command(diagnosis.path, '--replace')}.\n"
            "Otherwise stop all nodes, and repair a different node with --force-new-cluster, adding --merge DIR for "
            "the data directory of each remaining node."
        )
    if diagnosis.damage:
        return _replace(diagnosis)
    # The files are intact, so the only problem is a log entry that cannot be applied.
    flags = " ".join(f"--skip-entry {group}:{index}:{term}" for group, index, term in diagnosis.unappliable)
    all_replicas_command = repair_command(diagnosis.path, flags)
    if any(group == META for group, _, _ in diagnosis.unappliable):
        all_replicas_command = repair_command(diagnosis.path, "--force-new-cluster")
    raise RepairError(
        "nothing was changed, because the right repair depends on the other replicas.\nIf they have applied the "
        f"failing log entry and are running, run {repair_command(diagnosis.path, '--replace')}.\nIf the entry fails "
        f"on all of them, stop them and run {all_replicas_command}. If that command has --skip-entry, repeat it on "
        "every replica."
    )


# --- rebuilding in place ---


def _describe_losses(diagnosis: Diagnosis) -> list[str]:
    """Return a line for the operator about each kind of data that rebuilding in place would lose."""
    lines = []
    lost_bytes = sum(outcome.lost_bytes for outcome in diagnosis.outcomes.values())
    if lost_bytes:
        lines.append(f"LOST: the keys in {readable_bytes(lost_bytes)} of damaged snapshot blocks.")
    if diagnosis.log.damage or any(outcome.has_gap for outcome in diagnosis.outcomes.values()):
        lines.append("LOST: the writes in the damaged or missing part of the log, unless a snapshot has them.")
    if diagnosis.unappliable:
        lines.append("LOST: all commands of the entries that cannot be applied.")
    watch_failures = sum(outcome.watch_failures for outcome in diagnosis.outcomes.values())
    if lines and watch_failures:
        lines.append(f"Possibly LOST: {watch_failures} transaction(s) whose WATCH fails without the lost writes.")
    if diagnosis.leaderless_damaged:
        lines.append("LOST: the leaderless keys in damaged or missing files.")
    return lines


def _leaderless_sources(diagnosis: Diagnosis, others: Sequence[Diagnosis]) -> list[Diagnosis]:
    """Return the data directories from which to rebuild the store of leaderless keys.

    The list is empty if this node's store (`diagnosis`) is intact and the `others` have no such keys to merge into it.
    """
    is_rebuilt = diagnosis.leaderless_damaged or any(other.has_leaderless for other in others)
    if not is_rebuilt:
        return []
    return [source for source in (diagnosis, *others) if source.has_leaderless]


def _replaced_files(diagnosis: Diagnosis, leaderless_sources: Sequence[Diagnosis] = ()) -> list[str]:
    names = directory.data_files(diagnosis.path)
    if diagnosis.leaderless_damaged or leaderless_sources:
        names += [
            name for name in (directory.LEADERLESS, directory.LEADERLESS_MARKER) if (diagnosis.path / name).exists()
        ]
    return names


def _rebuild_standalone(diagnosis: Diagnosis, truncate: bool) -> Plan:
    """Return the plan that replaces a standalone node's files with one snapshot of what can be recovered.

    With `truncate`, the replay stops at the first damage instead of skipping it.
    """
    source = diagnosis.sources[0]  # A standalone node has only group 0.
    outcome = diagnosis.outcomes[0]
    losses = _describe_losses(diagnosis)
    skip = set(outcome.unappliable)
    if truncate:
        # Stop at the earliest of: damage after the snapshot, the position before a failing entry, and a gap.
        cut_positions = [position for position in diagnosis.damaged_positions if position >= source.position]
        cut_positions += [position - 1 for position, _ in skip]
        if outcome.has_gap:
            cut_positions.append(source.position)
        source = truncated(source, min(cut_positions, default=diagnosis.log.end))
        outcome = replay(source, diagnosis.timeout)
        losses.append(f"LOST: all writes after log position {outcome.position}.")

    def stage(staged: Path) -> None:
        # Continue the old write-ahead log's positions in the new log. A log that starts at position 0 is assumed to
        # hold every write ever made, so a later repair could wrongly use it in place of a damaged snapshot.
        old_end = max(diagnosis.log.beyond, source.position)
        end = create_log(staged, (old_end + 8) // 8 * 8)  # The next multiple of 8.
        replayed = replay(source, diagnosis.timeout, skip, lambda keys, _: keys.save(staged, end))
        if replayed.unappliable:
            raise RepairError(REPLAY_DIFFERED)
        server_id = diagnosis.node_name or secrets.token_hex(20).encode()  # A new ID has 40 digits, as in Redis.
        durable.write(staged / node_record.SERVER_ID_FILE, server_id)

    description = [*losses, f"Repair: write a new snapshot with {outcome.keys:,} keys."]
    return Plan(description, _replaced_files(diagnosis), stage)


def _rebuild_groups(
    diagnosis: Diagnosis,
    identity: Record,
    origins: Mapping[int, Diagnosis],
    description: list[str],
    others: Sequence[Diagnosis] = (),
) -> Plan:
    """Return a repair plan that writes a new snapshot of each Raft group, with this node as its only member.

    Args:
        identity: The node record to save. Its cluster metadata replaces the contents of group 0.
        origins: The data directory from which to read each group, by group number.
        others: The other surviving nodes, whose leaderless keys are merged with this node's.
    """
    replayed = {number: origin for number, origin in origins.items() if number != META and number in origin.sources}
    sources = _leaderless_sources(diagnosis, others)

    def stage(staged: Path) -> None:
        def save(keys: Replay, index: int) -> None:
            keys.save(staged, max(index, FIRST_INDEX), identity.node)

        for number, origin in origins.items():
            if number not in replayed:
                save(Replay(number), index=0)  # There is nothing to replay, so the snapshot has no keys.
                continue
            skip = {*origin.outcomes[number].unappliable, *origin.agreed_skips(number)}
            # `skip` has every entry that failed during the diagnosis, so no other entry may fail now.
            if replay(origin.sources[number], diagnosis.timeout, skip, save).unappliable:
                raise RepairError(REPLAY_DIFFERED)
        create_log(staged, 0)
        server_id = b"%040x" % identity.node  # As in Redis, the ID has 40 hexadecimal digits.
        durable.write(staged / node_record.SERVER_ID_FILE, server_id)
        node_record.save(staged, replace(identity, unappliable=()))
        leaderless.rebuild(sources, staged)

    keys = sum(origin.outcomes[number].keys for number, origin in replayed.items())
    losses: set[str] = set()
    for origin in {diagnosis, *replayed.values()}:
        losses.update(_describe_losses(origin))
    summary = f"Repair: write new snapshots of {len(replayed)} group(s) with {keys:,} keys."
    return Plan([*description, *sorted(losses), summary], _replaced_files(diagnosis, sources), stage)


def _has_replica(diagnosis: Diagnosis, number: int) -> bool:
    """Return whether the data directory has a replica of Raft group `number`.

    A group without log entries counts as an empty replica if the node is a voter in it and the directory is undamaged.
    """
    if number in diagnosis.outcomes and diagnosis.outcomes[number].position:  # The position is 0 without entries.
        return True
    return number in _voting_groups(diagnosis) and not diagnosis.damage


def _find_latest_replica(survivors: Sequence[Diagnosis], number: int) -> Diagnosis:
    """Return the surviving data directory with the most up-to-date log of Raft group `number`.

    Logs are compared by term and index, as in an election. Ties go to an undamaged directory, and then to the first.
    """

    def rank(survivor: Diagnosis) -> tuple[int, int, bool]:
        outcome = survivor.outcomes.get(number, Outcome())
        return outcome.term, outcome.position, not survivor.damage

    return max(survivors, key=rank)


def _check_lost_groups(old: Cluster, diagnosis: Diagnosis, others: Sequence[Diagnosis], options: Options) -> list[str]:
    """Describe the groups of which no replica has survived. Raises RepairError unless `options` accept their loss."""
    survivors = (diagnosis, *others)
    lost = []
    slots: list[int] = []
    for number, group in old.groups.items():
        if group.slots and not any(_has_replica(survivor, number) for survivor in survivors):
            lost.append(number)
            first, last = group.slots
            slots += range(first, last + 1)
    if not lost:
        return []
    missing = f"group(s) {format_ranges(lost)}: slots {format_ranges(slots)} ({len(slots) / SLOTS:.0%} of all)"
    if options.allow_empty_groups or options.dry_run:
        return [f"LOST: all keys of {missing}. There is no replica here; see --merge."]
    flags = "".join(f"--merge {shlex.quote(str(other.path.absolute()))} " for other in others)
    command = repair_command(diagnosis.path, f"--force-new-cluster {flags}--allow-empty-groups")
    raise RepairError(
        f"nothing was changed, because this directory has no replica of {missing}.\n"
        "Stop the other surviving nodes, copy their data directories to this machine, and add --merge DIR for "
        f"each. If no replica has survived, accept the permanent loss of those keys with {command}"
    )


def _force_new_cluster(diagnosis: Diagnosis, others: Sequence[Diagnosis], options: Options) -> Plan:
    """Return the plan that makes this node the only member of a new cluster, with the survivors' latest data."""
    old = diagnosis.cluster
    node = diagnosis.node_id
    if old is None or node not in old.nodes:
        raise RepairError(
            "cannot force a new cluster: the directory has no cluster metadata that names this node; "
            "use another node's directory"
        )
    me = replace(old.nodes[node], draining=False, failed=False, replaced=False)
    groups = {number: Group(voters=(node,), goal=(node,), slots=group.slots) for number, group in old.groups.items()}
    replicas = 1 if old.replicated else old.replicas  # In replicated mode, there is one replica per node.
    cluster = Cluster(old.epoch + 1, replicas, {node: me}, groups, old.replicated)
    survivors = [diagnosis, *others]
    old_ids = set()
    for survivor in survivors:
        if survivor.record:
            old_ids.add(survivor.record.cluster_id)
            old_ids.update(survivor.record.supersedes)
    identity = Record(
        node=node,
        directory_id=me.directory_id,
        joined=True,
        cluster=cluster,
        cluster_id=new_cluster_id(),
        alias=me.alias,
        supersedes=tuple(sorted(old_ids)),
    )
    description = [
        f"Node {node} becomes the only member of a new cluster, with a new cluster ID.",
        "Possibly LOST: writes that the old cluster acknowledged but had not yet replicated to the surviving data.",
        "Writes that were received but never acknowledged take effect.",
    ]
    # The metadata group is written from scratch, so only the data groups need their most recent replica.
    origins = {number: diagnosis if number == META else _find_latest_replica(survivors, number) for number in groups}
    for other in others:
        taken = [number for number, origin in origins.items() if origin is other]
        if taken:
            description.append(f"Group(s) {format_ranges(taken)} are taken from {other.path}.")
    description += _check_lost_groups(old, diagnosis, others, options)
    if any(survivor.has_leaderless for survivor in survivors):
        description.append("Possibly LOST: leaderless keys of which the surviving data has no current replica.")
    description += [f"The leaderless keys of {other.path} are merged." for other in others if other.has_leaderless]
    description.append("To add an old member again, first run `fastcore kv repair --replace` on it.")
    return _rebuild_groups(diagnosis, identity, origins, description, others)


# --- replicas ---


def _voting_groups(diagnosis: Diagnosis) -> dict[int, Group]:
    """Return the Raft groups in which this node is a voter, by group number.

    Groups that have excluded the node are omitted: they still list it as a voter, but it has deleted its replica.
    """
    groups = diagnosis.cluster.groups if diagnosis.cluster else {}
    node = diagnosis.node_id
    return {number: group for number, group in groups.items() if node in group.voters and node not in group.excluded}


def _check_others_have_quorum(diagnosis: Diagnosis) -> None:
    """Raise RepairError if any group would lose its quorum without this node."""
    nodes = diagnosis.cluster.nodes if diagnosis.cluster else {}
    stuck = []
    for number, group in _voting_groups(diagnosis).items():
        remaining = [voter for voter in group.voters if voter != diagnosis.node_id and not nodes[voter].failed]
        if 2 * len(remaining) <= len(group.voters):
            stuck.append(number)
    if stuck:
        raise RepairError(
            f"nothing was changed, because the other replicas of group(s) {format_ranges(stuck)} have no quorum "
            "without this node. Start a new cluster from the node with the most complete data. To use this node, run "
            f"{repair_command(diagnosis.path, '--force-new-cluster')}.\n"
            "If another node has started a new cluster, move this directory away and start this node again."
        )


def _replace(diagnosis: Diagnosis) -> Plan:
    """Return the plan that discards this node's replicas, so that it rejoins the cluster as a new member."""
    _check_others_have_quorum(diagnosis)
    description = [
        "Repair: set this node's data aside. It rejoins under a new ID and receives the data from the other nodes.",
        "This requires a majority of them. Wait until `fastcore kv status` succeeds before you repair another node.",
    ]
    if diagnosis.has_leaderless:
        description.append("Its leaderless keys are kept, and merged with those of the cluster that it joins.")
    # Keep the leaderless keys, but forget when their tombstones were last purged (`keep_horizons=False`). Otherwise,
    # when this node joins a cluster, any older key that it lacks would look deleted and be erased from the other nodes.
    sources = [diagnosis] if diagnosis.has_leaderless else []
    return Plan(
        description,
        _replaced_files(diagnosis, sources),
        lambda staged: leaderless.rebuild(sources, staged, keep_horizons=False),
    )


def _skip_entries(diagnosis: Diagnosis, entries: Collection[EntryId]) -> Plan | None:
    """Return a plan that records this node's request to skip the log `entries`, or None if nothing needs recording.

    The entries are skipped once all replicas have made the same request.
    """
    identity = diagnosis.record
    cluster = diagnosis.cluster
    if diagnosis.damage or identity is None or cluster is None:
        raise RepairError(
            "the directory is damaged, so --skip-entry cannot be used on this node; skip the entry on the other "
            f"nodes, and run {repair_command(diagnosis.path)}"
        )
    requested = set(identity.unappliable)
    for entry in entries:
        number, index, term = entry
        name = f"entry {number}:{index}:{term}"
        if number == META or number not in cluster.groups:
            raise RepairError(
                f"{name} cannot be skipped: in --skip-entry GROUP:INDEX:TERM, the group must be between 1 and "
                f"{len(cluster.groups) - 1}"
            )
        # No request is needed if this node has no replica of the group, or if the skip is already agreed.
        if identity.node not in cluster.groups[number].members or (index, term) in diagnosis.agreed_skips(number):
            continue
        if number in diagnosis.sources and entry not in diagnosis.unappliable:
            # An entry that this replica has replayed, or that its snapshot includes, has been applied here.
            in_log = any(other[:2] == (index, term) for other in diagnosis.read_entries(number))
            if in_log or index <= diagnosis.sources[number].position:
                raise RepairError(
                    f"{name} cannot be skipped, because this replica can apply it. Start this node, and run "
                    "`fastcore kv repair --replace` on the nodes that cannot apply the entry"
                )
        requested.add(entry)
    others = [":".join(map(str, entry)) for entry in diagnosis.unappliable if entry not in requested]
    if others:
        raise RepairError(
            f"the log has other entries that also fail to apply; add --skip-entry {' --skip-entry '.join(others)} "
            "on each node"
        )
    if requested == set(identity.unappliable):
        return None
    updated = replace(identity, unappliable=tuple(sorted(requested)))
    description = [
        "LOST: all commands of the skipped entries.",
        "Repair: request to skip them. Their groups stay closed until every replica has made the same request.",
    ]
    return Plan(description, [node_record.NAME], lambda staged: node_record.save(staged, updated))
