"""HUP either applies a change or leaves the previous settings serving, in each of the four services."""

import contextlib
import json
import os
import signal
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.ports import free_ports
from tests.support.processes import children
from tests.support.service_process import ServiceProcess
from tests.support.waiting import SECONDS, eventually

GREETINGS = {
    "gateway": (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", b"HTTP/1.1 404"),
    "realtime": (b"GET /none HTTP/1.1\r\nHost: a\r\n\r\n", b"HTTP/1.1 404"),
    "tasks": (b"", b"+HI"),
    "kv": (b"PING\r\n", b"+PONG"),
}
COMPLETE = "reload complete"
REFUSED = "reload refused"


IN_WORKER = "import sys\nif 'gunicorn' in sys.modules: "  # The gateway first imports a hook in a helper process.


def hooked(directory: Path, hook: str) -> dict[str, Any]:
    """Return the settings of a gateway that imports `hook` from `directory`."""
    route = {"path": "/hooked", "upstream": "u", "hooks": {"on_request": hook}}
    return {"hooks": {"directory": str(directory)}, "upstreams": {"u": {"targets": ["127.0.0.1:1"]}}, "routes": [route]}


class Service(ServiceProcess):
    """A service whose `settings` are those of its last successful reload."""

    def __init__(self, name: str, directory: Path):
        self.name = name
        self.directory = directory
        self.port, control = free_ports(2)
        self.settings: dict[str, Any] = {"listen": [f"127.0.0.1:{self.port}"], "control": f"127.0.0.1:{control}"}
        self.settings |= {
            "gateway": {"workers": 1, "watch_files": False},
            "realtime": {"workers": 1},
            "tasks": {"data": str(directory / "data")},
            "kv": {"data": str(directory / "data"), "limits": {"request": "1MB"}},
        }[name]
        (file := directory / "settings.yaml").write_text(json.dumps(self.settings))
        super().__init__(name, file, control)

    def reload(self, text: str | None = None, **changes: Any) -> str:
        """Send HUP with this file or these changes, and return the log from then on, once it holds the outcome."""
        start = len(self.log)
        self.file.write_text(json.dumps(self.settings | changes) if text is None else text)
        self.process.send_signal(signal.SIGHUP)

        def outcome() -> str:
            text = "".join(self.log[start:])
            assert self.process.poll() is None, text
            return text if COMPLETE in text or text.partition(REFUSED)[2].count("\n") > 1 else ""

        if COMPLETE in (text := eventually(outcome, "the outcome of the reload")):
            self.settings |= changes
        eventually(lambda: len(children(self.process.pid)) == self.settings.get("workers", 1), "the others have exited")
        return str(text)

    def serves(self, address: int | Path) -> bool:
        """Return whether the data plane responds at this port or Unix socket."""
        request, response = GREETINGS[self.name]
        with socket.socket(socket.AF_UNIX if isinstance(address, Path) else socket.AF_INET) as client:
            client.settimeout(SECONDS)
            if client.connect_ex(str(address) if isinstance(address, Path) else ("127.0.0.1", address)):
                return False
            client.sendall(request)
            return client.recv(len(response), socket.MSG_PEEK) == response


@pytest.fixture(scope="module", params=GREETINGS)
def service(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    started = Service(request.param, tmp_path_factory.mktemp(request.param))
    yield started
    started.stop()


@pytest.mark.sampled
def test_reload_adds_moves_and_removes_listen_addresses(service: Service) -> None:
    added, control = free_ports(2)
    path = service.directory / "socket"
    listen = service.settings["listen"]
    assert COMPLETE in service.reload(listen=[*listen, f"127.0.0.1:{added}", f"unix:{path}"])
    assert service.serves(service.port) and service.serves(added) and service.serves(path)

    assert COMPLETE in service.reload(listen=listen, control=f"127.0.0.1:{control}")
    previous = service.control
    service.control = control
    assert service.ready() and service.serves(service.port)
    assert not service.serves(added) and not service.serves(previous) and not path.exists()


def test_reload_with_unusable_settings_is_refused_and_keeps_the_running_worker(service: Service) -> None:
    workers = children(service.process.pid)
    (free,) = free_ports(1)
    listen = [*service.settings["listen"], f"127.0.0.1:{free}"]
    restart_only = {"gateway": {"rate_limit_keys": 200_000}, "realtime": {"memory": {"ring": "1MB"}}}
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for changes, reason in [
            ({"listen": [*listen, f"127.0.0.1:{taken.getsockname()[1]}"]}, "is in use"),
            ({"control": f"0.0.0.0:{service.control}", "control_token": "secret"}, "the addresses overlap"),
            ({"listen": [f"unix:{service.directory}/missing/socket"]}, "does not exist"),
            ({"listen": listen, "pid_file": f"{service.directory}/missing/pid"}, "pid_file"),
            (restart_only.get(service.name, {"data": "/proc/unusable"}), "needs a restart"),
        ]:
            assert reason in service.reload(**changes).partition(REFUSED)[2]
            assert service.ready() and service.serves(service.port) and not service.serves(free)
    for empty in ("\n", "\ufeff# Generated file\n---\n", "null\n", "%YAML 1.2\n--- Null\n"):
        assert "must not be empty" in service.reload(empty).partition(REFUSED)[2]
    assert children(service.process.pid) == workers


@pytest.mark.full
def test_reload_picks_up_new_hook_code_and_broken_hook_code_cannot_stop_the_master(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        gateway = Service("gateway", tmp_path)
        stack.callback(gateway.stop)
        hooked = {
            "hooks": {"directory": str(tmp_path)},
            "upstreams": {"u": {"targets": ["127.0.0.1:1"]}},
            "routes": [{"path": "/", "upstream": "u", "hooks": {"on_request": "changing_hook:run"}}],
        }
        source = "from fastcore.hooks import DirectResponse\nprint('loaded', flush=True)\nrun = lambda _: DirectResponse(%s, '')\n"
        for text, outcome in [
            ("raise SystemExit('no database')", "no database"),
            (source % "400", COMPLETE),
            ("import os\nos._exit(3)", "ended the process with status 3"),  # To gunicorn, 3 is a fatal boot error.
            (source % "400 + 4", COMPLETE),
        ]:
            (tmp_path / "changing_hook.py").write_text(text)
            assert outcome in gateway.reload(**hooked)
        assert gateway.serves(gateway.port)


@pytest.mark.full
def test_service_refuses_a_reload_and_keeps_serving_if_a_user_module_exits_on_import(tmp_path: Path) -> None:
    (tmp_path / "exiting.py").write_text(f"import os\n{IN_WORKER}os._exit(3)\nrun = print\n")
    with contextlib.ExitStack() as stack:
        gateway = Service("gateway", tmp_path)
        stack.callback(gateway.stop)
        assert REFUSED in gateway.reload(workers=2, **hooked(tmp_path, "exiting:run"))
        assert gateway.serves(gateway.port)


@pytest.mark.full
def test_sigterm_during_a_reload_does_not_wait_for_the_new_workers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    os.mkfifo(gate := tmp_path / "gate")
    (tmp_path / "slow.py").write_text(f"{IN_WORKER}open({str(gate)!r}).read()\nrun = print\n")
    monkeypatch.setenv("FASTCORE_GATEWAY_TIMEOUTS_DRAIN", "10m")
    with contextlib.ExitStack() as stack:
        gateway = Service("gateway", tmp_path)
        stack.callback(gateway.stop)
        (old_worker,) = children(gateway.process.pid)
        gateway.file.write_text(json.dumps(gateway.settings | hooked(tmp_path, "slow:run") | {"server_name": "new"}))
        gateway.process.send_signal(signal.SIGHUP)
        with gate.open("w"):  # This returns once the new worker is importing the module.
            gateway.process.terminate()
            eventually(lambda: old_worker not in children(gateway.process.pid), "the old worker has exited")


@pytest.mark.sampled
def test_reload_creates_or_removes_the_pid_file_when_its_setting_changes(service: Service) -> None:
    file = service.directory / "pid"
    assert COMPLETE in service.reload(pid_file=str(file))
    assert int(file.read_text()) == service.process.pid
    assert COMPLETE in service.reload(pid_file=None)
    assert not file.exists()


def test_reload_can_add_realtime_workers(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        server = Service("realtime", tmp_path)
        stack.callback(server.stop)
        assert COMPLETE in server.reload(workers=3)
        assert server.serves(server.port)


def test_old_broker_worker_keeps_serving_if_a_reload_names_an_unreachable_database(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        broker = Service("tasks", tmp_path)
        stack.callback(broker.stop)
        workers = children(broker.process.pid)
        assert "a worker failed to start" in broker.reload(store=f"postgresql:///jobs?host={tmp_path}")
        assert children(broker.process.pid) == workers and broker.serves(broker.port)


@pytest.mark.full
def test_removed_address_is_released_while_the_old_worker_drains(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        gateway = Service("gateway", tmp_path)
        stack.callback(gateway.stop)
        client = stack.enter_context(socket.create_connection(("127.0.0.1", gateway.control), SECONDS))
        client.sendall(
            b"PUT /config HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/yaml\r\n"
            b"Content-Length: 9\r\nExpect: 100-continue\r\n\r\n"
        )
        assert client.recv(100).startswith(b"HTTP/1.1 100")
        (old,) = children(gateway.process.pid)
        (moved,) = free_ports(1)
        gateway.file.write_text(json.dumps(gateway.settings | {"listen": [f"127.0.0.1:{moved}"]}))
        gateway.process.send_signal(signal.SIGHUP)

        def is_released() -> bool:
            with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", gateway.port)):
                return True
            return False

        eventually(is_released, "the removed address is free")
        os.kill(old, 0)
        assert gateway.serves(moved)
        client.sendall(b"nonsense:")
        assert client.recv(100).startswith(b"HTTP/1.1 403"), "the old worker must finish the request"
