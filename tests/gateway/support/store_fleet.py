"""Several gateways that share one store, and requests to their admin APIs."""

import contextlib
import http.client
import json
import secrets
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS, eventually


def new_database(server: PostgresServer, port: int | None = None) -> str:
    """Create an empty database, and return its URL. `port` is that of a relay or pooler in front of the server."""
    name = f"gateway_{secrets.token_hex(4)}"
    server.run(f"CREATE DATABASE {name}")
    return f"postgresql://tester@127.0.0.1:{port or server.port}/{name}"


class StoreFleet(contextlib.ExitStack):
    """Starts gateways with the store at `location`, a URL or a path, and stops them on exit."""

    def __init__(self, directory: Path, location: str):
        super().__init__()
        self._directory = directory
        self.location = location

    def settings(self, settings: str) -> str:
        return f"store: '{self.location}'\n{settings}"

    def start(self, settings: str, **options: Any) -> Gateway:
        gateway = Gateway(self._directory, self.settings(settings), token=True, **options)
        self.callback(lambda: gateway.process.returncode is None and gateway.stop())
        return gateway

    def start_three(self, settings: str, **options: Any) -> list[Gateway]:
        """Start three gateways, and wait until they know of each other."""
        with ThreadPoolExecutor(3) as pool:
            gateways = list(pool.map(lambda _: self.start(settings, **options), range(3)))
        eventually(lambda: len(call(gateways[0], "GET", "/gateways")[1]["gateways"]) >= 3, "all gateways to register")
        return gateways


def call(gateway: Gateway, method: str, path: str, body: Any = None, **headers: str) -> tuple[int, Any]:
    """Send JSON, or YAML if `body` is a string, to the admin API. Return the status and the decoded response."""
    is_yaml = isinstance(body, str)
    fields = gateway.authorization | {"Content-Type": "application/yaml" if is_yaml else "application/json"}
    fields |= {name.replace("_", "-"): value for name, value in headers.items()}
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", gateway.control, timeout=SECONDS)) as connection:
        connection.request(method, path, body if is_yaml or body is None else json.dumps(body), fields)
        response = connection.getresponse()
        return response.status, json.load(response)


def create_consumer(gateway: Gateway, name: str, plan: str, **fields: Any) -> str:
    """Create a consumer, and return its generated key."""
    status, consumer = call(gateway, "POST", "/consumers", {"name": name, "plan": plan, **fields})
    assert status == 201, consumer
    return str(consumer["keys"][0]["key"])


def status_with(gateway: Gateway, credential: str | None, path: str = "/", *lines: str) -> int:
    """Return the status of a request with this key or token."""
    authorization = [f"Authorization: Bearer {credential}"] if credential else []
    return gateway.request(get(path, *authorization, *lines)).status


def stored_usage(gateway: Gateway, consumer: str) -> tuple[int, int]:
    """Return the units and requests that the store has for a consumer, in all months. Waits while it is away."""

    def read() -> tuple[int, Any] | None:
        reply = call(gateway, "GET", f"/usage?consumer={consumer}&from=2020-01&to=2099-12")
        return None if reply[0] == 503 else reply

    _, rows = eventually(read, "the store")
    return sum(row["units"] for row in rows), sum(row["requests"] for row in rows)
