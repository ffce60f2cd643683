"""Each credential can be rotated without refusing a client, and wrong guesses of it are logged and counted."""

import hashlib
import json
import re
import signal
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest
import requests

from fastcore_services.tasks.rpc.messages import pb
from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.waiting import SECONDS, eventually

OLD = "the-old-secret-value"
NEW = "the-new-secret-value"
WRONG = "the-wrong-secret-value"
GUESSES = 20


class Service(ServiceProcess):
    """A service whose setting `secret` is being rotated."""

    def __init__(self, name: str, secret: str, directory: Path):
        self.port, self.grpc_port, control = free_ports(3)
        self.secret = secret
        self._settings: dict[str, object] = {"listen": [f"127.0.0.1:{self.port}"], "control": f"127.0.0.1:{control}"}
        self._settings |= {"data": str(directory / "data")} if name in ("tasks", "kv") else {"workers": 1}
        if name == "tasks":
            self._settings["grpc"] = {"listen": [f"127.0.0.1:{self.grpc_port}"]}
        super().__init__(name, directory / "settings.yaml", control, start=False)

    def configure(self, value: str, alternate: str | None = None) -> None:
        settings = {**self._settings, self.secret: value}
        if alternate:
            (file := self.file.with_name(alternate)).write_text(alternate)
            settings[f"{self.secret}_alternate"] = f"${{file:{file}}}"
        self.token = value
        (staged := self.file.with_suffix(".new")).write_text(json.dumps(settings) + "\n")
        staged.replace(self.file)

    def failed_logins(self) -> int:
        return int(re.findall(r"^fastcore_failed_logins_total (\d+)", self.get("/metrics"), re.MULTILINE)[0])


def post(port: int, path: str, headers: dict[str, str], **body: object) -> int:
    return requests.post(f"http://127.0.0.1:{port}{path}", headers=headers, json=body, timeout=SECONDS).status_code


def admin(service: Service, secret: str) -> bool:
    return post(service.control, "/status", {"Authorization": f"Bearer {secret}"}) == 405


def server_api(service: Service, secret: str) -> bool:
    return post(service.port, "/api/info", {"X-API-Key": secret}) == 200


def key_browser(service: Service, secret: str) -> bool:
    headers = {"Authorization": f"Bearer {service.token}"}
    return post(service.control, "/login", headers, login={"password": secret}) == 200


def resp_auth(service: Service, secret: str, command: str = "AUTH") -> bool:
    with socket.create_connection(("127.0.0.1", service.port), SECONDS) as client:
        client.sendall(f"{command} {secret}\r\n".encode())
        return client.recv(1) in (b"+", b"%")


def resp_hello(service: Service, secret: str) -> bool:
    return resp_auth(service, secret, "HELLO 3 AUTH default")


def faktory(service: Service, secret: str) -> bool:
    with socket.create_connection(("127.0.0.1", service.port), SECONDS) as client, client.makefile("rb") as replies:
        greeting = json.loads(replies.readline()[4:])
        digest = (secret + greeting["s"]).encode()
        for _ in range(greeting["i"]):
            digest = hashlib.sha256(digest).digest()
        client.sendall(f"HELLO {json.dumps({'v': 2, 'pwdhash': digest.hex()})}\r\n".encode())
        return replies.readline() == b"+OK\r\n"


def grpc_queue(service: Service, secret: str) -> bool:
    options = [("grpc.initial_reconnect_backoff_ms", 100)]
    with grpc.insecure_channel(f"127.0.0.1:{service.grpc_port}", options) as channel:
        call = channel.unary_unary(f"/{pb.services['Queue'].full_name}/EnqueueMany")
        return call.future(b"", SECONDS, [("authorization", f"Bearer {secret}")], wait_for_ready=True).code() == (
            grpc.StatusCode.OK
        )


Login = Callable[[Service, str], bool]
CREDENTIALS = pytest.mark.parametrize(
    ("name", "secret", "logins"),
    [
        ("gateway", "control_token", [admin]),
        ("tasks", "password", [faktory, admin, grpc_queue]),
        ("realtime", "api_key", [server_api, admin]),
        ("kv", "password", [resp_auth, resp_hello, admin, key_browser]),
        pytest.param("tasks", "control_token", [admin], marks=pytest.mark.full),
        pytest.param("realtime", "control_token", [admin], marks=pytest.mark.full),
        pytest.param("kv", "control_token", [admin], marks=pytest.mark.full),
    ],
)


@pytest.fixture
def service(name: str, secret: str, tmp_path: Path) -> Iterator[Service]:
    instance = Service(name, secret, tmp_path)
    yield instance
    instance.kill()


@pytest.mark.sampled
@CREDENTIALS
def test_every_wrong_guess_is_counted_and_few_are_logged(service: Service, logins: list[Login]) -> None:
    service.configure(OLD, NEW)
    service.start()
    assert all(login(service, secret) for login in logins for secret in (OLD, NEW))
    assert post(service.control, "/status", {}) == 401
    assert service.failed_logins() == 0
    for number, login in enumerate(logins, 1):
        assert not any(login(service, WRONG) for _ in range(GUESSES))
        eventually(lambda number=number: service.failed_logins() == number * GUESSES, login.__name__)
        service.wait_log(f"failed login from 127.0.0.1: wrong {service.secret}")
    assert service.log_text().count("failed login") < GUESSES and WRONG not in service.log_text()


@pytest.mark.full
@CREDENTIALS
def test_rotation_by_reloads_refuses_no_client(service: Service, logins: list[Login]) -> None:
    def reload(in_use: str, is_applied: Callable[[], bool]) -> None:
        def poll() -> bool:
            assert admin(service, in_use)
            return is_applied()

        service.process.send_signal(signal.SIGHUP)
        eventually(poll)
        assert all(login(service, in_use) for login in logins)

    service.configure(OLD)
    service.start()
    service.configure(OLD, NEW)
    reload(OLD, lambda: admin(service, NEW))
    eventually(lambda: all(login(service, NEW) for login in logins))
    service.configure(NEW)
    reload(NEW, lambda: not admin(service, OLD))
    eventually(lambda: not any(login(service, OLD) for login in logins))
