"""Plans the steps that move each Raft group's replicas from their current nodes to their target nodes.

The metadata leader calls `plan_actions` periodically with the latest metadata and status reports. The result is valid
only for that metadata: the caller submits the commands, sends the leadership transfers, and calls again. The planner is
stateless, so a new leader continues where its predecessor stopped.

A replica moves in three configuration changes. Each starts when the group's leader reports the previous one as
committed:

1. The new node becomes a learner and receives the group's data.
2. Once it has caught up, it replaces the old voter by joint consensus, and the old voter becomes a learner.
3. The old node is removed from the group and deletes its replica.

The number of replicas therefore never drops during a move, and each group moves one replica at a time.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from fastcore_services.kv.cluster.metadata.commands import Assign, Command, Fail, Move, Remove
from fastcore_services.kv.cluster.metadata.state import Cluster, Group
from fastcore_services.kv.cluster.placement.rebalancing import Hop, rebalance
from fastcore_services.kv.cluster.placement.targets import compute_goals


class Report(Struct, frozen=True):
    """The state of a Raft group as reported by its leader.

    The planner does not check whether a report is stale, so give it only recent reports from the group's highest term.
    """

    leader: int
    term: int
    version: int
    """The version number of the latest membership change that the Raft group has committed."""
    up: tuple[int, ...]
    """The leader and the members that have responded to it recently."""
    ready: tuple[int, ...] = ()
    """The learners that have caught up with the leader's log."""


class PlannerOptions(NamedTuple):
    """Limits on how many replicas move at once, and on how long a node may be unresponsive."""

    max_moves: int = 4
    """Maximum number of Raft groups that move a replica at the same time. Each move transfers one snapshot."""
    failure_timeout: float = 300.0
    """Seconds until an unresponsive node is marked as failed and all its replicas are rebuilt. This should be longer
    than a normal restart.
    """
    down_timeout: float = 5.0
    """Seconds until an unresponsive node stops receiving new replicas."""


DEFAULT_OPTIONS = PlannerOptions()


class LeadershipTransfer(NamedTuple):
    """A planned transfer of a group's leadership from node `leader` to node `to`."""

    group: int
    leader: int
    to: int


class Actions(NamedTuple):
    """The metadata commands and leadership transfers to execute next."""

    commands: Sequence[Command] = ()
    transfers: Sequence[LeadershipTransfer] = ()


def plan_actions(
    cluster: Cluster,
    reports: Mapping[int, Report],
    silent: Mapping[int, float],
    options: PlannerOptions = DEFAULT_OPTIONS,
    unfit: Collection[int] = (),
) -> Actions:
    """Return the next metadata commands and leadership transfers that balance the Raft groups across nodes.

    The result is empty if the cluster is balanced, or if all remaining steps have to wait.

    Args:
        reports: The latest report from each group's leader, by group number.
        silent: The seconds for which each node has been unresponsive, by node ID. Nodes that are up are not listed.
            Time before this node became the metadata leader must not be counted.
        unfit: Nodes that should not lead groups, for example because they are overloaded.
    """
    # Each stage plans from the result of the one before, so it waits until that one has nothing to change.
    retirements = list(_retire_lost_nodes(cluster, silent, options))
    if retirements:
        return Actions(retirements)
    goals = compute_goals(cluster)
    changed_goals = {number: goal for number, goal in goals.items() if goal != cluster.groups[number].goal}
    if changed_goals:
        return Actions([Assign(cluster.epoch, changed_goals)])
    live = set()
    for node_id, node in cluster.nodes.items():
        if not node.failed and silent.get(node_id, 0) < options.down_timeout:
            live.add(node_id)
    moves = list(_plan_moves(cluster, reports, live, options.max_moves))
    return Actions(moves, _plan_transfers(cluster, reports, options.max_moves, unfit))


def _retire_lost_nodes(cluster: Cluster, silent: Mapping[int, float], options: PlannerOptions) -> Iterator[Command]:
    for number, node in cluster.nodes.items():
        if not node.failed and silent.get(number, 0) >= options.failure_timeout:
            yield Fail(number)
        elif node.replaced and silent.get(number, 0) >= options.down_timeout and not cluster.held_by(number):
            yield Remove(number)


# --- members ---------------------------------------------------------------------------------------------------------


