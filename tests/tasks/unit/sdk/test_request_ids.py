"""Jobs carry the ID of the web request that has started them."""

import asyncio
from typing import Any

import pytest

from fastcore_client import App, chain, current
from fastcore_client.asgi import RequestIdMiddleware
from fastcore_services.tasks.testing import Broker

app = App()
seen: list[object] = []


@app.task(takes_result=False)
def observe() -> None:
    seen.append(current().job.custom.get("request_id"))


@app.task
def outer() -> None:
    observe.enqueue()


def handle(handler: Any, header: bytes) -> None:
    asyncio.run(RequestIdMiddleware(handler)({"headers": [(b"x-request-id", header)]}, None, None))


@pytest.mark.parametrize(("header", "expected"), [(b"a1", "a1"), (b'a"1', None), (b"a" * 65, None)])
def test_valid_id_reaches_the_steps_of_a_workflow_and_the_jobs_of_a_job(header: bytes, expected: str | None) -> None:
    async def handler(*_: object) -> None:
        await chain(observe.job(), observe.job()).aenqueue()
        await outer.aenqueue()

    seen.clear()
    with Broker(app) as broker:
        handle(handler, header)
        broker.clock.forward(minutes=1)
        observe.enqueue()
        broker.clock.forward(minutes=1)
    assert seen == [expected] * 3 + [None]


def test_exception_that_many_requests_raise_has_only_the_last_id() -> None:
    error = KeyError()
    error.add_note("own")

    async def handler(*_: object) -> None:
        raise error

    for header in (b"first", b"second"):
        with pytest.raises(KeyError):
            handle(handler, header)
    assert error.__notes__ == ["own", "fastcore request ID: second"]
