"""RPC functions: their interface, timeouts and the supervision of their process."""

import contextlib
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import MagicMock

import gevent
import pytest
from websockets.exceptions import ConnectionClosed

from fastcore.metrics import Metrics
from fastcore_services.common.runtime import background
from fastcore_services.realtime.config.settings import Realtime
from fastcore_services.realtime.core.codes import CommandError
from fastcore_services.realtime.functions import pool
from fastcore_services.realtime.metrics import RealtimeMetrics
from tests.realtime.support.functions import ENVIRONMENT, TOKENS, signed
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.realtime.support.wire_client import WireClient
from tests.support.processes import ROOT, command_line
from tests.support.waiting import SECONDS, eventually

NAMES = (
    *("block_loop", "describe", "echo", "fail", "fork_and_exit", "fork_and_exit_async", "fork_child", "misbehave"),
    *("fork_until_called_again", "process_id", "raise_rpc_error", "remove_when_present", "wait_forever"),
)
FUNCTIONS = {name: f"tests.realtime.support.functions:{name}" for name in NAMES}
TEMPORARY = {"code": 100, "message": "internal server error", "temporary": True}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    """A server whose functions cannot be imported while its directory has a file named `broken`."""
    directory = tmp_path_factory.mktemp("realtime")
    (directory / "application.py").write_text(
        f"import os\nassert not os.path.exists('{directory}/broken')\ndef answer(data, caller): return 42\n"
    )
    functions = json.dumps({"answer": "application:answer", **FUNCTIONS})
    settings = f"{OPEN}{TOKENS}functions: {functions}\ntimeouts: {{function: 5m}}\n"
    environment = {**ENVIRONMENT, "PYTHONPATH": f"{directory}:{ROOT}"}
    running = RealtimeProcess(directory, settings, workers=1, environment=environment)
    yield running
    assert running.terminate() == 0  # The log has the tracebacks of the functions, which `stop` rejects.


def test_async_function_receives_the_connections_meta(server: RealtimeProcess) -> None:
    with server.connect(token=signed(sub="ann", info=[1], meta={"plan": "free"})) as client:
        described = client.command("rpc", method="describe", data={"a": 1})["rpc"]["data"]
    assert described == ["{'a': 1}", "ann", "127.0.0.1", [1], {"plan": "free"}]
    assert server.call("rpc", {"method": "describe"})["result"]["data"] == ["None", "", "", None, None]


def test_function_receives_and_returns_bytes_that_are_not_json(server: RealtimeProcess) -> None:
    with contextlib.closing(WireClient(server.port, "websocket/protobuf")) as client:
        for payload in (b"\xff\n", b'{"a":1}'):
            assert client.command("rpc", method="echo", data=payload)["rpc"]["data"] == payload


def test_only_the_text_of_an_rpc_error_reaches_the_client(server: RealtimeProcess) -> None:
    with server.connect() as client:
        error = client.command("rpc", method="raise_rpc_error")["error"]
        assert error == {"code": 1001, "message": "a number is missing"}
        for kind in ("value", "stop", "exit", "file", "subclass", "code"):
            assert client.command("rpc", method="fail", data=kind)["error"] == TEMPORARY
    eventually(lambda: "RPC function fail failed: ValueError" in server.log_text(), "the exception is logged")


@pytest.mark.full
@pytest.mark.parametrize("how", ["block", "spin"])
def test_function_that_never_yields_blocks_nothing_and_its_process_is_replaced_when_killed(
    server: RealtimeProcess, tmp_path: Path, how: str
) -> None:
    started = tmp_path / "started"
    with server.connect() as client:
        request = {"method": "misbehave", "data": {"how": how, "started": str(started)}}
        client.socket.send(json.dumps({"id": 99, "rpc": request}))
        eventually(started.exists, "the function is running")
        assert "publish" in client.command("publish", channel="news", data=1)
        process = client.command("rpc", method="process_id")["rpc"]["data"]
        os.kill(process, signal.SIGKILL)
        assert client._line() == {"id": 99, "error": TEMPORARY}
        assert client.command("rpc", method="process_id")["rpc"]["data"] != process