def _plan_moves(cluster: Cluster, reports: Mapping[int, Report], live: set[int], limit: int) -> Iterator[Move]:
    """Yield the next step of each move in progress, and start the most urgent others, up to `limit` in all."""

    def urgency(number: int) -> tuple[bool, bool, int]:
        """Return a sort key that puts Raft groups with a failed voter first, then those with a draining voter."""
        voters = [cluster.nodes[node_id] for node_id in cluster.groups[number].voters]
        return not any(node.failed for node in voters), not any(node.draining for node in voters), number

    waiting = []
    moving = 0
    for number, group in cluster.groups.items():
        report = reports.get(number)
        # Skip a Raft group if no leader has reported its status. A group without a leader cannot move replicas, so it
        # does not count towards the limit on concurrent moves.
        if report is None:
            continue
        in_progress = bool(group.learners) or report.version < group.version
        if in_progress:
            moving += 1
        if report.version != group.version:  # The next step must wait until the previous one is committed.
            continue
        move = next_move(number, group, report, live)
        if not move:
            continue
        if in_progress:
            yield move
        else:
            waiting.append(move)
    waiting.sort(key=lambda move: urgency(move.group))
    yield from waiting[: max(0, limit - moving)]


def next_move(number: int, group: Group, report: Report, live: Collection[int]) -> Move | None:
    """Return the next membership change that moves Raft group `number` towards its target nodes.

    `report` comes from the group's leader, and `live` holds the nodes that may receive a replica. Returns None if no
    change is needed, or if the group must wait for a learner or a quorum.
    """
    voters = set(group.voters)
    learners = set(group.learners)
    goal = set(group.goal)
    leaving = sorted(voters - goal, key=lambda node: (node in report.up, node))  # Unreachable voters leave first.
    newcomers = learners & goal
    caught_up = newcomers & set(report.ready)
    missing = goal - voters
    if caught_up:  # Promote one learner, in exchange for a voter that has to leave.
        promoted = min(caught_up)
        demoted = set(leaving[:1])
        voters = (voters - demoted) | {promoted}
        learners = (learners - {promoted}) | demoted
    elif newcomers:  # They are still catching up.
        return None
    elif learners:  # None of them belongs to the goal.
        learners = set()
    elif missing:  # Add one missing node as a learner, so that it can catch up before it votes.
        available = missing & set(live)
        if not available:
            return None
        learners = {min(available)}
    elif leaving:  # Demote the surplus voters to learners. The next move removes them.
        voters = goal
        learners = set(leaving)
    else:
        return None
    has_quorum = 2 * len(voters & set(report.up)) > len(voters)
    if not has_quorum:
        return None
    return Move(number, group.version, tuple(sorted(voters)), tuple(sorted(learners)))


# --- leaders ---------------------------------------------------------------------------------------------------------


def _plan_transfers(
    cluster: Cluster, reports: Mapping[int, Report], limit: int, unfit: Collection[int]
) -> list[LeadershipTransfer]:
    """Plan up to `limit` leadership transfers that spread the Raft leaders evenly over the nodes.

    Nodes in `unfit` are avoided. Groups whose membership is changing are skipped.
    """
    eligible: dict[int, set[int]] = {}
    for number, report in reports.items():
        group = cluster.groups[number]
        is_stable = report.version == group.version and not group.learners and report.leader in group.voters
        if is_stable:
            up = set(group.voters) & set(report.up)
            fit = {node for node in up if node not in unfit and not cluster.nodes[node].draining}
            eligible[number] = fit or up  # If no node is fit, the group still needs a leader.
    # Each group's one leadership is divided equally among the nodes that could lead it.
    shares: dict[int, float] = defaultdict(float)
    for nodes in eligible.values():
        for node in nodes:
            shares[node] += 1 / len(nodes)
    # Keep each Raft group's current leader if it is eligible, and otherwise pick the eligible node with the lowest ID.
    # `rebalance` then evens out the number of groups that each node leads.
    leaders = {}
    for number, nodes in eligible.items():
        current = reports[number].leader
        leaders[number] = {current if current in nodes else min(nodes)}

    def is_allowed(hop: Hop) -> bool:
        number, _, target = hop
        return target in eligible[number]

    def rank_of(hop: Hop) -> int:
        number, _, _ = hop
        return number

    rebalance(leaders, shares, is_allowed, rank_of)
    transfers = []
    for number, nodes in sorted(leaders.items()):
        current = reports[number].leader
        target = nodes.pop()
        if target != current:
            transfers.append(LeadershipTransfer(number, current, target))
    return transfers[:limit]
