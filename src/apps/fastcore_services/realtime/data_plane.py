"""What clients and your backend reach: WebSocket connections, and the API."""

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs

from fastcore_services.realtime.api import create_app
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.data.session import Session
from fastcore_services.realtime.data.upgrade import Door, TurnedAway

if TYPE_CHECKING:
    from fastcore_services.realtime.collab.room_manager import Rooms

CONNECTION = "/connection/websocket"
COLLAB = "/collab/"


class Front:
    """The WSGI callable of the listeners that are not the control plane's."""

    def __init__(self, node: Node, door: Door, rooms: "Rooms | None" = None):
        """rooms: of live collaboration, where that is on."""
        self._node, self._door, self._rooms = node, door, rooms
        self._api = create_app(node, rooms)
        self._passed_on = {f"HTTP_{name.upper().replace('-', '_')}": name for name in node.webhooks.headers}

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        path = environ["PATH_INFO"]
        is_editor = self._rooms is not None and path.startswith(COLLAB)
        if path != CONNECTION and not is_editor:
            answer: Iterable[bytes] = self._api(environ, start_response)
            return answer
        headers = {name: environ[key] for key, name in self._passed_on.items() if key in environ}
        try:
            if self._rooms is not None and is_editor:
                self._rooms.connect(environ, path.removeprefix(COLLAB), headers)
            else:
                self._connect(environ, headers)
        except TurnedAway as refused:
            start_response(refused.status, [("Content-Type", "text/plain; charset=utf-8"), *refused.headers])
            return [f"{refused}\n".encode()]
        return []

    def _connect(self, environ: dict[str, Any], headers: Mapping[str, str]) -> None:
        node, query = self._node, parse_qs(environ["QUERY_STRING"])
        if "protobuf" in (*query.get("cf_protocol", ()), *query.get("format", ())):
            raise TurnedAway("400 Bad Request", "this server speaks JSON, not Protobuf")
        has_frames = query.get("cf_ws_frame_ping_pong") == ["true"]
        session = Session(node, headers, 0 if has_frames else node.ping)
        manner = node.frame_manner if has_frames else node.manner
        self._door.let_in(environ, session, manner, protocols=("centrifuge-json",))
        node.expect(session)
