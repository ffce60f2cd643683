"""Tests of the fastcore.raft Python API. Fault injection is in cext/test/raft/test_raft_sim.c."""

import pytest

from fastcore.raft import LEARNER, VOTER, BusyError, Entry, Member, NotLeaderError, Save, Snapshot, State

THREE = {1: VOTER, 2: VOTER, 3: VOTER}


class Group:
    """An in-memory Raft group with recorded saves and a fake clock."""

    def __init__(self, members: dict[int, int], ids: int = 3, **options: object) -> None:
        self.now = 1.0
        self.members = {
            id: Member(id, now=self.now, members=members if id in members else {}, seed=7, **options)  # type: ignore[arg-type]
            for id in range(1, ids + 1)
        }
        self.saves: dict[int, list[Save]] = {id: [] for id in self.members}
        self.applied: dict[int, list[bytes]] = {id: [] for id in self.members}
        self.disconnected: set[int] = set()

    def settle(self) -> None:
        """Complete saves and deliver messages until none are left."""
        moved = True
        while moved:
            moved = False
            for id, member in self.members.items():
                member.flush()
                while save := member.to_save():
                    self.saves[id].append(save)
                    member.saved(save.number)
                for to, message in member.messages():
                    moved = True
                    if isinstance(message, Snapshot):
                        self.send_snapshot(id, to)
                    elif not {id, to} & self.disconnected:
                        self.members[to].step(self.now, message)

    def send_snapshot(self, id: int, to: int) -> None:
        leader, member = self.members[id], self.members[to]
        index = leader.status().commit_index
        if member.needs_snapshot(index, leader.snapshot_meta(index)[0]):
            member.restore(index, *leader.snapshot_meta(index))
        leader.snapshot_done(to, index)

    def pass_time(self, seconds: float) -> None:
        for _ in range(round(seconds * 20)):
            self.now += 0.05
            for id, member in self.members.items():
                if id not in self.disconnected:
                    member.tick(self.now)
            self.settle()

    def leader(self) -> Member:
        self.pass_time(4)
        [found] = [m for id, m in self.members.items() if id not in self.disconnected and m.status().role == "leader"]
        return found


def test_proposal_is_committed_on_all_members() -> None:
    group = Group(THREE)
    leader = group.leader()
    index = leader.propose(b"x = 1")
    assert leader.status().commit_index < index
    group.settle()
    for member in group.members.values():
        assert member.status().leader == leader.status().id
        assert member.status().commit_index == index
        assert member.entries(index, index) == [Entry(index, leader.status().term, 0, b"x = 1")]


def test_follower_rejects_requests_and_names_the_leader() -> None:
    group = Group(THREE)
    leader = group.leader().status().id
    follower = group.members[leader % 3 + 1]
    with pytest.raises(NotLeaderError) as refused:
        follower.propose(b"")
    assert refused.value.leader == leader
    with pytest.raises(NotLeaderError):
        follower.read_index()


def test_leader_without_quorum_commits_nothing_and_steps_down() -> None:
    group = Group(THREE)
    old = group.leader()
    group.disconnected = {1, 2, 3} - {old.status().id}
    index = old.propose(b"lost")
    group.pass_time(0.5)
    assert old.status().commit_index < index
    group.pass_time(2)
    assert old.status().role != "leader"


def test_read_index_waits_for_quorum_confirmation() -> None:
    group = Group(THREE)
    leader = group.leader()
    request = leader.read_index()
    assert not leader.read_ready(request)
    group.settle()
    assert leader.read_ready(request)
    assert request.index <= leader.status().commit_index


def test_leader_lease_expires_without_heartbeat_responses() -> None:
    group = Group(THREE, lease=True)
    leader = group.leader()
    assert leader.has_lease(group.now)
    assert not leader.has_lease(group.now + 1)


def restart(group: Group, id: int, **options: float) -> None:
    saves = group.saves[id]
    entries = {entry.index: entry for save in saves for entry in save.entries}
    group.members[id] = Member(id, now=group.now, state=saves[-1].state, entries=entries.values(), **options)  # type: ignore[arg-type]


