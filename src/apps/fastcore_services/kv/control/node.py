"""The endpoints for this node's slow log and clients."""

import re
from datetime import UTC, datetime
from typing import Any

import falcon
import msgspec
from msgspec import Struct

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.kv.control.local_client import NAME, LocalCommandError, execute
from fastcore_services.kv.control.state import ServiceState

CLIENTS_MAX = 10_000
"""With more clients than this, listing them is refused because it would block the server for too long."""
RESULTS_MAX = 100


class SlowlogEntry(Struct, frozen=True):
    id: int
    at: str
    seconds: float
    command: list[str]
    """The command and its arguments, truncated as in SLOWLOG."""
    address: str
    name: str


class Client(Struct, frozen=True):
    id: int
    address: str
    name: str
    age: int
    """Seconds since the client connected. `idle` is also in seconds."""
    idle: int
    output_bytes: int
    """The size of the client's output buffer."""
    command: str
    """The client's last command."""
    library: str


UNAVAILABLE = {503: "the node did not respond"}


class NodeViews:
    """The endpoints that inspect this node."""

    def __init__(self, service: ServiceState):
        self._service = service
        self.endpoints = [
            Endpoint(
                "/slowlog",
                "List the most recent slow commands.",
                self._slowlog,
                schema=list[SlowlogEntry],
                errors=UNAVAILABLE,
            ),
            Endpoint(
                "/clients",
                f"List up to {RESULTS_MAX} clients, ordered by output buffer size and then by most recent activity.",
                self._clients,
                schema=list[Client],
                errors=UNAVAILABLE | {409: f"there are more than {CLIENTS_MAX} clients"},
            ),
            Endpoint(
                "/clients/{client}",
                "Close a connection.",
                self._close,
                method="DELETE",
                responses={204: "the connection was closed"},
                errors=UNAVAILABLE | {404: "there is no such client"},
            ),
        ]

    def _slowlog(self, req: falcon.Request, resp: falcon.Response) -> None:
        entries = []
        for number, at, microseconds, command, address, name in self._execute("SLOWLOG", "GET", RESULTS_MAX):
            started = datetime.fromtimestamp(at, UTC).isoformat()
            entries.append(SlowlogEntry(number, started, microseconds / 1e6, command, address, name))
        send_json(resp, entries)

    def _clients(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Respond with the clients that have the most unsent output, except for this request's own connection."""
        if self._service.node is not None and self._service.node.stats()["clients"] > CLIENTS_MAX:
            raise falcon.HTTPConflict(
                description=f"the admin API cannot list more than {CLIENTS_MAX} clients; use CLIENT LIST from a Redis "
                "client instead"
            )
        lines = self._execute("CLIENT", "LIST").splitlines()
        clients = [client for client in map(_parse_client, lines) if client.name != NAME]
        clients.sort(key=lambda client: (-client.output_bytes, client.idle, client.id))
        send_json(resp, clients[:RESULTS_MAX])

    def _close(self, req: falcon.Request, resp: falcon.Response, client: str) -> None:
        if not re.fullmatch("[1-9][0-9]{0,17}", client) or not self._execute("CLIENT", "KILL", "ID", client):
            raise falcon.HTTPNotFound(description=f"no client with ID {client} is connected to this node")

    def _execute(self, *command: str | int) -> Any:
        try:
            return execute(self._service, *command)
        except LocalCommandError as error:
            raise falcon.HTTPServiceUnavailable(description=str(error)) from None


def _parse_client(line: str) -> Client:
    """Parse one line of CLIENT LIST, which has the form `name=value name=value ...`."""
    fields = {}
    for field in line.split(" "):
        name, _, value = field.partition("=")
        fields[name] = value
    return Client(
        id=int(fields["id"]),
        address=fields["addr"],
        name=fields["name"],
        age=int(fields["age"]),
        idle=int(fields["idle"]),
        output_bytes=int(fields["omem"]),
        command=fields["cmd"],
        library=f"{fields['lib-name']} {fields['lib-ver']}".strip(),
    )


def send_json(resp: falcon.Response, found: Any) -> None:
    """Set the response body to `found`, encoded as JSON. It may contain msgspec structs."""
    resp.data = msgspec.json.encode(found)
    resp.content_type = falcon.MEDIA_JSON
