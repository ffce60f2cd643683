"""Runs the gateway configuration of the Kong migration guide."""

import contextlib
import json
import time

import jwt
import requests

from tests.support.http1 import build_response
from tests.support.ports import free_ports
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS

SHOP = "https://shop.example.com"
SECRET = "s" * 32


def echo(wire):
    while True:
        request = wire.read_request()
        user = request["X-User"] or request["X-Consumer-Username"]
        wire.send(build_response(f"{request.target} {user} {request['apikey']}".encode(), "X-Powered-By: Python"))


def test_each_plugin_has_a_working_equivalent(start_guide, make_upstream, tmp_path):
    [port] = free_ports(1)
    hosts = {
        f"{name}:8000": f"127.0.0.1:{make_upstream().serve(echo).port}" for name in ("orders-1", "orders-2", "catalog")
    }
    with contextlib.closing(RedisServer(tmp_path)) as redis:
        control = start_guide(
            "kong",
            tmp_path,
            {**hosts, '[":8080"]': f'["127.0.0.1:{port}"]\ntrusted_proxies: [127.0.0.1]'},
            REDIS_URL=f"redis://127.0.0.1:{redis.port}/0",
            JWT_SECRET=SECRET,
            CONTROL_TOKEN=SECRET,
        )
        consumers = [json.loads((tmp_path / "consumers.jsonl").read_text())]
        admin = {"Authorization": f"Bearer {SECRET}"}
        assert requests.put(f"http://{control}/consumers", json=consumers, headers=admin, timeout=SECONDS).ok

        def send(method, path, headers=None, **options):
            return requests.request(
                method, f"http://127.0.0.1:{port}{path}", headers=headers, timeout=SECONDS, **options
            )

        token = jwt.encode({"iss": SHOP, "sub": "ann", "exp": time.time() + 600}, jwt.Key.load(SECRET, "HS256"))
        assert send("GET", "/orders/7").status_code == 401
        assert send("GET", "/orders/7", {"Authorization": f"Bearer {token}"}).text == "/v1/7 ann None"
        assert send("GET", "/orders/7", cookies={"session": token}).text == "/v1/7 ann None"
        assert send("POST", "/orders", cookies={"session": token}, data=bytes(1 + 2**20)).status_code == 413
        preflight = send("OPTIONS", "/orders", {"Origin": SHOP, "Access-Control-Request-Method": "PUT"})
        assert preflight.headers["Access-Control-Allow-Origin"] == SHOP

        key = {"apikey": "replace-with-a-generated-key"}
        responses = [send("GET", "/catalog/a", key) for _ in range(45)]
        assert responses[0].text == "/a partner None"
        assert "X-Powered-By" not in responses[0].headers
        assert "hit" in responses[9].headers["Cache-Status"]
        assert responses[-1].status_code == 429
        assert send("GET", "/catalog/a").status_code == 401
        assert send("PUT", "/catalog/a", key).status_code == 405
        assert send("GET", "/catalog/a", key | {"X-Forwarded-For": "192.0.2.1"}).status_code == 403