@pytest.mark.parametrize("seconds_since_restart", [0, 1], ids=["restart_during_the_lease", "restart_before_the_lease"])
def test_no_election_starts_before_the_leader_lease_expires_even_if_followers_have_shorter_timeouts(
    seconds_since_restart: int,
) -> None:
    group = Group(THREE, lease=True, election=2)
    leader = group.leader()
    for id in THREE.keys() - {leader.status().id}:
        restart(group, id, heartbeat=0.05, election=0.2)
    group.pass_time(seconds_since_restart)
    group.disconnected.add(leader.status().id)
    assert leader.has_lease(group.now)
    while leader.has_lease(group.now):
        assert {member.status().term for member in group.members.values()} == {leader.status().term}
        group.pass_time(0.05)
    assert group.leader() is not leader


def test_leader_keeps_leadership_when_its_heartbeat_interval_exceeds_the_followers_timeout() -> None:
    group = Group(THREE, heartbeat=0.8, election=2)
    before = group.leader().status()
    for id in THREE.keys() - {before.id}:
        restart(group, id, heartbeat=0.05, election=0.2)
    group.pass_time(10)
    assert {member.status()[2:4] for member in group.members.values()} == {(before.term, before.id)}


def test_follower_refuses_to_vote_while_the_leader_lease_is_valid_even_in_a_newer_term() -> None:
    group = Group(THREE, lease=True)
    status = group.leader().status()
    follower, rival = THREE.keys() - {status.id}
    refused_pre_vote, vote = 2 | 32, 3
    for kind in refused_pre_vote, vote:
        message = [kind, follower, rival, status.term + 1, status.last_log_index, status.term, 0, 0, 0, 0]
        group.members[follower].step(group.now, bytes(message))
    save = group.members[follower].to_save()
    assert save is not None
    assert (save.state.current_term, save.state.voted_for) == (status.term + 1, None)


def test_new_members_catch_up_from_snapshot() -> None:
    group = Group(THREE, ids=5)
    leader = group.leader()
    leader.propose(b"before")
    group.settle()
    leader.compact(leader.status().commit_index)
    leader.change_membership({1: VOTER, 2: VOTER, 3: VOTER, 4: VOTER, 5: LEARNER})
    with pytest.raises(BusyError):
        leader.change_membership(THREE)
    group.pass_time(1)
    assert leader.members == group.members[5].members == {**THREE, 4: VOTER, 5: LEARNER}
    assert {member.status().commit_index for member in group.members.values()} == {leader.status().commit_index}


def test_leadership_transfer_elects_the_target() -> None:
    group = Group(THREE)
    leader = group.leader().status().id
    target = leader % 3 + 1
    group.members[leader].transfer_leadership(target)
    group.settle()
    assert group.members[target].status().role == "leader"


def test_restart_restores_saved_term_and_log() -> None:
    group = Group(THREE)
    leader = group.leader()
    for number in range(5):
        leader.propose(b"%d" % number)
    group.settle()
    saves = group.saves[leader.status().id]
    log: dict[int, Entry] = {}
    for save in saves:
        log = {index: entry for index, entry in log.items() if index < save.first}
        log.update({entry.index: entry for entry in save.entries})
    state = saves[-1].state
    restarted = Member(leader.status().id, now=group.now, state=state, entries=log.values())
    assert restarted.status().last_log_index == leader.status().last_log_index
    assert restarted.status().term == leader.status().term
    assert restarted.entries(2, restarted.status().last_log_index) == leader.entries(2, leader.status().last_log_index)


def test_invalid_input_raises_descriptive_errors() -> None:
    member = Member(1, now=0, members=THREE)
    with pytest.raises(ValueError, match="malformed Raft message"):
        member.step(0, b"GET / HTTP/1.1")
    with pytest.raises(IndexError, match="the log holds 2 to 1"):
        member.entries(1, 5)
    with pytest.raises(ValueError, match="id must be positive"):
        Member(0, now=0)
    with pytest.raises(ValueError, match="the saved log has a gap"):
        Member(1, now=0, state=State(1, None, 1, 1, 1, THREE), entries=[Entry(5, 1, 0, b"")])


def test_delayed_snapshot_does_not_erase_acknowledged_entries() -> None:
    group = Group(THREE)
    leader = group.leader()
    follower = group.members[leader.status().id % 3 + 1]
    first, last = leader.propose(b"first"), leader.propose(b"last")
    leader.flush()
    for to, message in leader.messages():
        group.members[to].step(group.now, message)
    assert follower.status().commit_index < first
    with pytest.raises(ValueError, match="cannot restore"):
        follower.restore(first, *leader.snapshot_meta(first))
    assert follower.status().last_log_index == last
    assert follower.needs_snapshot(first, leader.status().term + 1)
