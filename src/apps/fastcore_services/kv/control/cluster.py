"""The control plane's part about the cluster. Any node can be asked: changes go on to the one that leads group 0."""

import time
from typing import TYPE_CHECKING

import falcon
import gevent
import msgspec
from msgspec import Struct

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.kv.cluster.bootstrap import BootstrapError, PeersMissingError
from fastcore_services.kv.cluster.metadata.commands import Command, Drain, Fail, Remove, Replicate, Resume
from fastcore_services.kv.cluster.metadata.state import Replicas
from fastcore_services.kv.cluster.runtime import Running
from fastcore_services.kv.cluster.view import ClusterView, view

if TYPE_CHECKING:
    from fastcore_services.kv.service import KvService


class Changed(Struct, frozen=True):
    epoch: int
    """Of the document that has the change."""


class Bootstrapped(Struct, frozen=True):
    cluster_id: str


class Wanted(Struct, frozen=True, forbid_unknown_fields=True):
    replicas: Replicas


class ChecksumGroups(Struct, frozen=True, forbid_unknown_fields=True):
    groups: list[int] | None = None
    """The default is all groups."""


class ChecksumsRequested(Struct, frozen=True):
    applied: dict[int, int]
    """By group: the last applied log index that this node knows of. The new checksums have higher indexes."""


REFUSALS = {
    404: "there is no such node",
    409: "it cannot be done now; the detail says why",
    503: "most nodes that keep the cluster's document cannot be reached: nobody knows whether it has happened",
}


class ClusterViews:
    def __init__(self, service: "KvService"):
        self._service = service
        self.endpoints = [
            Endpoint("/cluster", "Nodes, groups, and what is on its way.", self._show, schema=ClusterView),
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
            self._change("/cluster/nodes/{node}/drain", "Others get what this node has; it serves until then.", Drain),
            self._change("/cluster/nodes/{node}/resume", "It is to have its share after all.", Resume),
            self._change("/cluster/nodes/{node}/fail", "It will not return: others get what it had now.", Fail),
            self._change("/cluster/nodes/{node}/remove", "Forget a node that has nothing left.", Remove),
            Endpoint(
                "/cluster/replicas",
                "How many nodes are to keep each key.",
                self._replicate,
                method="POST",
                schema=Changed,
                body=Wanted,
                errors=REFUSALS,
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
        def answer(req: falcon.Request, resp: falcon.Response, node: str) -> None:
            known = self._running().agent.cluster
            if not node.isdecimal() or known is None or int(node) not in known.nodes:
                raise falcon.HTTPNotFound(description=f"there is no node {node}")
            if kind is Remove:
                self._check_empty(int(node))
            self._ask(resp, kind(int(node)))

        return Endpoint(path, summary, answer, method="POST", schema=Changed, errors=REFUSALS)

    def _check_empty(self, number: int) -> None:
        """The document knows of groups alone. Whether a node has available keys, only that node can say."""
        [state] = [node.state for node in self._view().nodes if node.id == number]
        if state not in ("drained", "failed"):
            do = "give it up if it will not return" if state == "silent" else "drain it, and wait until it has nothing"
            raise falcon.HTTPConflict(description=f"node {number} is {state}, and may have keys that others lack: {do}")

    def _view(self) -> ClusterView:
        running = self._running()
        return view(running.agent, running.members, time.monotonic())

    def _show(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.data = msgspec.json.encode(self._view())
        resp.content_type = falcon.MEDIA_JSON

    def _bootstrap(self, req: falcon.Request, resp: falcon.Response) -> None:
        try:
            resp.media = {"cluster_id": self._running().bootstrap()}
        except PeersMissingError as error:
            raise falcon.HTTPServiceUnavailable(description=str(error)) from None
        except BootstrapError as error:
            raise falcon.HTTPConflict(description=str(error)) from None

    def _replicate(self, req: falcon.Request, resp: falcon.Response) -> None:
        try:
            wanted = msgspec.json.decode(req.bounded_stream.read(), type=Wanted)
        except msgspec.DecodeError as error:
            raise falcon.HTTPBadRequest(description=str(error)) from None
        self._ask(resp, Replicate(wanted.replicas))

    def _start_checksums(self, req: falcon.Request, resp: falcon.Response) -> None:
        try:
            groups = msgspec.json.decode(req.bounded_stream.read() or b"{}", type=ChecksumGroups).groups
        except msgspec.DecodeError as error:
            raise falcon.HTTPBadRequest(description=str(error)) from None
        agent = self._running().agent
        if agent.cluster is None or agent.trouble():
            raise falcon.HTTPServiceUnavailable(description=agent.trouble())
        numbers = set(agent.cluster.groups if groups is None else groups)
        if unknown := numbers - agent.cluster.groups.keys():
            raise falcon.HTTPNotFound(description=f"there is no group {min(unknown)}")
        words = agent.heard.words(time.monotonic()).values()
        applied = {i: max((w.copies[i].decided for w in words if i in w.copies), default=0) for i in numbers}
        agent.request_checksums(numbers)
        resp.data, resp.content_type = msgspec.json.encode(ChecksumsRequested(applied)), falcon.MEDIA_JSON

    def _running(self) -> Running:
        if self._service.cluster is None:
            raise falcon.HTTPServiceUnavailable(description="no node runs in this process")
        return self._service.cluster

    def _ask(self, resp: falcon.Response, command: Command) -> None:
        try:
            epoch, refused = self._running().ask(command)
        except gevent.Timeout:
            epoch, refused = 0, ""
        if not epoch:
            raise falcon.HTTPServiceUnavailable(description=refused or "no answer: it may have happened, or not")
        if refused:
            raise falcon.HTTPConflict(description=refused)
        resp.media = {"epoch": epoch}
