"""Many connections that expire together, with a fake refresh webhook."""

import time
from collections.abc import Iterator
from typing import Any
from unittest.mock import MagicMock

import gevent
import gevent.event
import pytest

from fastcore_services.realtime.config.settings import Realtime
from fastcore_services.realtime.core import codes, webhook_results
from fastcore_services.realtime.data import refresher
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.data.session import Session

COUNT = 200
WEBHOOKS = {
    "connect": "http://127.0.0.1/",
    "refresh": "http://127.0.0.1/",
    "max_concurrent": 8,
}


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """A node whose sessions expired at the Unix time 1000."""
    monkeypatch.setattr("fastcore_services.realtime.data.refresher.GRACE_SECONDS", 100)
    node = Node(Realtime(webhooks=WEBHOOKS), MagicMock(), MagicMock(), MagicMock())
    node.webhooks = MagicMock()
    client = MagicMock()
    for _ in range(COUNT):
        session = Session(node, {}, 25)
        session.client = client
        session.awaits_connect = False
        session.is_from_webhook = True
        session.expires = 1000
        session.next_expiry = 1000
        node.add_session(session)
    yield node
    node.stop()


def expire(node: Node, now: float) -> int:
    """Check all expiries, and return the number of remaining sessions."""
    for session in list(node.sessions.values()):
        session.expire(now)
    gevent.idle()
    return len(node.sessions)


def test_simultaneous_expiries_cause_one_call_each_with_bounded_concurrency(node: Any) -> None:
    released = gevent.event.Event()
    later = int(time.time()) + 3600
    node.webhooks.call.side_effect = lambda name, session, parse, **_: released.wait() and parse({"expire_at": later})
    assert (expire(node, 999), node.webhooks.call.call_count) == (COUNT, 0)
    assert (expire(node, 1000), expire(node, 1001), node.webhooks.call.call_count) == (COUNT, COUNT, 4)
    released.set()
    while any(session.next_expiry != later for session in node.sessions.values()):
        gevent.sleep(0.001)
    assert (expire(node, 2000), node.webhooks.call.call_count) == (COUNT, COUNT)


def test_backend_outage_drops_clients_gradually_within_the_grace_period(node: Any) -> None:
    node.webhooks.call.side_effect = codes.CommandError(codes.INTERNAL)
    assert expire(node, 1049) == COUNT
    assert 0 < expire(node, 1075) < COUNT
    assert expire(node, 1100) == 0


def test_retries_of_failed_calls_do_not_delay_another_clients_refresh(
    node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(refresher, "FAILURE_PAUSE_SECONDS", 0.05)
    *_, healthy = node.sessions.values()
    healthy.expires = 1010
    healthy.next_expiry = 1010
    later = int(time.time()) + 3600

    def respond(name: str, session: Session, parse: Any, **_: object) -> Any:
        if session is not healthy:
            raise codes.CommandError(codes.INTERNAL)
        return parse({"expire_at": later})

    node.webhooks.call.side_effect = respond
    expire(node, 1005)
    expire(node, 1010)
    while healthy.expires != later:
        gevent.sleep(0.01)
    assert [call.args[1] for call in node.webhooks.call.call_args_list].index(healthy) < COUNT / 2


def test_refusal_takes_effect_even_if_the_client_stalls_its_session(node: Any) -> None:
    node.webhooks.call.side_effect = codes.CommandError(codes.PERMISSION_DENIED)
    released = gevent.event.Event()
    for session in node.sessions.values():
        session.submit(released.wait)
    try:
        assert expire(node, 1000) == 0
    finally:
        released.set()


@pytest.mark.parametrize("result", [{}, {"expire_at": 0}, {"expire_at": 5}, {"expired": True, "expire_at": 1 << 34}])
def test_refresh_result_without_a_future_expiry_grants_nothing(result: dict[str, Any]) -> None:
    with pytest.raises(codes.CommandError):
        webhook_results.extension(result)
