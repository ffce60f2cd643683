"""A model of Raft groups that follow the placement planner. It checks each plan against the safety rules."""

import random
from collections import Counter
from math import ceil, floor

from msgspec.structs import replace

from fastcore_services.kv.cluster import messages
from fastcore_services.kv.cluster.metadata.commands import Assign, Join, Move, apply
from fastcore_services.kv.cluster.metadata.state import META, Cluster, Node
from fastcore_services.kv.cluster.placement.observations import Observations, Report
from fastcore_services.kv.cluster.placement.planner import PlannerOptions, plan_actions
from fastcore_services.kv.cluster.placement.room import Limits, Space
from fastcore_services.kv.cluster.placement.targets import compute_goals, fair_shares, zone_limit


def node(number: int, zone: int = 0, weight: float = 1) -> Node:
    return Node(number, f"host{number}", 6382, zone=f"zone{zone}", weight=weight)


def goals_of(cluster: Cluster) -> dict[int, tuple[int, ...]]:
    """Return the goals if every node has room."""
    return compute_goals(cluster, Space({}, {}).assume_room(cluster))


def check_rules(cluster: Cluster, goals: dict[int, tuple[int, ...]]) -> None:
    usable = cluster.usable()
    count = min(cluster.replicas, len(usable))
    limit = zone_limit([member.zone for member in usable], count)
    shares = fair_shares(usable, len(cluster.groups), count, limit)
    load = Counter(i for members in goals.values() for i in members)
    for number, members in goals.items():
        usable_members = [i for i in members if cluster.nodes[i].usable]
        assert len(usable_members) == count and len(set(members)) == len(members) <= cluster.replicas, number
        assert max(Counter(cluster.nodes[i].zone for i in usable_members).values(), default=0) <= limit
    for number, share in shares.items():
        assert floor(share + 1e-6) <= load[number] <= ceil(share - 1e-6), (number, share, load)


