"""Runs the examples of docs/realtime/backend.md with FastAPI, Django and PostgreSQL."""

import contextlib
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict
from websockets.sync.client import connect

from tests.realtime.support.functions import ENVIRONMENT, TOKENS, signed
from tests.realtime.support.process import Client, RealtimeProcess
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

PAGE = (Path(__file__).parents[3] / "docs/realtime/backend.md").read_text()
WEBHOOK_SETTINGS, BACKEND, FUNCTION_SETTINGS, FUNCTIONS = re.findall(r"```\w+\n(.*?)```", PAGE, re.DOTALL)

QUERIES = """
from asgiref.sync import sync_to_async
from django.db import connection

def query(data, caller):
    with connection.cursor() as cursor:
        cursor.execute("select pg_backend_pid(), pg_sleep(0.01)")
        return cursor.fetchone()[0]

async def async_query(data, caller):
    return await sync_to_async(query)(data, caller)
"""


def test_fastapi_example_authenticates_by_cookie_and_validates_publications(tmp_path: Path) -> None:
    (tmp_path / "backend.py").write_text(BACKEND)
    (port,) = free_ports(1)
    secret = {"WEBHOOK_SECRET": "replace-this-secret"}
    settings = WEBHOOK_SETTINGS.replace(":9100", f":{port}")
    settings = re.sub(r"(http://\S+)", r"{url: '\1', timeout: 4500ms}", settings)
    with contextlib.ExitStack() as stack:
        command = [sys.executable, "-m", "uvicorn", "--port", str(port), "backend:app"]
        uvicorn = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, env=os.environ | secret))
        stack.callback(uvicorn.kill)
        server = RealtimeProcess(tmp_path, settings, workers=1)
        stack.callback(server.stop)

        def error_without_cookie() -> int:
            with connect(server.url) as socket:
                socket.send('{"id":1,"connect":{}}')
                return int(json.loads(socket.recv(SECONDS))["error"]["code"])

        eventually(lambda: error_without_cookie() == 101, "the backend refuses the client")
        with Client(server.url, {}, additional_headers={"Cookie": "session=cookie-of-ann"}) as client:
            client.subscribe("chat:a")
            assert client.command("publish", channel="chat:a", data=5)["error"]["code"] == 1000
            client.command("publish", channel="chat:a", data="hello")
            assert client.push()["pub"]["data"] == {"text": "hello", "author": "ann"}


@pytest.mark.parametrize("max_age", [0, None])
def test_django_functions_use_a_bounded_number_of_connections(tmp_path: Path, max_age: int | None) -> None:
    with contextlib.ExitStack() as stack:
        postgres = PostgresServer()
        stack.callback(postgres.close)
        address = conninfo_to_dict(postgres.dsn)
        database = {key.upper(): address[key] for key in ("host", "port", "user")}
        database |= {"ENGINE": "django.db.backends.postgresql", "NAME": address["dbname"], "CONN_MAX_AGE": max_age}
        database |= {"OPTIONS": {"application_name": "shop"}}  # type: ignore[dict-item]
        (tmp_path / "shop").mkdir()
        (tmp_path / "shop/rpc.py").write_text(FUNCTIONS + QUERIES)
        (tmp_path / "shop/settings.py").write_text(
            f"DATABASES = {{'default': {database}}}\n"
            "INSTALLED_APPS = ['django.contrib.auth', 'django.contrib.contenttypes']\n"
        )
        postgres.run("create table auth_user as select 1 as id, 'ann' as username, '' as first_name")
        settings = f"{FUNCTION_SETTINGS}  query: shop.rpc:query\n  async_query: shop.rpc:async_query\n{TOKENS}"
        settings += "limits: {function_calls: 3}\ntimeouts: {function: 1m}\n"
        environment = {**ENVIRONMENT, "DJANGO_SETTINGS_MODULE": "shop.settings", "PYTHONPATH": str(tmp_path)}
        server = RealtimeProcess(tmp_path, settings, workers=1, environment=environment)
        stack.callback(server.stop)
        client = stack.enter_context(server.connect(token=signed(sub="1")))
        assert client.command("rpc", method="rename", data={"name": "Ann"})["rpc"] == {"data": {"name": "Ann"}}
        assert postgres.run("select first_name from auth_user") == [("Ann",)]
        assert client.command("rpc", method="count_users")["rpc"] == {"data": 1}
        with server.connect(token=signed(sub="1", meta={"read_only": True})) as reader:
            assert reader.command("rpc", method="rename")["error"]["code"] == 403

        replies = [reply for name in ("query", "async_query") for reply in client.pipeline(20, "rpc", method=name)]
        backends = {reply["rpc"]["data"] for reply in replies}
        ours = "from pg_stat_activity where application_name = 'shop'"
        if max_age == 0:
            eventually(lambda: not postgres.run(f"select pid {ours}"), "all connections are closed")
        else:
            assert len(backends) <= 3
            postgres.run(f"select pg_terminate_backend(pid, 60000) {ours}")
            assert all("rpc" in reply for reply in client.pipeline(6, "rpc", method="query"))
