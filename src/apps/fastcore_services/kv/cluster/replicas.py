"""The groups of which this node has copies, kept as the document orders (state.py)."""

import errno
import logging
from collections.abc import Collection, Mapping

from fastcore_services.kv.cluster.host import Host, Member
from fastcore_services.kv.cluster.messages import Copy, Lead
from fastcore_services.kv.cluster.metadata.state import Cluster, Group

log = logging.getLogger("fastcore.kv.cluster")

LOG_GAP = "the log does not continue from the snapshot; stop the node and run `fastcore kv repair` with its settings"


class Copies:
    def __init__(self, host: Host, me: int):
        self._host, self._me = host, me
        self._placed: Cluster | None = None
        self._sure: dict[int, tuple[int, int]] = {}
        self.unsure: dict[int, int] = {}
        """Groups that this node leads and that have other members than its document says, with the term. Who has just
        begun to lead may have missed a document that his predecessor has followed, and must not undo it: members are
        changed only on a document that was the latest after the election. Ask for it, then call `assure`."""

    def assure(self, unsure: Mapping[int, int], epoch: int) -> None:
        """unsure: as it was before the question. epoch: of the answer."""
        self._sure |= {number: (term, epoch) for number, term in unsure.items()}

    def follow(self, cluster: Cluster, closed: Collection[int] = ()) -> tuple[dict[int, Copy], dict[int, Lead]]:
        """Open, drop and reconfigure groups as the metadata requires, and return the replicas and the led groups.

        Args:
            closed: Groups that must not be opened yet.
        """
        here = {member["number"]: member for member in self._host.groups()}
        for number in self._host.kept:
            if not self._is_named(cluster, number):
                self._host.drop_group(number)
        here = {number: member for number, member in here.items() if self._is_named(cluster, number)}
        for number, group in cluster.groups.items():
            if number not in here and self._is_named(cluster, number) and number not in closed:
                self._open(number, group)
        if cluster is not self._placed:
            self._placed = cluster
            self._host.place([(i, *group.slots, group.voters) for i, group in cluster.groups.items() if group.slots])
        self.unsure = {}
        leads = {
            number: self._lead(cluster, number, member)
            for number, member in here.items()
            if member["leader"] == self._me
        }
        copies = {
            i: Copy(one["decided"], one["keys"], one["bytes"], one["leader"], one["checksum_index"], one["checksum"])
            for i, one in here.items()
        }
        return copies, leads

    def _is_named(self, cluster: Cluster, number: int) -> bool:
        group = cluster.groups.get(number)
        return group is not None and self._me in group.members and self._me not in group.excluded

    def _open(self, number: int, group: Group) -> None:
        try:
            for index, term in group.skipped:
                self._host.skip_entry(number, index, term)
            self._host.open_group(number, group.voters if group.version == 0 else ())
            for node in set(group.excluded).intersection(group.members):
                self._host.exclude_member(number, node)
        except OSError as error:
            log.error("group %d: %s", number, LOG_GAP if error.errno == errno.EINVAL else error.strerror or error)

    def _lead(self, cluster: Cluster, number: int, member: Member) -> Lead:
        group, term = cluster.groups[number], member["term"]
        voters, learners = (
            {node for node, role in member["members"].items() if role == wanted} for wanted in ("voter", "learner")
        )
        is_done = not member["changing"] and (voters, learners) == (set(group.voters), set(group.learners))
        if not is_done and not member["changing"]:
            sure_term, epoch = self._sure.get(number, (0, 0))
            if sure_term != term:
                self.unsure[number] = term
            elif epoch <= cluster.epoch:
                self._change(number, group)
        return Lead(
            term, group.version - (not is_done), tuple(member["up"]), tuple(member["ready"]), tuple(sorted(voters))
        )

    def _change(self, number: int, group: Group) -> None:
        try:
            self._host.change(number, group.voters, group.learners)
        except BlockingIOError:
            pass  # not now: the next turn tries again
        except ValueError as error:
            log.error("group %d: %s", number, error)
