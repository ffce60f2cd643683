"""Start-up of the real-time server: file descriptor limits and readiness."""

import subprocess
import sys

import falcon.testing
import pytest

from fastcore_services.realtime.config.settings import load_settings
from fastcore_services.realtime.service import RealtimeApp

PROGRAM = """\
import resource
from fastcore_services.realtime.config.settings import Realtime
from fastcore_services.realtime.serving import apply_file_limit
resource.setrlimit(resource.RLIMIT_NOFILE, ({soft}, {hard}))
settings = apply_file_limit(Realtime(limits={{"connections": 900}}))
print(settings.limits.connections, settings.webhooks.max_concurrent, *resource.getrlimit(resource.RLIMIT_NOFILE))
"""


@pytest.mark.parametrize(
    ("soft", "hard", "expected"),
    [
        (300, 2000, "900 64 2000 2000"),
        (300, 1000, "658 64 1000 1000"),
        (256, 256, "144 32 256 256"),
    ],
)
def test_connection_and_webhook_limits_are_lowered_to_fit_file_limit(soft: int, hard: int, expected: str) -> None:
    program = PROGRAM.format(soft=soft, hard=hard)
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=20)
    assert (done.stdout.strip(), done.stderr) == (expected, "")


def test_control_plane_returns_503_before_the_service_has_started() -> None:
    settings = load_settings(text="", environ={}).settings
    assert settings is not None
    client = falcon.testing.TestClient(RealtimeApp(settings), headers={"Host": "localhost"})
    ready = client.simulate_get("/readyz")
    assert ready.status_code == 503 and "not started" in ready.json["reasons"][0]
    assert client.simulate_get("/status").json["workers"] == []
    for path in ("/connections", "/channels", "/channels/a", "/statistics", "/metrics"):
        assert client.simulate_get(path).status_code == 503, path
