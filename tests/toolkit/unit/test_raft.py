"""fastcore.raft from Python: members that carry messages by hand. What can go wrong is cext/test/raft/test_raft_sim.c's."""

import pytest

from fastcore.raft import LEARNER, VOTER, Busy, Entry, Member, NotLeader, Save, Snapshot, State

THREE = {1: VOTER, 2: VOTER, 3: VOTER}


class Group:
    """Members, what each has saved, and a clock."""

    def __init__(self, members: dict[int, int], ids: int = 3, **options: object) -> None:
        self.now = 1.0
        self.members = {
            id: Member(id, now=self.now, members=members if id in members else {}, seed=7, **options)  # type: ignore[arg-type]
            for id in range(1, ids + 1)
        }
        self.saves: dict[int, list[Save]] = {id: [] for id in self.members}
        self.applied: dict[int, list[bytes]] = {id: [] for id in self.members}
        self.away: set[int] = set()

    def settle(self) -> None:
        """Until nobody has anything to say."""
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
                        self.copy(id, to)
                    elif not {id, to} & self.away:
                        self.members[to].step(self.now, message)

    def copy(self, id: int, to: int) -> None:
        leader, member = self.members[id], self.members[to]
        index = leader.status().commit
        if member.wants(index):
            member.restore(index, *leader.place(index))
        leader.snapshot_done(to, index)

    def pass_time(self, seconds: float) -> None:
        for _ in range(round(seconds * 20)):
            self.now += 0.05
            for id, member in self.members.items():
                if id not in self.away:
                    member.tick(self.now)
            self.settle()

    def leader(self) -> Member:
        self.pass_time(4)
        [found] = [m for id, m in self.members.items() if id not in self.away and m.status().role == "leader"]
        return found


def test_a_group_elects_and_agrees() -> None:
    group = Group(THREE)
    leader = group.leader()
    index = leader.propose(b"x = 1")
    assert leader.status().commit < index
    group.settle()
    for member in group.members.values():
        assert member.status().leader == leader.status().id
        assert member.status().commit == index
        assert member.entries(index, index) == [Entry(index, leader.status().term, 0, b"x = 1")]


def test_who_does_not_lead_says_who_does() -> None:
    group = Group(THREE)
    leader = group.leader().status().id
    follower = group.members[leader % 3 + 1]
    with pytest.raises(NotLeader) as refused:
        follower.propose(b"")
    assert refused.value.leader == leader
    with pytest.raises(NotLeader):
        follower.read()


def test_a_minority_commits_nothing_and_its_leader_gives_up() -> None:
    group = Group(THREE)
    old = group.leader()
    group.away = {1, 2, 3} - {old.status().id}
    index = old.propose(b"lost")
    group.pass_time(0.5)
    assert old.status().commit < index
    group.pass_time(2)
    assert old.status().role != "leader"


def test_reads_wait_for_a_word_of_the_others() -> None:
    group = Group(THREE)
    leader = group.leader()
    ticket = leader.read()
    assert not leader.readable(ticket)
    group.settle()
    assert leader.readable(ticket)
    assert ticket.index <= leader.status().commit


def test_a_lease_ends_when_nobody_answers() -> None:
    group = Group(THREE, lease=True)
    leader = group.leader()
    assert leader.has_lease(group.now)
    assert not leader.has_lease(group.now + 1)


def restart(group: Group, id: int, **options: float) -> None:
    saves = group.saves[id]
    entries = {entry.index: entry for save in saves for entry in save.entries}
    group.members[id] = Member(id, now=group.now, state=saves[-1].state, entries=entries.values(), **options)  # type: ignore[arg-type]


@pytest.mark.parametrize("heard_since", [0, 1], ids=["restart_during_the_lease", "restart_before_the_lease"])
def test_followers_with_a_shorter_timeout_elect_no_leader_during_a_lease(heard_since: int) -> None:
    group = Group(THREE, lease=True, election=2)
    leader = group.leader()
    for id in THREE.keys() - {leader.status().id}:
        restart(group, id, heartbeat=0.05, election=0.2)
    group.pass_time(heard_since)
    group.away.add(leader.status().id)
    assert leader.has_lease(group.now)
    while leader.has_lease(group.now):
        assert {member.status().term for member in group.members.values()} == {leader.status().term}
        group.pass_time(0.05)
    assert group.leader() is not leader


def test_leader_stays_when_its_heartbeat_interval_exceeds_the_followers_timeout() -> None:
    group = Group(THREE, heartbeat=0.8, election=2)
    before = group.leader().status()
    for id in THREE.keys() - {before.id}:
        restart(group, id, heartbeat=0.05, election=0.2)
    group.pass_time(10)
    assert {member.status()[2:4] for member in group.members.values()} == {(before.term, before.id)}


def test_follower_keeps_its_promise_after_another_message_has_advanced_its_term() -> None:
    group = Group(THREE, lease=True)
    status = group.leader().status()
    follower, rival = THREE.keys() - {status.id}
    refused_pre_vote, vote = 2 | 32, 3
    for kind in refused_pre_vote, vote:
        message = [kind, follower, rival, status.term + 1, status.last, status.term, 0, 0, 0, 0]
        group.members[follower].step(group.now, bytes(message))
    save = group.members[follower].to_save()
    assert save is not None
    assert (save.state.term, save.state.vote) == (status.term + 1, None)


def test_members_change_and_newcomers_get_a_copy() -> None:
    group = Group(THREE, ids=5)
    leader = group.leader()
    leader.propose(b"before")
    group.settle()
    leader.compact(leader.status().commit)
    leader.change({1: VOTER, 2: VOTER, 3: VOTER, 4: VOTER, 5: LEARNER})
    with pytest.raises(Busy):
        leader.change(THREE)
    group.pass_time(1)
    assert leader.members == group.members[5].members == {**THREE, 4: VOTER, 5: LEARNER}
    assert {member.status().commit for member in group.members.values()} == {leader.status().commit}


def test_leadership_can_be_handed_over() -> None:
    group = Group(THREE)
    leader = group.leader().status().id
    heir = leader % 3 + 1
    group.members[leader].transfer(heir)
    group.settle()
    assert group.members[heir].status().role == "leader"


def test_what_was_saved_makes_the_same_member_again() -> None:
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
    again = Member(leader.status().id, now=group.now, state=state, entries=log.values())
    assert again.status().last == leader.status().last
    assert again.status().term == leader.status().term
    assert again.entries(2, again.status().last) == leader.entries(2, leader.status().last)


def test_bad_input_is_said_to_be() -> None:
    member = Member(1, now=0, members=THREE)
    with pytest.raises(ValueError, match="no message"):
        member.step(0, b"GET / HTTP/1.1")
    with pytest.raises(IndexError, match="there are 2 to 1"):
        member.entries(1, 5)
    with pytest.raises(ValueError, match="an id is above 0"):
        Member(0, now=0)
    with pytest.raises(ValueError, match="the saved log has a gap"):
        Member(1, now=0, state=State(1, None, 1, 1, 1, THREE), entries=[Entry(5, 1, 0, b"")])