def heartbeat_file(worker: int) -> Path:
    for link in Path(f"/proc/{worker}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # The worker may be closing a connection.
            if "wgunicorn" in str(link.readlink()):
                return link
    raise AssertionError(f"worker {worker} has no heartbeat file")


def test_reload_lets_a_running_function_finish(server: RealtimeProcess, tmp_path: Path) -> None:
    file, (worker,) = tmp_path / "file", server.workers()
    heartbeat = heartbeat_file(worker)
    with server.connect() as client:
        client.socket.send(json.dumps({"id": 99, "rpc": {"method": "remove_when_present", "data": str(file)}}))
        client.command("rpc", method="echo")
        server.process.send_signal(signal.SIGHUP)
        with pytest.raises(ConnectionClosed):
            client.push()
    # A draining worker touches its heartbeat file each time before it decides whether to exit.
    beats: set[int] = set()
    eventually(lambda: beats.add(heartbeat.stat().st_mtime_ns) or len(beats) > 3, "the worker has decided to wait")
    file.touch()
    eventually(lambda: not file.exists(), "the function has finished")
    eventually(lambda: worker not in server.workers(), "the old worker has exited")


def test_function_can_terminate_a_process_that_it_has_forked(server: RealtimeProcess) -> None:
    with server.connect() as client:
        assert client.command("rpc", method="fork_child", data="terminate")["rpc"]["data"] == -signal.SIGTERM


@pytest.mark.parametrize("method", ["fork_and_exit", "fork_and_exit_async"])
def test_forked_process_ends_when_it_leaves_the_function(server: RealtimeProcess, method: str) -> None:
    with server.connect() as client:
        assert client.command("rpc", method=method) == {"id": 2, "rpc": {"data": 3}}


@pytest.mark.parametrize("seconds", [0, pytest.param(1.1, marks=pytest.mark.full)])
def test_forked_process_does_not_respond_to_other_calls(server: RealtimeProcess, seconds: float) -> None:
    with server.connect() as client:
        expected = client.command("rpc", method="process_id")["rpc"]
        replies = client.pipeline(2, "rpc", method="fork_until_called_again", data=seconds)
    assert [reply.get("rpc") for reply in replies] == [expected, expected]


@pytest.mark.full
@pytest.mark.parametrize("victim", ["function process", "worker"])
def test_children_of_a_function_end_with_its_process(server: RealtimeProcess, victim: str) -> None:
    child = server.call("rpc", {"method": "fork_child"})["result"]["data"]
    (worker,) = server.workers()
    os.kill(
        worker if victim == "worker" else server.call("rpc", {"method": "process_id"})["result"]["data"], signal.SIGKILL
    )
    eventually(lambda: not command_line(child), "the child has exited")
    eventually(lambda: "result" in server.call("rpc", {"method": "process_id"}), "the process has been replaced")


@pytest.mark.full
def test_import_error_refuses_a_reload_but_does_not_stop_the_replacement_of_a_worker(server: RealtimeProcess) -> None:
    broken, (worker,) = server.file.with_name("broken"), server.workers()
    broken.touch()
    try:
        server.process.send_signal(signal.SIGHUP)
        server.wait_log("reload refused")
        os.kill(worker, signal.SIGKILL)
        server.wait_log("the RPC functions cannot be imported", times=2)
        eventually(server.ready, "the replacement is serving")
    finally:
        broken.unlink()
    eventually(lambda: server.call("rpc", {"method": "answer"}) == {"result": {"data": 42}}, "the import succeeds")


@pytest.mark.full
def test_import_error_stops_a_new_server(tmp_path: Path) -> None:
    server = RealtimeProcess(tmp_path, f"{OPEN}functions: {{a: 'no_such_module:a'}}\n", workers=1, start=False)
    server.launch()
    try:
        assert server.process.wait(SECONDS) != 0
    finally:
        server.kill()
    assert "No module named 'no_such_module'" in server.log_text()


@pytest.fixture
def fast_supervision(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool, "CHECK_SECONDS", 0.02)
    monkeypatch.setattr(background, "RESTART_DELAY", 0.02)


def call(functions: pool.FunctionPool, method: str, data: object = None, key: str = "") -> object:
    try:
        return json.loads(functions.call(method, json.dumps(data).encode(), key))["data"]
    except CommandError as rejection:
        return f"error {rejection.error.code}"


def process_id(functions: pool.FunctionPool) -> int:
    """Return the PID of the function process, once it has a free permit."""
    while not isinstance(result := call(functions, "process_id"), int):
        gevent.sleep(0.01)
    return result


@pytest.mark.full
@pytest.mark.usefixtures("fast_supervision")
def test_timeout_interrupts_a_function_or_else_replaces_its_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits = {"function_calls": 2, "function_queue": 0}
    functions = pool.FunctionPool(
        Realtime(functions=FUNCTIONS, timeouts={"function": "1s"}, limits=limits), MagicMock()
    )
    functions.start(workers=2)
    try:
        first, started = process_id(functions), tmp_path / "started"
        for method in ("wait_forever", "misbehave"):
            assert call(functions, method, {"how": "spin", "started": str(started)}) == "error 100"
            assert process_id(functions) == first
        started.unlink()
        while not started.exists():
            assert call(functions, "misbehave", {"how": "block", "started": str(started)}) in ("error 100", "error 111")
            gevent.sleep(0.01)
        assert call(functions, "process_id") == "error 111"  # The blocked function still has the only permit.
        monkeypatch.setattr(pool, "STUCK_SECONDS", 0)
        assert process_id(functions) != first
    finally:
        functions.stop()


def test_saturated_function_is_reported_and_leaves_a_permit_for_the_others(caplog: pytest.LogCaptureFixture) -> None:
    registry, limits = Metrics(), {"function_calls": 4, "function_queue": 0}
    settings = Realtime(functions=FUNCTIONS, timeouts={"function": "5m"}, limits=limits)
    functions = pool.FunctionPool(settings, RealtimeMetrics(registry))
    functions.start(workers=1)
    calls = [gevent.spawn(call, functions, "wait_forever", key=user) for user in "abcd"]
    try:
        gevent.idle()
        assert call(functions, "echo", 1, key="e") == 1
        assert [greenlet.value for greenlet in calls] == [None, None, None, "error 111"]
    finally:
        gevent.killall(calls)
        functions.stop()
    labels = {"kind": "function", "name": "wait_forever", "outcome": "overloaded"}
    assert registry.counter("fastcore_realtime_backend_calls", **labels).value == 1
    assert "RPC function wait_forever failed: OverloadedError" in caplog.text


@pytest.mark.full
@pytest.mark.usefixtures("fast_supervision")
def test_process_with_a_blocked_event_loop_is_replaced_and_shows_the_cause(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(pool, "BLOCKED_SECONDS", 1)
    functions = pool.FunctionPool(Realtime(functions=FUNCTIONS, timeouts={"function": "1s"}), MagicMock())
    functions.start(workers=1)
    try:
        first = process_id(functions)
        eventually(lambda: call(functions, "block_loop") and "in block_loop" in capfd.readouterr().err)
        assert process_id(functions) != first
    finally:
        functions.stop()


@pytest.mark.full
def test_function_that_cannot_be_imported_fails_the_start() -> None:
    functions = pool.FunctionPool(Realtime(functions={"a": "no_such_module:a"}), MagicMock())
    with pytest.raises(pool.FunctionImportError, match="No module named 'no_such_module'"):
        functions.start(workers=1)
