"""A call that concerns all workers succeeds only once each of them has replied, and never waits for long."""

import contextlib
import os
import signal
import urllib.error
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS, eventually


class Deployment(NamedTuple):
    caller: RealtimeProcess
    """The server that receives the calls."""
    other: RealtimeProcess
    """The server of which a worker fails. Without Redis, it is the same."""


@pytest.fixture(scope="module", params=["memory", pytest.param("redis", marks=pytest.mark.full)])
def deployment(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    with contextlib.ExitStack() as stack:

        def start(settings: str, workers: int) -> RealtimeProcess:
            directory = tmp_path_factory.mktemp("realtime")
            server = RealtimeProcess(directory, TOKENS + OPEN + settings, workers=workers, environment=ENVIRONMENT)
            stack.callback(server.stop)
            return server

        if request.param == "memory":
            server = start("", 2)
            yield Deployment(server, server)
        else:
            redis = stack.enter_context(contextlib.closing(RedisServer(tmp_path_factory.mktemp("redis"))))
            yield Deployment(*(start(f"redis: '{redis.url}'\n", 1) for _ in range(2)))


@contextlib.contextmanager
def frozen_worker(deployment: Deployment, node: str = "") -> Iterator[int]:
    """Stop the worker with the ID `node`, or any worker of the other server, and yield its process ID."""
    eventually(deployment.other.ready, "all workers serve")
    name = next(each["name"] for each in deployment.other.own_nodes() if node in ("", each["uid"]))
    pid = int(name.rpartition("-")[2])
    os.kill(pid, signal.SIGSTOP)
    try:
        yield pid
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


@pytest.mark.parametrize("deployment", ["memory"], indirect=True)
def test_calls_fail_while_a_worker_is_frozen_and_take_effect_when_it_continues(deployment: Deployment) -> None:
    caller = deployment.caller
    calls = [
        ("subscribe", {"user": "nobody", "channel": "a"}),
        ("unsubscribe", {"user": "ann", "channel": "a"}),
        ("refresh", {"user": "nobody", "expire_at": 0}),
        ("disconnect", {"user": "nobody"}),
    ]
    # If each command waited for the full time, the request would time out.
    batch = [{"disconnect": {"user": "nobody"}}, {"publish": {"channel": "b", "data": 1}}] * 20
    with deployment.other.connect(token=signed(sub="ann", channels=["a"])) as client:
        with frozen_worker(deployment, client.connect_result["node"]), ThreadPoolExecutor(8) as pool:
            replies = [pool.submit(caller.call, *call) for call in calls]
            batch_reply = pool.submit(caller.call, "batch", {"commands": batch})
            with pytest.raises(urllib.error.HTTPError, match="503") as refusal:
                caller.request("DELETE", "/users/nobody/connections")
            refusal.value.close()
            for reply in replies:
                error = reply.result(SECONDS)["error"]
                assert error["code"] == 100
                assert "has not been confirmed" in error["message"]
            kinds = [kind for reply in batch_reply.result(SECONDS)["replies"] for kind in reply]
            assert kinds[0] == "error"
            assert kinds[1::2] == ["publish"] * 20
        assert "unsubscribe" in client.push()
    assert caller.api("disconnect", user="nobody") == {}


def test_queries_fail_or_say_that_they_are_partial_while_a_worker_is_frozen(deployment: Deployment) -> None:
    caller = deployment.caller
    eventually(deployment.other.ready, "all workers serve")
    assert not caller.get("/status")["partial"]
    with frozen_worker(deployment), ThreadPoolExecutor(8) as pool:
        replies = [pool.submit(caller.call, method, {}) for method in ("channels", "info")]
        pages = [pool.submit(caller.get, path) for path in ("/channels", "/connections", "/connections/unknown")]
        status = caller.get("/status")
        assert status["partial"] and len(status["workers"]) == 1
        assert [reply.result(SECONDS)["error"]["code"] for reply in replies] == [100, 100]
        for page in pages:
            with pytest.raises(urllib.error.HTTPError, match="503") as refusal:
                page.result(SECONDS)
            refusal.value.close()
    caller.wait_log("not all workers have replied")
    eventually(lambda: len(caller.call("info", {}).get("result", {}).get("nodes", ())) == 2, "both workers reply")


@pytest.mark.full
def test_call_succeeds_if_the_worker_that_it_waits_for_dies(deployment: Deployment) -> None:
    caller = deployment.caller
    with (
        frozen_worker(deployment) as pid,
        caller.connect(token=signed(sub="bob")) as client,
        ThreadPoolExecutor() as pool,
    ):
        reply = pool.submit(caller.api, "subscribe", user="bob", channel="a")
        assert "subscribe" in client.push()
        os.kill(pid, signal.SIGKILL)
        assert reply.result(SECONDS) == {}


@pytest.mark.full
@pytest.mark.parametrize("deployment", ["redis"], indirect=True)
def test_long_batch_is_confirmed_without_overflowing_a_queue(deployment: Deployment) -> None:
    commands = [{"unsubscribe": {"user": f"user-{number}", "channel": "a"}} for number in range(10_000)]
    for _ in range(3):
        replies = deployment.caller.call("batch", {"commands": commands})["replies"]
        assert replies == [{"unsubscribe": {}}] * len(commands)
    assert "queue.Full" not in deployment.caller.log_text()


@pytest.mark.full
def test_workers_of_both_masters_confirm_calls_during_an_upgrade(tmp_path: Path) -> None:
    server = RealtimeProcess(tmp_path, workers=1)
    before = server.workers()
    try:
        server.process.send_signal(signal.SIGUSR2)
        eventually(lambda: len(server.api("info")["nodes"]) == 2, "the new master's worker serves")
        assert server.api("disconnect", user="nobody") == {}
    finally:
        for new_master in server.workers() - before:
            os.kill(new_master, signal.SIGTERM)
        eventually(lambda: server.workers() == before, "the new master has exited")
        server.stop()
