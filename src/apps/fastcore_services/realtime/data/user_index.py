"""The sessions of one worker by user."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from fastcore_services.realtime.data.session import Session


class UserIndex:
    """Maps user IDs to sessions. To save memory, a set is allocated only for the few users with several sessions."""

    def __init__(self) -> None:
        self._sessions: dict[str, Session | set[Session]] = {}

    def __len__(self) -> int:
        return len(self._sessions)

    def add(self, session: Session) -> None:
        known = self._sessions.setdefault(session.user, session)
        if isinstance(known, set):
            known.add(session)
        elif known is not session:
            self._sessions[session.user] = {known, session}

    def remove(self, session: Session) -> None:
        """Remove the session, if it is present. A user's value is a single session, or a set of several."""
        known = self._sessions.get(session.user)
        if isinstance(known, set):
            known.discard(session)
            if not known:
                del self._sessions[session.user]
        elif known is session:
            del self._sessions[session.user]

    def of(self, user: str) -> Iterable[Session]:
        """Return a snapshot of the user's sessions, so that the caller can close them while iterating."""
        known = self._sessions.get(user)
        if isinstance(known, set):
            return tuple(known)
        return () if known is None else (known,)
