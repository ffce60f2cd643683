"""What the real-time backend makes of the machine it runs on."""

import subprocess
import sys

import falcon.testing
import pytest

from fastcore_services.realtime.config.settings import load_settings
from fastcore_services.realtime.service import RealtimeApp

PROGRAM = """\
import resource
from fastcore_services.realtime.config.settings import Realtime
from fastcore_services.realtime.serving import within_files
resource.setrlimit(resource.RLIMIT_NOFILE, ({soft}, {hard}))
settings = within_files(Realtime(limits={{"connections": 900}}))
print(settings.limits.connections, settings.webhooks.at_once, *resource.getrlimit(resource.RLIMIT_NOFILE))
"""


@pytest.mark.parametrize(
    ("soft", "hard", "expected"),
    [
        (300, 2000, "900 64 2000 2000"),
        (300, 1000, "658 64 1000 1000"),
        (256, 256, "144 32 256 256"),
    ],
)
def test_there_are_files_for_all_clients(soft: int, hard: int, expected: str) -> None:
    program = PROGRAM.format(soft=soft, hard=hard)
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=20)
    assert (done.stdout.strip(), done.stderr) == (expected, "")


def test_control_plane_returns_503_before_the_service_has_started() -> None:
    settings = load_settings(text="", environ={}).settings
    assert settings is not None
    asking = falcon.testing.TestClient(RealtimeApp(settings), headers={"Host": "localhost"})
    ready = asking.simulate_get("/readyz")
    assert ready.status_code == 503 and "not started" in ready.json["reasons"][0]
    assert asking.simulate_get("/status").json["workers"] == []
    for path in ("/connections", "/channels", "/channels/a", "/statistics", "/metrics"):
        assert asking.simulate_get(path).status_code == 503, path
