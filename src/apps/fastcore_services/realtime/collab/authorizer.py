"""Authorization of editors for collaboration rooms, by token or webhook."""

import uuid
from collections.abc import Mapping
from urllib.parse import parse_qs

from fastcore._internal.jwt import CredentialError
from fastcore_services.realtime.collab.editor import BUSY, FORBIDDEN, LONG_NAME, MALFORMED, UNAUTHORIZED
from fastcore_services.realtime.config.collab import Collab
from fastcore_services.realtime.core import room_access
from fastcore_services.realtime.core.codes import TOKEN_EXPIRED, CommandError, DisconnectError
from fastcore_services.realtime.core.room_access import Permit
from fastcore_services.realtime.data.node import Node

EXPIRED_REASON = "the token has expired"

ROOM_BYTES_MAX = 255


class AccessDeniedError(ValueError):
    """An editor was denied access to a room. `code` is the WebSocket close code.

    `detail` is the specific cause and `user` the editor's user ID, if known. Both go only to the refusal log.
    """

    def __init__(self, code: int, reason: str, detail: str = "", user: str = ""):
        super().__init__(reason)
        self.code = code
        self.detail = detail or reason
        self.user = user


class Authorizer:
    """Validates room names and decides whether an editor may read or write a room."""

    def __init__(self, node: Node, settings: Collab):
        self._node = node
        self._settings = settings

    def parse_room_name(self, name: bytes) -> str:
        """Validate and decode a room name. Raises AccessDeniedError if it is empty, too long or not UTF-8."""
        if not 0 < len(name) <= ROOM_BYTES_MAX:
            raise AccessDeniedError(LONG_NAME, f"the room name must be 1 to {ROOM_BYTES_MAX} bytes long")
        try:
            return name.decode()
        except UnicodeDecodeError:
            raise AccessDeniedError(MALFORMED, "the room name must be valid UTF-8") from None

    def authorize(self, room: str, query: str, headers: Mapping[str, str], address: str) -> Permit:
        """Return an editor's permission for `room`.

        Args:
            query: The handshake's query string, which may contain `token`.
            headers: The handshake headers to forward to the collab webhook.
            address: The editor's IP address.

        Raises:
            AccessDeniedError: The token is missing or invalid, or the editor has no access to the room.
        """
        token = parse_qs(query).get("token", [""])[0]
        permit = self._check_token(room, token) if token else Permit(self._settings.anonymous)
        if self._node.settings.webhooks.collab is not None:
            granted = self._call_webhook(room, permit.user, headers, address)
            # The token has identified the user to the webhook, so the access must not outlast it.
            finite_expiries = [expiry for expiry in (granted.expires, permit.expires) if expiry]  # 0 means never.
            permit = granted._replace(expires=min(finite_expiries, default=0))
        elif not token and not self._node.settings.anonymous:
            raise AccessDeniedError(UNAUTHORIZED, "a token is required in the URL's `token` parameter")
        if permit.access == "none":
            setting = "collab.clients" if permit.user else "collab.anonymous"
            granted_by = f"the token's collab claim or {setting}" if token else setting
            source = granted_by if self._node.settings.webhooks.collab is None else "the collab webhook"
            detail = f"{source} must grant access to the room"
            raise AccessDeniedError(FORBIDDEN, "access to this room is denied", detail, permit.user)
        return permit

    def _check_token(self, room: str, token: str) -> Permit:
        """Return the access that `token` grants to `room`. Raises AccessDeniedError with the editor's close code."""
        if self._node.tokens is None:
            raise AccessDeniedError(UNAUTHORIZED, "token authentication is not configured on this server")
        try:
            claims = self._node.tokens.claims(token)
            return room_access.from_token(claims, room, self._settings.clients, self._settings.anonymous)
        except CredentialError as error:
            reason = EXPIRED_REASON if error.reason == "expired" else "invalid token"
            raise AccessDeniedError(UNAUTHORIZED, reason, f"invalid token: {error}") from None
        except CommandError as rejection:
            if rejection.error.temporary:
                raise AccessDeniedError(BUSY, "the token cannot be verified yet", rejection.detail) from None
            raise AccessDeniedError(UNAUTHORIZED, EXPIRED_REASON, rejection.detail) from None
        except ValueError as error:
            raise AccessDeniedError(UNAUTHORIZED, f"invalid token: {error}") from None

    def _call_webhook(self, room: str, user: str, headers: Mapping[str, str], address: str) -> Permit:
        """Ask the collab webhook for a permit. Raises AccessDeniedError, with BUSY if a retry may succeed."""
        try:
            return self._node.webhooks.authorize_editor(str(uuid.uuid4()), room, user, headers, address)
        except CommandError as rejection:
            # BUSY is for temporary errors. Of the others, only an expired token counts as UNAUTHORIZED.
            final_code = UNAUTHORIZED if rejection.error.code == TOKEN_EXPIRED.code else FORBIDDEN
            code = BUSY if rejection.error.temporary else final_code
            raise AccessDeniedError(code, rejection.error.message, rejection.detail, user) from None
        except DisconnectError as error:
            code = FORBIDDEN if error.close_reason.is_final else BUSY
            raise AccessDeniedError(code, error.close_reason.reason, error.detail, user) from None
