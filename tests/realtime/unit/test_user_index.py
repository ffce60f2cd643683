"""Sessions by user, beside a dictionary of sets."""

from types import SimpleNamespace
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from fastcore_services.realtime.data.user_index import Users


@given(st.lists(st.integers(0, 5)))
def test_who_comes_and_goes(numbers: list[int]) -> None:
    """Each number is a session, which comes and the next time goes; some have one user."""
    sessions: list[Any] = [SessionLike(user=f"user {number // 3}") for number in range(6)]
    users, there = Users(), set[Any]()
    for number in numbers:
        session = sessions[number]
        if session in there:
            users.remove(session)
        else:
            users.add(session)
        there ^= {session}
        users.remove(SessionLike(user=session.user))  # type: ignore[arg-type] # who never came
        assert len(users) == len({session.user for session in there})
        for user in ("user 0", "user 1", "nobody"):
            assert set(users.of(user)) == {session for session in there if session.user == user}


class SessionLike(SimpleNamespace):
    __hash__ = object.__hash__
    __eq__ = object.__eq__
