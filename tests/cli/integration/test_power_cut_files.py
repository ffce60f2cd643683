"""Config files, secrets, backups and Yjs documents survive a power cut once their command or request has succeeded.

Each test cuts the power right after the write that it is about, because a later sync would commit the whole journal.
"""

import base64
import contextlib
import json
import os
import sqlite3
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from fastcore import lsm
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.yjs_updates import Typist, text_of
from tests.support.ports import free_ports
from tests.support.power import FILE_SYSTEMS, PowerDisk
from tests.support.service_process import ServiceProcess
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

FASTCORE = [sys.executable, "-m", "fastcore_services.cli.main"]
SMALL_KV = {"FASTCORE_KV_LIMITS": "{request: 1MB}"}
ONLY_XFS = pytest.mark.parametrize("disk", ["xfs"], indirect=True)  # XFS loses more unsynced data than ext4.
EDITOR_UPDATE = """
import os, sys, gevent
from fastcore_services.realtime.collab.document_cache import DocumentCache
from fastcore_services.realtime.collab.store.local import LocalStore
from fastcore_services.realtime.config.collab import Collab

settings = Collab(directory=sys.argv[1])
cache, fdatasync = DocumentCache(settings, LocalStore(settings)), os.fdatasync
os.fdatasync = lambda fd: (fdatasync(fd), print("synced", flush=True))
cache.write("room", bytes.fromhex(sys.argv[2]))
gevent.sleep(60)
"""


@pytest.fixture(params=FILE_SYSTEMS)
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[PowerDisk]:
    with PowerDisk(tmp_path, request.param) as instance:
        yield instance


@pytest.fixture
def cleanup(disk: PowerDisk) -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as stack:
        yield stack


def cut_power(disk: PowerDisk, *services: ServiceProcess) -> None:
    disk.cut()
    for service in services:
        service.kill()
    disk.restore()


def run(*words: object) -> None:
    result = subprocess.run([*FASTCORE, *map(str, words)], capture_output=True, text=True, timeout=SECONDS)
    assert result.returncode == 0, result.stderr


class Node(ServiceProcess):
    """A node that `kv init` or `kv join` has prepared. It is not started."""

    def __init__(self, directory: Path, *command: object):
        ports = free_ports(3)
        self.port, control, self.peer = ports
        script = (
            "from fastcore_services.cli import main; from fastcore_services.cli.kv import setup; setup.PORTS = "
            f"{tuple(ports)}; exit(main.main())"
        )
        words = [sys.executable, "-c", script, "kv", *map(str, command), "--dir", str(directory)]
        subprocess.run(words, check=True, env=os.environ | SMALL_KV, timeout=SECONDS)
        super().__init__("kv", directory / "kv.yaml", control, SMALL_KV, start=False)

    def execute(self, *command: str) -> object:
        with redis.Redis(port=self.port, socket_timeout=SECONDS) as client:
            return client.execute_command(*command)


def test_files_written_by_kv_init_kv_join_and_kv_backup_survive_a_power_cut(
    disk: PowerDisk, cleanup: contextlib.ExitStack
) -> None:
    first = Node(disk.path / "srv/kv/first", "init")
    cut_power(disk)
    assert "data:" in first.file.read_text()
    first.start()
    cleanup.callback(first.kill)
    first.execute("SET", "a", "1")
    second = Node(disk.path / "other/second", "join", f"127.0.0.1:{first.peer}", "--secrets", first.file.parent)
    cut_power(disk, first)
    assert "join:" in second.file.read_text()
    first.start()
    assert first.execute("GET", "a") == b"1"
    run("kv", "backup", disk.path / "backups/today/first", "--port", first.port)
    cut_power(disk, first)
    assert json.loads((disk.path / "backups/today/first/backup.json").read_text())["groups"][0]["keys"] == 1
    first.start()
    second.start()
    cleanup.callback(second.kill)
    eventually(lambda: len(first.get("/cluster")["nodes"]) == 2, "the second node has joined")


