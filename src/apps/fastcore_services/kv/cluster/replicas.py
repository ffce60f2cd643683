"""Keeps this node's replicas in line with the cluster metadata."""

import errno
import logging
from collections.abc import Collection, Mapping

from fastcore_services.kv.cluster.host import GroupState, Host
from fastcore_services.kv.cluster.messages import LeaderStatus, ReplicaStatus
from fastcore_services.kv.cluster.metadata.state import Cluster, Group

log = logging.getLogger("fastcore.kv.cluster")

LOG_GAP = "the log does not continue from the snapshot; stop the node and run `fastcore kv repair` with its settings"


class ReplicaManager:
    """Opens, deletes and reconfigures the Raft groups of one node."""

    def __init__(self, host: Host, me: int):
        self._host = host
        self._me = me
        self._routed_cluster: Cluster | None = None
        self._confirmed: dict[int, tuple[int, int]] = {}
        self.unconfirmed: dict[int, int] = {}
        """Maps group number to Raft term for each group whose membership change is waiting for up-to-date metadata.

        A newly elected leader may have older cluster metadata than the previous leader, and acting on it could undo a
        membership change. The caller must therefore fetch the latest metadata version number and pass it to `confirm`.
        """

    def confirm(self, unconfirmed: Mapping[int, int], epoch: int) -> None:
        """Allow this node to change the members of the given Raft groups once its metadata reaches version `epoch`.

        A newly elected leader may have stale cluster metadata, so it first asks the metadata leader for the latest
        version number. Call this with the response.

        Args:
            unconfirmed: {group number: Raft term} for the groups that were waiting when the request was sent.
            epoch: The version number in the response.
        """
        self._confirmed |= {number: (term, epoch) for number, term in unconfirmed.items()}

    def reconcile(
        self, cluster: Cluster, closed: Collection[int] = ()
    ) -> tuple[dict[int, ReplicaStatus], dict[int, LeaderStatus]]:
        """Open, delete and reconfigure this node's Raft groups to match the cluster metadata.

        Args:
            closed: Groups that must not be opened yet.

        Returns:
            The status of each local replica, and the status of each group that this node leads, both by group number.
        """
        local = {member["number"]: member for member in self._host.groups()}
        for number in self._host.stored_groups:
            if not self._is_member(cluster, number):
                self._host.drop_group(number)
        local = {number: member for number, member in local.items() if self._is_member(cluster, number)}
        for number, group in cluster.groups.items():
            if number not in local and self._is_member(cluster, number) and number not in closed:
                self._open(number, group)
        if cluster is not self._routed_cluster:  # The slot map needs an update only if the metadata has changed.
            self._routed_cluster = cluster
            self._host.set_slot_map(
                [
                    (group_number, *group.slots, group.voters)
                    for group_number, group in cluster.groups.items()
                    if group.slots
                ]
            )
        self.unconfirmed = {}  # `_reconcile_members` fills it again.
        led_groups = {
            number: self._reconcile_members(cluster, number, member)
            for number, member in local.items()
            if member["leader"] == self._me
        }
        replicas = {
            group_number: ReplicaStatus(
                commit_index=member["commit_index"],
                keys=member["keys"],
                bytes=member["bytes"],
                leader=member["leader"],
                checksum_index=member["checksum_index"],
                checksum=member["checksum"],
            )
            for group_number, member in local.items()
        }
        return replicas, led_groups

    def _is_member(self, cluster: Cluster, number: int) -> bool:
        group = cluster.groups.get(number)
        return group is not None and self._me in group.members and self._me not in group.excluded

    def _open(self, number: int, group: Group) -> None:
        """Open this node's replica of a group, with its skipped entries and excluded members. Errors are logged."""
        try:
            for index, term in group.skipped:
                self._host.skip_entry(number, index, term)
            # Only a new group starts with its voters. A replica that is added later learns them from the leader.
            is_new_group = group.version == 0
            self._host.open_group(number, group.voters if is_new_group else ())
            for node in set(group.excluded).intersection(group.members):
                self._host.exclude_member(number, node)
        except OSError as error:
            reason = LOG_GAP if error.errno == errno.EINVAL else error.strerror or error
            log.error("cannot open this node's replica of group %d: %s", number, reason)

    def _reconcile_members(self, cluster: Cluster, number: int, member: GroupState) -> LeaderStatus:
        """As the leader of group `number`, move its Raft membership towards the metadata, and return its status."""
        group = cluster.groups[number]
        term = member["term"]
        voters = {node for node, role in member["members"].items() if role == "voter"}
        learners = {node for node, role in member["members"].items() if role == "learner"}
        is_done = not member["changing"] and (voters, learners) == (set(group.voters), set(group.learners))
        if not is_done and not member["changing"]:
            # Act only on metadata that was confirmed to be current during this term. See `unconfirmed`.
            confirmed_term, epoch = self._confirmed.get(number, (0, 0))
            if confirmed_term != term:
                self.unconfirmed[number] = term
            elif epoch <= cluster.epoch:
                self._change_members(number, group)
        # Until Raft has the members that the metadata lists, report the previous version, so that the planner waits.
        applied_version = group.version if is_done else group.version - 1
        return LeaderStatus(term, applied_version, tuple(member["up"]), tuple(member["ready"]), tuple(sorted(voters)))

    def _change_members(self, number: int, group: Group) -> None:
        try:
            self._host.change_members(number, group.voters, group.learners)
        except BlockingIOError:
            # Another membership change is in progress, or this node is no longer the leader. The next `reconcile` call
            # retries the change if it is still needed.
            pass
        except ValueError as error:
            log.error("group %d: cannot change the Raft membership: %s", number, error)
