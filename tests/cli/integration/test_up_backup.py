"""After a backup and a restore, `fastcore up` serves what was acknowledged, with the same credentials."""

import base64
import contextlib
import itertools
import json
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pycrdt
import pytest
import redis

from fastcore_client import App
from tests.gateway.support.pebble import Pebble
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.support.up_command import Up
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

GATEWAY = """\
auth: {providers: {customers: {api_keys: {consumers: true}}}}
plans: {free: {}}
routes: [{path: /, auth: customers, respond: ok}]
"""


def fastcore(directory: Path, *arguments: str, status: int = 0) -> str:
    command = [sys.executable, "-m", "fastcore_services.cli.main", *arguments]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=6 * SECONDS)
    assert result.returncode == status, result.stderr
    return result.stdout + result.stderr


class Shop:
    """An application that writes each order to the key-value store, the queue and a document."""

    def __init__(self, up: Up):
        names = "KV_URL", "TASKS_URL", "REALTIME_URL", "REALTIME_API_KEY", "CONTROL_TOKEN"
        values = up.shell("echo " + " ".join(f"$FASTCORE_{name}" for name in names)).split()
        kv_url, tasks_url, self._realtime_url, self._api_key, token = values
        self.credentials = kv_url.partition("@")[0], tasks_url.partition("@")[0], self._api_key, token
        self.kv = redis.Redis.from_url(kv_url)
        self.app = App(tasks_url)
        self.ship = self.app.task(name="ship")(lambda number: None)
        self.jobs: list[str] = []
        """The job of each acknowledged order."""

    def realtime(self, method: str, **arguments: str) -> Any:
        url = f"{self._realtime_url}/api/{method}"
        request = urllib.request.Request(url, json.dumps(arguments).encode(), {"X-API-Key": self._api_key})  # noqa: S310
        with urllib.request.urlopen(request, timeout=SECONDS) as response:  # noqa: S310
            return json.load(response)["result"]

    def take_orders(self, stop: threading.Event) -> None:
        for number in itertools.count():
            if stop.is_set():
                return
            self.kv.set(f"order:{number}", number)
            document: pycrdt.Doc[Any] = pycrdt.Doc()
            document.get("orders", type=pycrdt.Map)[str(number)] = True
            self.realtime("collab_write", room="orders", update=base64.b64encode(document.get_update()).decode())
            self.jobs.append(self.ship.enqueue(number).id)

    def orders_in_document(self) -> set[int]:
        document: pycrdt.Doc[Any] = pycrdt.Doc()
        document.apply_update(base64.b64decode(self.realtime("collab_read", room="orders")["update"]))
        return set(map(int, document.get("orders", type=pycrdt.Map).keys()))

    def close(self) -> None:
        self.kv.close()
        self.app.close()


def admin(up: Up, service: str, path: str) -> tuple[int, str]:
    processes = json.loads((up.directory / "var/processes.json").read_text())["processes"]
    [address] = [row["health"] for row in processes if row["name"] == service]
    return up.curl(f"curl http://{address}{path}", "--oauth2-bearer", up.token)


def test_restored_up_serves_what_was_acknowledged_before_a_backup_under_load_or_at_rest(tmp_path: Path) -> None:
    (tmp_path / "gateway.yaml").write_text(GATEWAY)
    up = Up(tmp_path, "-c", "gateway.yaml")
    stop = threading.Event()
    try:
        shop = Shop(up)
        shop.kv.execute_command("ACL SETUSER reader on >secret +get ~*")
        shop.app.schedule("nightly", shop.ship.job(0), cron="0 3 * * *")
        _, consumer = up.curl(
            f"curl {up.console}/consumers", "--json", '{"name": "acme", "plan": "free"}', "--oauth2-bearer", up.token
        )
        api_key = json.loads(consumer)["keys"][0]["key"]
        with ThreadPoolExecutor() as pool:
            load = pool.submit(shop.take_orders, stop)
            try:
                eventually(lambda: len(shop.jobs) > 20 or load.done())
                assert not load.done(), load.result()
                before_backup = len(shop.jobs)
                assert "which the services do not use" not in fastcore(tmp_path, "backup", "under-load")
                assert len(shop.jobs) > before_backup
            finally:
                stop.set()
            load.result()
        assert "is in use" in fastcore(tmp_path, "restore", "under-load", status=69)
        shop.close()
    finally:
        up.stop()
    fastcore(tmp_path, "backup", "at-rest")

    for backup, count in (("under-load", before_backup), ("at-rest", len(shop.jobs))):
        shutil.rmtree(tmp_path / "var")
        (tmp_path / "gateway.yaml").unlink()
        [move] = [line for line in fastcore(tmp_path, "restore", backup).splitlines() if line.startswith("  mv ")]
        subprocess.run(["sh", "-c", move], check=True)
        up = Up(tmp_path, "-c", "gateway.yaml")
        try:
            restored = Shop(up)
            assert restored.credentials == shop.credentials
            assert restored.kv.mget(f"order:{n}" for n in range(count)) == [b"%d" % n for n in range(count)]
            assert "reader" in str(restored.kv.acl_users())
            assert restored.orders_in_document() >= set(range(count))
            for jid in (shop.jobs[0], shop.jobs[count - 1]):
                assert admin(up, "tasks", f"/jobs/{jid}")[0] == 200
            assert "nightly" in admin(up, "tasks", "/schedules")[1]
            eventually(lambda: up.curl(f"curl {up.front}/", "--oauth2-bearer", api_key)[0] == 200)  # noqa: B023
            restored.close()
        finally:
            up.stop()


def test_backup_names_the_stores_in_postgresql_and_restores_the_acme_certificate(tmp_path: Path) -> None:
    (port,) = free_ports(1)

    def served_certificate() -> bytes | None:
        with contextlib.suppress(ssl.SSLCertVerificationError):
            connection = socket.create_connection(("127.0.0.1", port), SECONDS)
            with pebble.client.wrap_socket(connection, server_hostname="shop.test") as client:
                return client.getpeercert(binary_form=True)
        return None

    with contextlib.closing(PostgresServer()) as postgres, contextlib.closing(Pebble(tmp_path)) as pebble:
        store = f"postgresql://tester@127.0.0.1:{postgres.port}/postgres"
        tls = {"listen": f"127.0.0.1:{port}", "acme": pebble.settings(tmp_path / "var/acme", "shop.test")}
        variables = {"FASTCORE_TASKS_STORE": store, "FASTCORE_GATEWAY_STORE": store}
        variables["FASTCORE_GATEWAY_TLS"] = json.dumps(tls)
        up = Up(tmp_path, f"--listen=127.0.0.1:{pebble.http_port}", **variables)
        try:
            certificate = eventually(served_certificate, "the certificate", 3 * SECONDS)
            held, _, omitted = fastcore(tmp_path, "backup", "saved").partition("It does NOT hold:")
        finally:
            up.stop()
        assert "ACME" in held
        assert "jobs and schedules, in PostgreSQL" in omitted
        assert "the gateway's store, in PostgreSQL" in omitted

        shutil.rmtree(tmp_path / "var")
        fastcore(tmp_path, "restore", "saved")
        up = Up(tmp_path, **variables)
        try:
            assert served_certificate() == certificate
        finally:
            up.stop()