def test_store_backup_and_restore_survive_a_power_cut(disk: PowerDisk, tmp_path: Path) -> None:
    with lsm.Store(tmp_path / "store", segment_bytes=1 << 20) as store:
        store.put(b"key", b"value")
        store.backup(disk.path / "backups")
    cut_power(disk)
    run("store", "restore", disk.path / "backups", disk.path / "new/parent/store")
    cut_power(disk)
    with lsm.Store(disk.path / "new/parent/store", create_if_missing=False, segment_bytes=1 << 20) as store:
        assert store.get(b"key") == b"value"


@ONLY_XFS
def test_secrets_and_settings_of_fastcore_up_survive_a_power_cut(disk: PowerDisk) -> None:
    """Only the files are written here, because the syncs of the services would commit the whole journal."""
    script = """
import sys, pathlib
from fastcore_services.cli.up.files import Files
files = Files(pathlib.Path(sys.argv[1]))
with files.lock():
    files.ensure_secret("control")
    files.ensure_secret("kv")
    files.write_gateway("workers: 1\\n")
"""
    var = disk.path / "new/var"
    subprocess.run([sys.executable, "-c", script, var], check=True)
    secrets = {file: file.read_text() for file in var.glob("*.secret")}
    cut_power(disk)
    run("check", "-c", var / "gateway.yaml")
    subprocess.run([sys.executable, "-c", script, var], check=True)
    assert len(secrets) == 2 and {file: file.read_text() for file in secrets} == secrets


class Gateway(ServiceProcess):
    token = "the control token"

    def __init__(self, directory: Path, settings: str):
        self.port, control = free_ports(2)
        (directory / "secret").write_text("a secret of thirty-two characters")
        self.open_route = f"""
listen: ['127.0.0.1:{self.port}']
control: '127.0.0.1:{control}'
control_token: {self.token}
workers: 1
{settings}
store: {directory}/gateway.db
auth:
  providers:
    login: {{jwt: {{issuer: [tests], audience: [api], keys: [{{alg: HS256, key: '${{file:{directory}/secret}}'}}]}}}}
upstreams: {{app: {{targets: ['127.0.0.1:{control}']}}}}
routes:
  - path: /
    upstream: app
"""
        (directory / "gateway.yaml").write_text(self.open_route)
        super().__init__("gateway", directory / "gateway.yaml", control, start=False)

    def protect_route(self) -> None:
        headers = {"Content-Type": "application/yaml", **self._authorization()}
        text = (self.open_route + "    auth: login\n").encode()
        request = urllib.request.Request(f"http://127.0.0.1:{self.control}/config", text, headers, method="PUT")
        urllib.request.urlopen(request, timeout=SECONDS).close()  # noqa: S310

    def status(self) -> int:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/livez", timeout=SECONDS) as response:
                return int(response.status)
        except urllib.error.HTTPError as error:
            with error:
                return error.code


def start_gateway(disk: PowerDisk, cleanup: contextlib.ExitStack, settings: str = "") -> Gateway:
    gateway = Gateway(disk.path, settings)
    disk.sync()
    gateway.start()
    cleanup.callback(gateway.kill)
    return gateway


def test_authentication_added_to_a_route_through_the_admin_api_survives_a_power_cut(
    disk: PowerDisk, cleanup: contextlib.ExitStack
) -> None:
    gateway = start_gateway(disk, cleanup)
    assert gateway.status() != 401
    gateway.protect_route()
    cut_power(disk, gateway)
    gateway.start()
    assert gateway.status() == 401


@ONLY_XFS
def test_unsynced_config_edit_survives_a_power_cut_once_the_gateway_has_applied_it(
    disk: PowerDisk, cleanup: contextlib.ExitStack
) -> None:
    gateway = start_gateway(disk, cleanup)
    (disk.path / "edited").write_text(gateway.open_route + "    auth: login\n")
    (disk.path / "edited").replace(gateway.file)
    eventually(lambda: gateway.status() == 401, "the edit is active")
    cut_power(disk, gateway)
    assert "auth: login" in gateway.file.read_text()


