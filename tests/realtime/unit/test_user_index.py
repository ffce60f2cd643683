"""The index of sessions by user, compared with a simple model."""

from types import SimpleNamespace
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from fastcore_services.realtime.data.user_index import UserIndex


@given(st.lists(st.integers(0, 5)))
def test_index_returns_each_users_sessions_after_random_adds_and_removes(numbers: list[int]) -> None:
    """Each number toggles one session in the index. Three sessions share each user."""
    sessions: list[Any] = [SessionLike(user=f"user {number // 3}") for number in range(6)]
    users = UserIndex()
    added = set[Any]()
    for number in numbers:
        session = sessions[number]
        if session in added:
            users.remove(session)
        else:
            users.add(session)
        added ^= {session}
        # Removing an unknown session has no effect.
        users.remove(SessionLike(user=session.user))  # type: ignore[arg-type]
        assert len(users) == len({session.user for session in added})
        for user in ("user 0", "user 1", "nobody"):
            assert set(users.of(user)) == {session for session in added if session.user == user}


class SessionLike(SimpleNamespace):
    __hash__ = object.__hash__
    __eq__ = object.__eq__
