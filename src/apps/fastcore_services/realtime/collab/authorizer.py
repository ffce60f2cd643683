"""Who may come into which room."""

import uuid
from collections.abc import Mapping
from urllib.parse import parse_qs

from fastcore_services.common.jwt.jws import CredentialError
from fastcore_services.realtime.collab.editor import BUSY, FORBIDDEN, LONG_NAME, MALFORMED, UNAUTHORIZED
from fastcore_services.realtime.config.collab import Collab
from fastcore_services.realtime.core import room_access
from fastcore_services.realtime.core.codes import Dismissed, Refused
from fastcore_services.realtime.core.room_access import Permit
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.webhooks import question

OVER = "the token has expired"


class Denied(ValueError):
    """He may not, and with this close code he is told."""

    def __init__(self, code: int, reason: str):
        super().__init__(reason)
        self.code = code


class Gate:
    def __init__(self, node: Node, settings: Collab):
        self._node, self._settings = node, settings

    def room(self, name: bytes) -> str:
        """The name if it can be one. Raises Denied."""
        if not 0 < len(name) <= self._settings.limits.room_bytes:
            raise Denied(LONG_NAME, f"a room's name has 1 to {self._settings.limits.room_bytes} bytes")
        try:
            return name.decode()
        except UnicodeDecodeError:
            raise Denied(MALFORMED, "the room's name is not UTF-8") from None

    def permit(self, room: str, query: str, headers: Mapping[str, str]) -> Permit:
        """query: of the handshake, with the token. headers: what webhooks want of it. Raises Denied."""
        token = parse_qs(query).get("token", [""])[0]
        permit = self._by_token(room, token) if token else Permit(self._settings.anonymous)
        if self._node.settings.webhooks.collab is not None:
            permit = self._ask(room, permit.user, headers)
        elif not token and not self._node.settings.anonymous:
            raise Denied(UNAUTHORIZED, "no token")
        if permit.access == "none":
            raise Denied(FORBIDDEN, "you may not enter this room")
        return permit

    def _by_token(self, room: str, token: str) -> Permit:
        if self._node.tokens is None:
            raise Denied(UNAUTHORIZED, "this server takes no tokens")
        try:
            return room_access.by_token(self._node.tokens.claims(token), room, self._settings.clients)
        except CredentialError as bad:
            raise Denied(UNAUTHORIZED, OVER if bad.reason == "expired" else "invalid token") from None
        except Refused:
            raise Denied(UNAUTHORIZED, OVER) from None
        except ValueError as error:
            raise Denied(UNAUTHORIZED, f"invalid token: {error}") from None

    def _ask(self, room: str, user: str, headers: Mapping[str, str]) -> Permit:
        about = {**question(str(uuid.uuid4()), room=room, user=user), "protocol": "yjs", "encoding": "binary"}
        try:
            return self._node.webhooks.may_edit(about, headers)
        except Refused as refused:
            raise Denied(BUSY if refused.error.temporary else FORBIDDEN, refused.error.message) from None
        except Dismissed as dismissed:
            raise Denied(FORBIDDEN, dismissed.farewell.reason) from None
