"""The way from where copies are to where they belong, in steps after each of which every group is safe.

The leader of group 0 asks `decide` once a second, with the latest document and what it has heard. What it answers is
made for that document: propose the commands, send the hand-overs to the leaders they name, forget the rest, and ask
again. A new leader goes on where the last one stopped, for all there is to remember stands in the document.

A copy moves in three changes of members, each begun when the group's leader reports that the last one is committed:

1. the newcomer becomes a learner, and gets what the group has;
2. when it has caught up, it votes in the place of who leaves, by joint consensus; that one becomes a learner;
3. who leaves is named no more, and deletes its copy.

So there are never fewer copies than before, and one group moves one copy at a time.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from fastcore_services.kv.cluster.metadata.commands import Assign, Command, Fail, Move, Remove
from fastcore_services.kv.cluster.metadata.state import Cluster, Group
from fastcore_services.kv.cluster.placement.rebalancing import level
from fastcore_services.kv.cluster.placement.targets import goals


class Report(Struct, frozen=True):
    """What a group's leader tells that of group 0 each second. Keep that of the highest term for each group, and none
    that is older than some seconds."""

    leader: int
    term: int
    version: int
    """Of the last members in the document that are the group's own, committed."""
    up: tuple[int, ...]
    """Members that have answered it lately, and itself."""
    ready: tuple[int, ...] = ()
    """Learners that have all but the log's last moments (fc_raft_peer.match)."""


class Pace(NamedTuple):
    moving: int = 4
    """Groups that may move at once: each sends one copy of its data."""
    patience: float = 300.0
    """Seconds after which a silent node is replaced. A restart should be shorter: all that the node holds is copied."""
    silence: float = 5.0
    """Seconds after which a node counts as not there, and is given nothing new."""


STOCK = Pace()


class HandOver(NamedTuple):
    """fc_raft_transfer, to be called by the group's leader."""

    group: int
    leader: int
    to: int


class Orders(NamedTuple):
    commands: Sequence[Command] = ()
    hand_overs: Sequence[HandOver] = ()


def decide(
    cluster: Cluster,
    reports: Mapping[int, Report],
    silent: Mapping[int, float],
    pace: Pace = STOCK,
    unfit: Collection[int] = (),
) -> Orders:
    """What to do next; nothing: all is where it belongs, or something has to be waited for.

    silent: seconds since anybody heard of a node, be it the gossip or a group's leader; who is not named is there.
    Count from when you began to lead at the earliest. unfit: nodes that should lead nothing now, as their disk or
    processor does not keep up.
    """
    if changes := list(_retire_lost_nodes(cluster, silent, pace)):
        return Orders(changes)
    wanted = goals(cluster)
    if changed := {number: goal for number, goal in wanted.items() if goal != cluster.groups[number].goal}:
        return Orders([Assign(cluster.epoch, changed)])
    there = {i for i, node in cluster.nodes.items() if not node.failed and silent.get(i, 0) < pace.silence}
    return Orders(list(_moves(cluster, reports, there, pace.moving)), _hand_overs(cluster, reports, pace.moving, unfit))


def _retire_lost_nodes(cluster: Cluster, silent: Mapping[int, float], pace: Pace) -> Iterator[Command]:
    for number, node in cluster.nodes.items():
        if not node.failed and silent.get(number, 0) >= pace.patience:
            yield Fail(number)
        elif node.replaced and silent.get(number, 0) >= pace.silence and not cluster.held_by(number):
            yield Remove(number)


# --- members ---------------------------------------------------------------------------------------------------------


def _moves(cluster: Cluster, reports: Mapping[int, Report], there: set[int], most: int) -> Iterator[Move]:
    def urgency(number: int) -> tuple[bool, bool, int]:
        """Groups that have lost somebody first, then those on nodes that are to be emptied."""
        voters = [cluster.nodes[i] for i in cluster.groups[number].voters]
        return not any(node.failed for node in voters), not any(node.draining for node in voters), number

    waiting, moving = [], 0
    for number, group in cluster.groups.items():
        report = reports.get(number)
        if report is None:  # nobody leads it, so nothing is sent: it must not keep the others from being mended
            continue
        under_way = bool(group.learners) or report.version < group.version
        moving += under_way
        if report.version == group.version and (move := next_move(number, group, report, there)):
            if under_way:
                yield move
            else:
                waiting.append(move)
    waiting.sort(key=lambda move: urgency(move.group))
    yield from waiting[: max(0, most - moving)]


def next_move(number: int, group: Group, report: Report, there: Collection[int]) -> Move | None:
    """None: it is where it belongs, or waits for a learner, or for members who are away."""
    voters, learners, goal = set(group.voters), set(group.learners), set(group.goal)
    leaving = sorted(voters - goal, key=lambda i: (i in report.up, i))  # who is away first
    newcomers = learners & goal
    if ready := newcomers & set(report.ready):
        new = min(ready)
        gone = set(leaving[:1])
        voters, learners = voters - gone | {new}, learners - {new} | gone
    elif newcomers:
        return None
    elif learners:
        learners = set()
    elif missing := goal - voters:
        if not (missing := missing & set(there)):
            return None
        learners = {min(missing)}
    elif leaving:
        voters, learners = goal, set(leaving)
    else:
        return None
    if 2 * len(voters & set(report.up)) <= len(voters):
        return None
    return Move(number, group.version, tuple(sorted(voters)), tuple(sorted(learners)))


# --- leaders ---------------------------------------------------------------------------------------------------------


def _hand_overs(cluster: Cluster, reports: Mapping[int, Report], most: int, unfit: Collection[int]) -> list[HandOver]:
    """So that each node leads its share of the groups it votes in. Groups that move are left alone."""
    able: dict[int, set[int]] = {}
    for number, report in reports.items():
        group = cluster.groups[number]
        if report.version == group.version and not group.learners and report.leader in group.voters:
            up = set(group.voters) & set(report.up)
            able[number] = {i for i in up if i not in unfit and not cluster.nodes[i].draining} or up
    shares: dict[int, float] = defaultdict(float)
    for nodes in able.values():
        for node in nodes:
            shares[node] += 1 / len(nodes)
    # who should not lead hands over anyway, to anybody; that is levelled with the rest
    leaders = {i: {reports[i].leader} if reports[i].leader in nodes else {min(nodes)} for i, nodes in able.items()}
    level(leaders, shares, lambda hop: hop[2] in able[hop[0]], lambda hop: hop[0])
    changed = [(i, nodes.pop()) for i, nodes in sorted(leaders.items())]
    return [HandOver(i, reports[i].leader, to) for i, to in changed if to != reports[i].leader][:most]