class World:
    """Simulated Raft groups that follow the cluster metadata after random delays, with the downtime of each node."""

    PLANNER_OPTIONS = PlannerOptions(max_moves=3, failure_timeout=10, down_timeout=2)

    def __init__(self, cluster: Cluster, seed: int):
        self.cluster = cluster
        self.random = random.Random(seed)
        self.members = {i: (g.version, g.voters, g.learners) for i, g in cluster.groups.items()}
        self.leaders = {i: g.voters[0] for i, g in cluster.groups.items()}
        self.replicas = {i: set(g.voters) for i, g in cluster.groups.items()}
        self.downtime: dict[int, float] = {}
        self.sizes: dict[int, int] = {}
        self.limits: dict[int, Limits] = {}
        """The limits of the nodes that have any."""
        self.applying: set[int] = set()
        self.broken_links: set[frozenset[int]] = set()
        self.moves = 0
        self.assignments = 0
        self.transfers = 0

    @property
    def space(self) -> Space:
        return Space(self.sizes, self.limits).assume_room(self.cluster)

    def bytes_on(self, node_id: int) -> int:
        return sum(self.sizes.get(i, 0) for i, group in self.cluster.groups.items() if node_id in group.members)

    def reaches(self, source: int, target: int) -> bool:
        return target not in self.downtime and frozenset((source, target)) not in self.broken_links

    def has_majority(self, group: int) -> bool:
        voters = self.members[group][1]
        return 2 * sum(i not in self.downtime for i in voters) > len(voters)

    def reports(self) -> dict[int, Report]:
        reports = {}
        for number, group in self.cluster.groups.items():
            version, voters, learners = self.members[number]
            if not self.has_majority(number):
                continue
            up = [i for i in voters if i not in self.downtime]
            if version < group.version and self.random.random() < 0.5:
                both = {*voters} | {*group.voters}
                assert len(both) + len(group.learners) < 15  # FC_RAFT_MEMBERS
                assert 2 * sum(i not in self.downtime for i in group.voters) > len(group.voters)
                self.members[number] = (group.version, group.voters, group.learners)
                version, voters, learners = self.members[number]
            if self.leaders[number] not in set(voters) - set(self.downtime):
                self.leaders[number] = self.random.choice([i for i in voters if i not in self.downtime] or up)
            reachable = {i for i in voters + learners if self.reaches(self.leaders[number], i)}
            for learner in reachable & set(learners):
                if self.random.random() < 0.5:
                    self.replicas[number].add(learner)
            ready = (reachable & self.replicas[number]) - self.applying
            reports[number] = Report(self.leaders[number], 1, version, tuple(reachable), tuple(ready))
        return reports

    def tick(self) -> bool:
        """Simulate one second. Return False if there was nothing left to do."""
        self.downtime = {i: seconds + 1 for i, seconds in self.downtime.items()}
        for returned in [
            member for member in self.cluster.nodes.values() if member.failed and member.id not in self.downtime
        ]:
            self.cluster = apply(self.cluster, Join(replace(returned, failed=False)))
        live = self.cluster.nodes.keys() - self.downtime.keys()
        broken_links = {link for link in self.broken_links if link <= live}
        seen = Observations(self.reports(), self.space, live, self.downtime, self.applying, broken_links=broken_links)
        plan = plan_actions(self.cluster, seen, self.PLANNER_OPTIONS)
        for command in plan.commands:
            if isinstance(command, Move):
                self.check_move(command)
            self.cluster = apply(
                self.cluster, messages.decode(messages.encode(messages.CommandRequest(1, command))).command
            )
            self.moves += isinstance(command, Move)
            self.assignments += isinstance(command, Assign)
        for group, leader, to in plan.transfers:
            assert self.leaders[group] == leader and to in self.members[group][1]
            assert to not in self.applying and self.reaches(leader, to)
            for number, report in seen.reports.items():
                if to in report.up and to in self.cluster.groups[number].members:
                    assert to in self.replicas[number], "the new leader is still receiving a replica"
            self.leaders[group] = to
            self.transfers += 1
        for number, group in self.cluster.groups.items():
            self.replicas[number] &= set(group.members)  # Nodes that are no longer members delete their replica.
            for voters in (group.voters, self.members[number][1]):  # The group may still use its old configuration.
                assert set(voters) <= self.replicas[number], "every voter must have a complete replica"
        moving = [i for i, group in self.cluster.groups.items() if group.learners and self.has_majority(i)]
        assert len(moving) <= self.PLANNER_OPTIONS.max_moves
        lagging = any(self.members[i][0] < g.version and self.has_majority(i) for i, g in self.cluster.groups.items())
        return bool(plan.commands or plan.transfers or moving or lagging)

    def check_move(self, move: Move) -> None:
        group = self.cluster.groups[move.group]
        assert len(move.voters) >= min(len(group.voters), self.cluster.replicas), "a move must not lose a replica"
        for target in set(move.learners) - set(group.members):
            assert self.reaches(self.leaders[move.group], target)
            limits = self.space.limits[target]
            assert limits.disk, "the disk is full"
            if move.group != META:
                total = self.bytes_on(target) + self.sizes.get(move.group, 0)
                assert total <= limits.disk
                is_missing = sum(self.cluster.nodes[i].usable for i in group.voters) < self.cluster.replicas
                fill_max = 1 if is_missing else max(0.85, self.emptiest_holder(move.group))
                assert total / limits.memory <= fill_max + 0.0501

    def emptiest_holder(self, number: int) -> float:
        """Return how full the emptiest usable voter of a group is, with the replicas that it is going to receive."""
        holders = [i for i in self.cluster.groups[number].voters if self.cluster.nodes[i].usable]
        totals = {i: sum(self.sizes.get(held, 0) for held in self.cluster.held_by(i)) for i in holders}
        return min((totals[i] / self.space.limits[i].memory for i in holders), default=0)

    def settle(self, *, always_up: bool = True) -> None:
        quiet = 0
        for _ in range(3000):
            quiet = 0 if self.tick() else quiet + 1
            if always_up:
                assert all(self.has_majority(i) for i in self.members)
            if quiet > self.PLANNER_OPTIONS.failure_timeout:
                return
        raise AssertionError("rebalancing did not finish")

    def check_settled(self) -> None:
        check_rules(self.cluster, {i: group.voters for i, group in self.cluster.groups.items()})
        up = {i: [v for v in group.voters if v not in self.downtime] for i, group in self.cluster.groups.items()}
        led = Counter(self.leaders.values())
        for number in self.cluster.nodes:
            share = sum(1 / len(voters) for voters in up.values() if number in voters)
            if not any(member.draining for member in self.cluster.nodes.values()):
                assert floor(share + 1e-6) <= led[number] <= ceil(share - 1e-6)
