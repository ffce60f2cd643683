"""Plans the steps that move each Raft group's replicas from their current nodes to their target nodes.

The metadata leader calls `plan_actions` periodically with the latest metadata and status reports. The result is valid
only for that metadata: the caller submits the commands, sends the leadership transfers, and calls again. The planner is
stateless, so a new leader continues where its predecessor stopped.

A replica moves in three configuration changes. Each starts when the group's leader reports the previous one as
committed:

1. The new node becomes a learner and receives the group's data.
2. Once it has caught up, it replaces the old voter by joint consensus, and the old voter becomes a learner.
3. The old node is removed from the group and deletes its replica.

The number of replicas therefore never drops during a move, and each group moves one replica at a time. A move whose
target runs out of room before step 2 is abandoned.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from fastcore_services.kv.cluster.metadata.commands import Assign, Command, Fail, Move, Remove
from fastcore_services.kv.cluster.metadata.state import Cluster, Group
from fastcore_services.kv.cluster.placement.leadership import LeadershipTransfer, plan_transfers
from fastcore_services.kv.cluster.placement.observations import Observations, Report
from fastcore_services.kv.cluster.placement.targets import compute_goals


class PlannerOptions(NamedTuple):
    """Limits on how many replicas move at once, and on how long a node may be unresponsive."""

    max_moves: int = 4
    """Maximum number of Raft groups that move a replica at the same time. Each move transfers one snapshot."""
    failure_timeout: float = 300.0
    """Seconds until an unresponsive node is marked as failed and all its replicas are rebuilt. This should be longer
    than a normal restart.
    """
    down_timeout: float = 5.0
    """Seconds until an unresponsive node that has been replaced, and has no replicas left, is removed."""


DEFAULT_OPTIONS = PlannerOptions()


class Actions(NamedTuple):
    """The metadata commands and leadership transfers to execute next."""

    commands: Sequence[Command] = ()
    transfers: Sequence[LeadershipTransfer] = ()


def plan_actions(cluster: Cluster, seen: Observations, options: PlannerOptions = DEFAULT_OPTIONS) -> Actions:
    """Return the next metadata commands and leadership transfers that balance the Raft groups across nodes.

    The result is empty if the cluster is balanced, or if all remaining steps have to wait or would be unsafe.
    """
    # Each stage plans from the result of the one before, so it waits until that one has nothing to change.
    retirements = list(_retire_lost_nodes(cluster, seen.silent, options))
    if retirements:
        return Actions(retirements)
    goals = compute_goals(cluster, seen.space, down=cluster.nodes.keys() - seen.live)
    changed_goals = {number: goal for number, goal in goals.items() if goal != cluster.groups[number].goal}
    if changed_goals:
        return Actions([Assign(cluster.epoch, changed_goals)])
    moves = list(_plan_moves(cluster, seen, options.max_moves))
    is_moving = bool(moves) or any(
        _is_advancing(cluster.groups[number], report) for number, report in seen.reports.items()
    )
    return Actions(moves, plan_transfers(cluster, seen, is_moving))


def _retire_lost_nodes(cluster: Cluster, silent: Mapping[int, float], options: PlannerOptions) -> Iterator[Command]:
    for number, node in cluster.nodes.items():
        if not node.failed and silent.get(number, 0) >= options.failure_timeout:
            yield Fail(number)
        elif node.replaced and silent.get(number, 0) >= options.down_timeout and not cluster.held_by(number):
            yield Remove(number)


def _is_advancing(group: Group, report: Report) -> bool:
    """Return whether the group has a move in progress that is not waiting for a node that is down."""
    return report.version != group.version or not set(group.learners).isdisjoint(report.up)


def _plan_moves(cluster: Cluster, seen: Observations, limit: int) -> Iterator[Move]:
    """Yield the next step of each move in progress, and start the most urgent others, up to `limit` in all."""

    def urgency(number: int) -> tuple[bool, bool, int]:
        """Return a sort key that puts Raft groups with a failed voter first, then those with a draining voter."""
        voters = [cluster.nodes[node_id] for node_id in cluster.groups[number].voters]
        return not any(node.failed for node in voters), not any(node.draining for node in voters), number

    waiting = []
    moving = 0
    for number, group in cluster.groups.items():
        report = seen.reports.get(number)
        # Skip a Raft group if no leader has reported its status. A group without a leader cannot move replicas, so it
        # does not count towards the limit on concurrent moves.
        if report is None:
            continue
        in_progress = bool(group.learners) or report.version < group.version
        if in_progress:
            moving += 1
        if report.version != group.version:  # The next step must wait until the previous one is committed.
            continue
        unreachable = seen.cut_off_from(report.leader, group.goal)
        # A node that is still applying its log does not know yet how large its groups are.
        available = set() if report.leader in seen.applying else seen.live - seen.applying
        move = next_move(number, group, report, available, unreachable)
        if not move:
            continue
        if in_progress:
            yield move
        else:
            waiting.append(move)
    waiting.sort(key=lambda move: urgency(move.group))
    yield from waiting[: max(0, limit - moving)]


def next_move(
    number: int, group: Group, report: Report, available: Collection[int], unreachable: Collection[int] = ()
) -> Move | None:
    """Return the next membership change that moves Raft group `number` towards its target nodes.

    Returns None if no change is needed, or if the group must wait for a learner or a quorum.

    Args:
        report: The state of the group according to its leader.
        available: The nodes that may receive a replica.
        unreachable: The nodes to which the leader has a broken link, so that it cannot send them one.
    """
    voters = set(group.voters)
    learners = set(group.learners)
    goal = set(group.goal)
    leaving = sorted(voters - goal, key=lambda node: (node in report.up, node))  # Unreachable voters leave first.
    newcomers = (learners & goal) - set(unreachable)
    caught_up = newcomers & set(report.ready)
    missing = goal - voters
    if caught_up:  # Promote one learner, in exchange for a voter that has to leave.
        promoted = min(caught_up)
        demoted = set(leaving[:1])
        voters = (voters - demoted) | {promoted}
        learners = (learners - {promoted}) | demoted
    elif newcomers:  # They are still catching up.
        return None
    elif learners:  # None of them belongs to the goal, or can catch up.
        learners = set()
    elif missing:  # Add one missing node as a learner, so that it can catch up before it votes.
        candidates = missing.intersection(available).difference(unreachable)
        if not candidates:
            return None
        learners = {min(candidates)}
    elif leaving:  # Demote the surplus voters to learners. The next move removes them.
        voters = goal
        learners = set(leaving)
    else:
        return None
    has_quorum = 2 * len(voters & set(report.up)) > len(voters)
    if not has_quorum:
        return None
    return Move(number, group.version, tuple(sorted(voters)), tuple(sorted(learners)))
