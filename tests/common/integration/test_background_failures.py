"""A background loop that fails is restarted, fails the readiness check, or ends its worker."""

import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.support.processes import children
from tests.support.service_process import ServiceProcess
from tests.support.waiting import eventually
from tests.tasks.support.broker_process import Peer

PROGRAM = """\
import os, pkgutil, sys
from fastcore_services.common.runtime import background
from fastcore_services.cli.main import main
owner, name = pkgutil.resolve_name({owner!r}), {name!r}
original = getattr(owner, name)
def failing(*args):
    if os.path.exists({trigger!r}):
        raise OSError("injected failure")
    return original(*args)
setattr(owner, name, failing)
background.RESTART_DELAY, background.STABLE_SECONDS = 0.01, 3.0
sys.exit(main())
"""


class FaultyService(ServiceProcess):
    """A service in which `method` raises for as long as the file `trigger` exists."""

    def __init__(self, service: str, directory: Path, settings: str, method: str):
        self.port, control = free_ports(2)
        self.trigger = directory / "fail"
        owner, _, name = f"fastcore_services.{method}".rpartition(".")
        self._program = PROGRAM.format(owner=owner, name=name, trigger=str(self.trigger))
        file = directory / f"{service}.yaml"
        file.write_text(f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{control}'\n{settings}")
        super().__init__(service, file, control)

    def command_line(self) -> list[str]:
        return [sys.executable, "-c", self._program, self._command, "-c", str(self.file)]


Start = Callable[[str, str, str], FaultyService]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    started: list[FaultyService] = []

    def start_service(service: str, settings: str, method: str) -> FaultyService:
        started.append(FaultyService(service, tmp_path, settings.format(data=tmp_path / "data"), method))
        return started[-1]

    yield start_service
    for service in started:
        service.kill()


@pytest.mark.parametrize("method", ["sync", pytest.param("try_sync", marks=pytest.mark.full)])
def test_broker_worker_is_replaced_when_its_commit_fails(start: Start, method: str) -> None:
    broker = start("tasks", "data: {data}", f"tasks.store.embedded.store:EmbeddedStore.{method}")
    before = children(broker.process.pid)
    with Peer(broker.port) as other, Peer(broker.port) as client:
        client.push("acknowledged")
        broker.trigger.touch()
        with pytest.raises((EOFError, ConnectionError)):
            # The broker uses try_sync only for consecutive requests of one client.
            (client if method == "try_sync" else other).push("lost")
    broker.trigger.unlink()
    with Peer(broker.port, "worker") as client:
        assert client.fetch("default")["jid"] == "acknowledged"
    assert not before & children(broker.process.pid)
    assert "OSError: injected failure" in "".join(broker.log)


@pytest.mark.full
@pytest.mark.parametrize(
    ("service", "settings", "method"),
    [
        ("realtime", "workers: 1", "realtime.metrics:RealtimeMetrics.flush"),
        pytest.param("gateway", "workers: 1", "gateway.metrics:EngineMetrics.report", marks=pytest.mark.full),
        pytest.param("kv", "data: {data}", "kv.metrics:NodeMetrics.publish_local", marks=pytest.mark.full),
        pytest.param("tasks", "data: {data}", "tasks.control.history:History.sample", marks=pytest.mark.full),
    ],
)
def test_failing_background_loop_is_restarted_and_fails_readiness_until_it_recovers(
    start: Start, service: str, settings: str, method: str
) -> None:
    server = start(service, settings, method)
    workers = children(server.process.pid)
    server.trigger.touch()
    eventually(lambda: not server.ready(), "the readiness check fails")
    server.trigger.unlink()
    eventually(server.ready, "the loop has recovered")
    assert children(server.process.pid) == workers
    assert "OSError: injected failure" in "".join(server.log)