@ONLY_XFS
@pytest.mark.parametrize("when", ["start", "put"])
def test_unsynced_key_file_survives_a_power_cut_once_the_gateway_has_loaded_it(
    disk: PowerDisk, cleanup: contextlib.ExitStack, when: str
) -> None:
    gateway = start_gateway(disk, cleanup)
    (disk.path / "secret").unlink()  # XFS flushes a file that is truncated and rewritten.
    (disk.path / "secret").write_text(key := "the replacement for a key that leaked")
    if when == "put":
        gateway.protect_route()
    else:
        gateway.kill()
        gateway.start()
    cut_power(disk, gateway)
    assert (disk.path / "secret").read_text() == key


@ONLY_XFS
def test_repointed_config_symlink_survives_a_power_cut_once_the_gateway_has_loaded_the_config(
    disk: PowerDisk, cleanup: contextlib.ExitStack, tmp_path: Path
) -> None:
    for name in ("releases/old", "releases/new", "links"):
        (disk.path / name).mkdir(parents=True)
    gateway = Gateway(tmp_path, "")
    (disk.path / "releases/new/gateway.yaml").write_text(gateway.open_route)
    (current := disk.path / "links/current").symlink_to("../releases/old")
    gateway.file.unlink()
    gateway.file.symlink_to(current / "gateway.yaml")
    os.utime(disk.path / "releases/new/gateway.yaml", (2**31 - 1, 0))  # Syncing a new atime would commit the journal.
    disk.sync()
    current.unlink()
    current.symlink_to("../releases/new")
    gateway.start()
    cleanup.callback(gateway.kill)
    cut_power(disk, gateway)
    assert current.readlink().name == "new"


@ONLY_XFS
def test_config_history_and_token_revocations_and_rotated_audit_log_survive_a_power_cut(
    disk: PowerDisk, cleanup: contextlib.ExitStack
) -> None:
    audit = disk.path / "audit.log"
    gateway = start_gateway(disk, cleanup, f"audit_log: {audit}")
    gateway.protect_route()
    audit.rename(disk.path / "audit.log.1")
    gateway.post("/tokens/revoke", {"provider": "login", "sub": "mallory"})
    cut_power(disk, gateway)
    assert json.loads(audit.read_text())["path"] == "/tokens/revoke"
    with contextlib.closing(sqlite3.connect(disk.path / "gateway.db")) as store:
        assert store.execute("SELECT count(*) FROM gateway_revocations").fetchall() == [(1,)]
    gateway.start()
    assert gateway.status() == 401
    gateway.post("/config/rollback", {"version": 0})
    assert gateway.status() != 401


def start_realtime(disk: PowerDisk, cleanup: contextlib.ExitStack, directory: Path) -> RealtimeProcess:
    server = RealtimeProcess(directory, f"collab: {{directory: {disk.path}/new/documents}}", workers=1)
    cleanup.callback(server.kill)
    return server


def read_document(server: RealtimeProcess, room: str) -> str:
    return text_of(base64.b64decode(server.api("collab_read", room=room)["update"]))


def test_writing_and_removing_a_collaborative_document_through_the_api_survive_a_power_cut(
    disk: PowerDisk, cleanup: contextlib.ExitStack, tmp_path: Path
) -> None:
    server = start_realtime(disk, cleanup, tmp_path)
    server.api("collab_write", room="room", update=base64.b64encode(Typist().write("hello")).decode())
    cut_power(disk, server)
    server.start()
    assert read_document(server, "room") == "hello"
    server.api("collab_remove", room="room")
    cut_power(disk, server)
    server.start()
    assert read_document(server, "room") == ""


@ONLY_XFS
def test_edit_of_a_collaborative_document_is_synced_to_disk_even_if_no_further_edit_follows(
    disk: PowerDisk, cleanup: contextlib.ExitStack, tmp_path: Path
) -> None:
    command = [sys.executable, "-c", EDITOR_UPDATE, str(disk.path / "new/documents"), Typist().write("typed").hex()]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as worker:
        try:
            assert worker.stdout is not None and worker.stdout.readline() == b"synced\n"
            disk.cut()
        finally:
            worker.kill()
    disk.restore()
    assert read_document(start_realtime(disk, cleanup, tmp_path), "room") == "typed"
