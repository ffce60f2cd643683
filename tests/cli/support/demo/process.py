"""Runs `fastcore demo` with a real-time backend that has the same namespaces as under `fastcore up`."""

import json
import os
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

from fastcore_services.cli.up.services import DEMO_NAMESPACES
from tests.realtime.support.process import KEY, RealtimeProcess
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

SECRET = "of-the-demo-alone-" * 2


class DemoProcess:
    def __init__(self, directory: Path):
        [port] = free_ports(1)
        self.url = f"http://127.0.0.1:{port}"
        settings = (
            f"origins: ['{self.url}']\n"
            "tokens: {keys: [{alg: HS256, key: '${TOKEN_SECRET}'}]}\n"
            f"collab: {{directory: {directory / 'texts'}, clients: write}}\n"
            f"namespaces: {json.dumps(DEMO_NAMESPACES)}\n"
        )
        self.backend = RealtimeProcess(directory, settings, environment={"TOKEN_SECRET": SECRET})
        self._log = (directory / "demo.log").open("w+")
        self._process = subprocess.Popen(
            [
                *(
                    sys.executable,
                    "-m",
                    "fastcore_services.cli.main",
                    "demo",
                    "--listen",
                    self.url.removeprefix("http://"),
                ),
                *("--realtime", f"http://127.0.0.1:{self.backend.port}"),
            ],
            env={
                **os.environ,
                "FASTCORE_DEMO_MODULES": "",  # Use the CDN even if the packages have been downloaded.
                "FASTCORE_REALTIME_API_KEY": KEY,
                "FASTCORE_REALTIME_TOKEN_SECRET": SECRET,
            },
            stdout=self._log,
            stderr=subprocess.STDOUT,
        )
        eventually(self._is_ready, "the demo application")

    def _is_ready(self) -> bool:
        try:
            return bool(self.get("/"))
        except OSError:
            assert self._process.poll() is None, self.log()
            return False

    def get(self, path: str) -> Any:
        with urllib.request.urlopen(self.url + path, timeout=SECONDS) as response:  # noqa: S310
            return response.read().decode()

    def log(self) -> str:
        self._log.seek(0)
        return self._log.read()

    def stop(self) -> None:
        self._process.terminate()
        self._process.wait(SECONDS)
        text = self.log()
        self._log.close()
        self.backend.stop()
        assert "Traceback" not in text and "leaked" not in text, text
