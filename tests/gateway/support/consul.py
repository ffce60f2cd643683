"""A real Consul agent in development mode."""

import json
import subprocess
import urllib.request
from pathlib import Path

from tests.support import conda
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually


class Consul:
    """An agent with default settings on free ports. `dns` is the address of its DNS server, once it has been started."""

    def __init__(self, directory: Path):
        self._directory = directory
        self._program = conda.program("consul", "1.7.3")
        self._ports = dict(zip(("dns", "http", "serf_lan", "server"), free_ports(4), strict=True))
        self._process: subprocess.Popen[bytes] | None = None
        self.dns = f"127.0.0.1:{self._ports['dns']}"

    def start(self) -> None:
        settings = {"disable_update_check": True, "ports": self._ports | {"grpc": -1, "serf_wan": -1}}
        file = self._directory / "consul.json"
        file.write_text(json.dumps(settings))
        command = [self._program, "agent", "-dev", "-bind", "127.0.0.1", "-node", "one", "-config-file", str(file)]
        with (self._directory / "consul.log").open("w") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        eventually(self._is_ready, "Consul has registered itself")

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait(SECONDS)

    def register(self, name: str, port: int, host: str = "", weight: int = 1) -> None:
        """Register an instance of a service. Without `host`, it has the address of the agent's node."""
        weights = {"Passing": weight, "Warning": 1}
        service = {"ID": f"{name}-{host}-{port}", "Name": name, "Address": host, "Port": port, "Weights": weights}
        self._call("PUT", "agent/service/register", service)

    def deregister(self, name: str, port: int, host: str = "") -> None:
        self._call("PUT", f"agent/service/deregister/{name}-{host}-{port}", {})

    def _is_ready(self) -> bool:
        try:
            return bool(json.loads(self._call("GET", "catalog/service/consul")))
        except OSError:
            return False

    def _call(self, method: str, path: str, body: object = None) -> bytes:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{self._ports['http']}/v1/{path}", data, method=method)
        with urllib.request.urlopen(request, timeout=SECONDS) as response:  # noqa: S310
            return response.read()
