"""The control plane's part about this node: what is wrong, slow commands, and clients."""

import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import falcon
import msgspec
from msgspec import Struct

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.kv.cluster.view import view
from fastcore_services.kv.control import diagnostics
from fastcore_services.kv.control.diagnostics import Trouble
from fastcore_services.kv.control.local_client import NAME, Unanswered, ask

if TYPE_CHECKING:
    from fastcore_services.kv.service import KvService

CLIENTS_MAX = 10_000
"""More are not listed: it would hold up the others."""
SHOWN = 100


class Slow(Struct, frozen=True):
    id: int
    at: str
    seconds: float
    command: list[str]
    """Shortened as SLOWLOG has it."""
    address: str
    name: str


class Client(Struct, frozen=True):
    id: int
    address: str
    name: str
    age: int
    """Seconds, as `idle`."""
    idle: int
    waiting: int
    """Bytes that it has not read yet."""
    command: str
    """The last one."""
    library: str


AWAY = {503: "the node does not answer"}


class NodeViews:
    def __init__(self, service: "KvService"):
        self._service = service
        self.endpoints = [
            Endpoint("/trouble", "What is wrong, and what to do about it.", self._trouble, schema=list[Trouble]),
            Endpoint("/slow", "The last commands that took long.", self._slow, schema=list[Slow], errors=AWAY),
            Endpoint(
                "/clients",
                f"Connections; {SHOWN} of them, first those that read too slowly, then those that were heard last.",
                self._clients,
                schema=list[Client],
                errors=AWAY | {409: f"there are more than {CLIENTS_MAX}"},
            ),
            Endpoint(
                "/clients/{client}",
                "Close a connection.",
                self._close,
                method="DELETE",
                responses={204: "it is closed"},
                errors=AWAY | {404: "there is no such client"},
            ),
        ]

    def _trouble(self, req: falcon.Request, resp: falcon.Response) -> None:
        service, found = self._service, list[Trouble]()
        if service.cluster is not None:
            found += diagnostics.of_cluster(view(service.cluster.agent, service.cluster.members, time.monotonic()))
        if service.node is not None:
            found += diagnostics.of_node(service.node.stats(), service.settings.limits.memory)
        _answer(resp, found)

    def _slow(self, req: falcon.Request, resp: falcon.Response) -> None:
        _answer(
            resp,
            [
                Slow(number, datetime.fromtimestamp(at, UTC).isoformat(), took / 1e6, command, address, name)
                for number, at, took, command, address, name in self._ask("SLOWLOG", "GET", SHOWN)
            ],
        )

    def _clients(self, req: falcon.Request, resp: falcon.Response) -> None:
        if self._service.node is not None and self._service.node.stats()["clients"] > CLIENTS_MAX:
            raise falcon.HTTPConflict(description=f"more than {CLIENTS_MAX} clients: CLIENT LIST has them")
        clients = [one for line in self._ask("CLIENT", "LIST").splitlines() if (one := _client(line)).name != NAME]
        clients.sort(key=lambda client: (-client.waiting, client.idle, client.id))
        _answer(resp, clients[:SHOWN])

    def _close(self, req: falcon.Request, resp: falcon.Response, client: str) -> None:
        if not client.isdecimal() or not self._ask("CLIENT", "KILL", "ID", client):
            raise falcon.HTTPNotFound(description=f"there is no client {client}")
        resp.status = falcon.HTTP_204

    def _ask(self, *command: str | int) -> Any:
        try:
            return ask(self._service.settings, *command)
        except Unanswered as error:
            raise falcon.HTTPServiceUnavailable(description=str(error)) from None


def _client(line: str) -> Client:
    has = dict(word.partition("=")[::2] for word in line.split(" "))
    return Client(
        int(has["id"]),
        has["addr"],
        has["name"],
        int(has["age"]),
        int(has["idle"]),
        int(has["omem"]),
        has["cmd"],
        f"{has['lib-name']} {has['lib-ver']}".strip(),
    )


def _answer(resp: falcon.Response, found: Any) -> None:
    resp.data, resp.content_type = msgspec.json.encode(found), falcon.MEDIA_JSON
