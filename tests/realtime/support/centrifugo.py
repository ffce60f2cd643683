"""Runs Centrifugo, and translates its configuration as docs/realtime/migrate-centrifugo.md describes."""

import contextlib
import json
import urllib.request
from pathlib import Path
from typing import Any

from tests.realtime.support.process import KEY
from tests.support.logged_process import LoggedProcess
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually

PROGRAM = ROOT / "build/centrifugo-6.9.1/centrifugo"


class CentrifugoProcess(LoggedProcess):
    """A running Centrifugo node with the same API key and transports as `RealtimeProcess`."""

    def __init__(self, directory: Path, configuration: dict[str, Any]):
        super().__init__()
        assert PROGRAM.exists(), f"{PROGRAM} does not exist; `make test-peers` installs it"
        (self.port,) = free_ports(1)
        enabled = {name: {"enabled": True} for name in ("health", "sse", "http_stream")}
        own = {
            "http_server": {"address": "127.0.0.1", "port": self.port},
            "http_api": {"key": KEY},
            "usage_stats": {"disabled": True},
        }
        file = directory / "config.json"
        file.write_text(json.dumps(configuration | enabled | own))
        self.spawn([str(PROGRAM), "--config", str(file)])
        eventually(self._is_ready, "Centrifugo is ready")

    def _is_ready(self) -> bool:
        assert self.process.poll() is None, self.log_text()
        with (
            contextlib.suppress(OSError),
            urllib.request.urlopen(f"http://127.0.0.1:{self.port}/health", None, SECONDS),
        ):
            return True
        return False


def translate(configuration: dict[str, Any]) -> str:
    """Return our settings, as YAML, for the parts of Centrifugo's configuration that the comparison uses."""
    client = configuration["client"]
    channel = configuration["channel"]
    proxies = client["proxy"] | channel["proxy"] | {"rpc": configuration["rpc"]["proxy"]}
    settings = {
        "origins": client["allowed_origins"],
        "tokens": {"keys": [{"alg": "HS256", "key": "${REALTIME_TEST_SECRET}"}]},
        "limits": {"channels": client["channel_limit"]},
        "webhooks": {name: _webhook(proxy) for name, proxy in proxies.items()},
        "channels": _channel_options(channel["without_namespace"]),
        "namespaces": {namespace["name"]: _channel_options(namespace) for namespace in channel["namespaces"]},
    }
    if "engine" in configuration:
        settings["redis"] = configuration["engine"]["redis"]["address"]
    return "".join(f"{name}: {json.dumps(value)}\n" for name, value in settings.items())


def _webhook(proxy: dict[str, Any]) -> dict[str, Any]:
    return {"url": proxy["endpoint"], "timeout": proxy["timeout"], "headers": proxy["http_headers"]}


def _channel_options(namespace: dict[str, Any]) -> dict[str, Any]:
    return {name.replace("_proxy_enabled", "_webhook"): value for name, value in namespace.items() if name != "name"}
