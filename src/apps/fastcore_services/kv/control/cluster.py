"""The `/cluster` endpoints. Every node serves them, and forwards changes to the leader of group 0."""

import time

import falcon
import gevent
from msgspec import Struct

from fastcore_services.common.control.inputs import decode_body, read_body
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.kv.cluster.bootstrap import BootstrapError, PeersMissingError
from fastcore_services.kv.cluster.metadata.commands import Command, Drain, Fail, Remove, Replicate, Resume
from fastcore_services.kv.cluster.metadata.state import Replicas
from fastcore_services.kv.cluster.runtime import ClusterRuntime
from fastcore_services.kv.cluster.view import ClusterView, explain_lack_of_room
from fastcore_services.kv.control.node import send_json
from fastcore_services.kv.control.state import ServiceState


class Changed(Struct, frozen=True):
    epoch: int
    """The epoch of the cluster metadata that includes the change."""


class Bootstrapped(Struct, frozen=True):
    cluster_id: str


class ReplicaCount(Struct, frozen=True, forbid_unknown_fields=True):
    replicas: Replicas


class ChecksumGroups(Struct, frozen=True, forbid_unknown_fields=True):
    groups: list[int] | None = None
    """The numbers of the Raft groups to checksum. The default is all groups."""


class ChecksumsRequested(Struct, frozen=True):
    applied: dict[int, int]
    """The highest known log index of each Raft group at the time of the request. Checksums at higher indexes are
    new.
    """


CHANGE_ERRORS = {
    404: "there is no such node",
    409: "the cluster's current state does not allow the change; `detail` gives the reason",
    503: "the metadata group has no quorum; the change may or may not have been applied",
}


class ClusterViews:
    """The endpoints that show and change the cluster."""

    def __init__(self, service: ServiceState):
        self._service = service
        self.endpoints = [
            Endpoint("/cluster", "Show the nodes, groups and pending replica moves.", self._show, schema=ClusterView),
            Endpoint(
                "/cluster/bootstrap",
                "Create a new cluster from the nodes in `peers`. This is needed once.",
                self._bootstrap,
                method="POST",
                schema=Bootstrapped,
                errors={
                    409: "the cluster exists already, or the nodes' settings differ",
                    503: "a node in `peers` is not reachable yet",
                },
            ),
            self._change("/cluster/nodes/{node}/drain", "Move all data off a node, which serves meanwhile.", Drain),
            self._change("/cluster/nodes/{node}/resume", "Cancel the draining of a node.", Resume),
            self._change("/cluster/nodes/{node}/fail", "Mark a node as failed and rebuild its replicas now.", Fail),
            self._change("/cluster/nodes/{node}/remove", "Remove a drained or failed node from the cluster.", Remove),
            Endpoint(
                "/cluster/replicas",
                "Set the number of replicas of each key.",
                self._replicate,
                method="POST",
                schema=Changed,
                body=ReplicaCount,
                errors=CHANGE_ERRORS,
            ),
            Endpoint(
                "/cluster/checksums",
                "Start checksums of all replicas. The results appear in `/cluster`.",
                self._start_checksums,
                method="POST",
                schema=ChecksumsRequested,
                body=ChecksumGroups,
                errors={404: "there is no such group", 503: "this node is not part of a cluster"},
            ),
        ]

    def _change(self, path: str, summary: str, kind: type[Drain | Resume | Fail | Remove]) -> Endpoint:
        """Return a POST endpoint that submits the command `kind` for the node whose ID is in the path."""

        def handle(req: falcon.Request, resp: falcon.Response, node: str) -> None:
            known = self._runtime().agent.cluster
            if known is None or node not in map(str, known.nodes):
                raise falcon.HTTPNotFound(description=f"there is no node {node} in the cluster")
            if kind is Remove:
                self._check_empty(int(node))
            if kind is Drain:
                self._check_room(int(node))
            self._submit(resp, kind(int(node)))

        return Endpoint(path, summary, handle, method="POST", schema=Changed, errors=CHANGE_ERRORS)

    def _check_empty(self, number: int) -> None:
        """Raise HTTP 409 unless node `number` is drained or failed, so that removing it does not discard live data.

        Having no Raft replicas is not enough, because the node may still store leaderless keys.
        """
        [state] = [node.state for node in self._runtime().view(simulate_losses=False).nodes if node.id == number]
        if state not in ("drained", "failed"):
            advice = (
                "mark it as failed if it will not return"
                if state == "down"
                else "drain it and wait until it is drained"
            )
            raise falcon.HTTPConflict(
                description=f"node {number} is {state}, and may have keys that others lack: {advice}"
            )

    def _check_room(self, number: int) -> None:
        """Raise HTTP 409 unless the other nodes have room for the replicas of node `number`."""
        reason = explain_lack_of_room(self._runtime().view(), number)
        if reason:
            raise falcon.HTTPConflict(description=f"cannot drain node {number}: {reason}")

    def _show(self, req: falcon.Request, resp: falcon.Response) -> None:
        send_json(resp, self._runtime().view())

    def _bootstrap(self, req: falcon.Request, resp: falcon.Response) -> None:
        try:
            resp.media = {"cluster_id": self._runtime().bootstrap()}
        except PeersMissingError as error:
            raise falcon.HTTPServiceUnavailable(description=str(error)) from None
        except BootstrapError as error:
            raise falcon.HTTPConflict(description=str(error)) from None

    def _replicate(self, req: falcon.Request, resp: falcon.Response) -> None:
        self._submit(resp, Replicate(decode_body(req, ReplicaCount).replicas))

    def _start_checksums(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Request checksums, and respond with each group's log index, by which the client recognizes new ones."""
        groups = decode_body(req, ChecksumGroups).groups if read_body(req) else None
        agent = self._runtime().agent
        if agent.cluster is None or agent.membership_error():
            raise falcon.HTTPServiceUnavailable(description=agent.membership_error())
        numbers = set(agent.cluster.groups if groups is None else groups)
        if unknown := numbers - agent.cluster.groups.keys():
            raise falcon.HTTPNotFound(description=f"there is no group {min(unknown)} in the cluster")
        statuses = agent.status_table.statuses(time.monotonic()).values()
        applied = {}
        for number in numbers:
            indexes = [status.replicas[number].commit_index for status in statuses if number in status.replicas]
            applied[number] = max(indexes, default=0)
        agent.request_checksums(numbers)
        send_json(resp, ChecksumsRequested(applied))

    def _runtime(self) -> ClusterRuntime:
        if self._service.cluster is None:
            raise falcon.HTTPServiceUnavailable(
                description="the key-value node has not started in this worker process; try again when it is ready"
            )
        return self._service.cluster

    def _submit(self, resp: falcon.Response, command: Command) -> None:
        """Submit `command`, and respond with the new epoch. Raise 409 if it is rejected, or 503 without a result."""
        try:
            epoch, rejection = self._runtime().submit(command)
        except gevent.Timeout:
            epoch = 0
            rejection = ""
        if not epoch:  # The epoch 0 means that the outcome is unknown.
            raise falcon.HTTPServiceUnavailable(
                description=rejection or "the request timed out; the change may or may not have been applied"
            )
        if rejection:
            raise falcon.HTTPConflict(description=rejection)
        resp.media = {"epoch": epoch}
