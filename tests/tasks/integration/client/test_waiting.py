"""The timeouts of `get` and `aget` when the broker is slow or silent."""

import asyncio
import contextlib
import time
from collections.abc import Callable

import pytest

from fastcore_client import App
from fastcore_client.handle import Handles
from tests.support.waiting import SECONDS
from tests.tasks.support.fake_broker import (
    FakeBroker,
    ServerConnection,
    lacks_database,
)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    "stage", ["handshake", *(pytest.param(stage, marks=pytest.mark.full) for stage in ("status", "wait", "database"))]
)
def test_get_ends_at_its_own_timeout_if_the_broker_does_not_respond(
    serve: Callable[..., FakeBroker], stage: str, is_async: bool
) -> None:
    def stalls(connection: ServerConnection) -> None:
        if stage != "handshake":
            connection.greet()
        if stage == "wait":
            connection.reply(b'+{"state":"working","workflow":"a"}\r\n')
        while connection.line():
            pass

    with contextlib.closing(App(serve(lacks_database if stage == "database" else stalls).url, timeout=SECONDS)) as app:
        handle = app.workflow("a")
        with pytest.raises(TimeoutError, match="still working" if stage == "wait" else "no broker responded"):
            asyncio.run(handle.aget(0.1)) if is_async else handle.get(0.1)


@pytest.mark.full
@pytest.mark.parametrize("is_async", [False, True])
def test_get_with_a_short_timeout_tries_the_next_broker_after_it_has_timed_out(
    serve: Callable[..., FakeBroker], is_async: bool
) -> None:
    def has_result(connection: ServerConnection) -> None:
        connection.greet()
        connection.reply(b'+{"state":"success","result":7}\r\n')

    with contextlib.closing(App([serve(ServerConnection.line).url, serve(has_result).url], timeout=SECONDS)) as app:
        handle = app.external_task("t", track=True).handle("a")
        get = (lambda: asyncio.run(handle.aget(0))) if is_async else (lambda: handle.get(0))
        with pytest.raises(TimeoutError):
            get()
        assert get() == 7


@pytest.mark.full
def test_aget_is_not_interrupted_because_the_event_loop_was_blocked(serve: Callable[..., FakeBroker]) -> None:
    def has_result(connection: ServerConnection) -> None:
        connection.greet()
        connection.reply(b'+{"state":"success","result":7}\r\n')

    async def main(app: App) -> None:
        asyncio.get_running_loop().call_soon(time.sleep, 2)
        assert await app.external_task("t", track=True).handle("a").aget(0) == 7

    with contextlib.closing(App(serve(has_result).url, timeout=SECONDS)) as app:
        asyncio.run(main(app))


def test_results_of_many_jobs_are_fetched_one_by_one_if_their_ids_are_too_long(
    serve: Callable[..., FakeBroker],
) -> None:
    def rejects_track_many(connection: ServerConnection) -> None:
        connection.greet()
        while line := connection.line():
            status = b'+{"state":"success","result":%b}\r\n' % line[-1:]
            connection.sock.sendall(status if line.startswith(b"TRACK GET") else b"-TOOLARGE too long\r\n")

    with contextlib.closing(App(serve(rejects_track_many).url, timeout=SECONDS)) as app:
        assert Handles(map(app.handle, "123")).get(SECONDS) == [1, 2, 3]
