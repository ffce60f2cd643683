"""The output relay shares the exceptions of the web process privately, within bounds, and then rests."""

import json
import select
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from fastcore_client._shared.units import Address
from fastcore_services.cli.child_output import HELD_MAX, TICK_SECONDS, OutputRelay
from fastcore_services.cli.up.exception_log import ExceptionLog
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.statistics import app_exceptions
from fastcore_services.gateway.statistics.recent_requests import KEPT
from tests.support.ports import free_ports

COUNT = HELD_MAX + 10
SCRIPT = f"""
import json, sys
for n in range({COUNT}):
    text = f"Traceback (most recent call last):\\n  frame\\nKeyError: {{n}}\\nfastcore request ID: r{{n}}"
    sys.stderr.write(json.dumps({{"request_id": "own", "exc": text}}) + "\\n" if n % 2 else f"failed\\n{{text}}\\n")
sys.stdin.read()
"""


@pytest.mark.full
@pytest.mark.parametrize("is_json", [True, False])
def test_flood_of_exceptions_loses_no_record_while_the_gateway_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], is_json: bool
) -> None:
    file = tmp_path / "exceptions"
    monkeypatch.setenv(app_exceptions.FILE_VARIABLE, str(file))
    gateway = load_settings(text=f"control: 127.0.0.1:{free_ports(1)[0]}").settings
    assert gateway is not None
    relay = OutputRelay(is_json)
    relay.exceptions = ExceptionLog(file, gateway, Address("127.0.0.1", 1))
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", SCRIPT], **pipes) as process:
        relay.add("web", process)
        select.select([relay], [], [])
        while select.select([relay], [], [], 8 * TICK_SECONDS)[0]:  # This ends only if the timer stops.
            relay.copy()
        output = capfd.readouterr().err
        relay.finish()
    shared = app_exceptions.read_file()
    assert shared is not None
    assert len(shared.exceptions) == KEPT
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert output.count("KeyError") == COUNT
    if is_json:
        records = [json.loads(line) for line in output.splitlines()]
        ids = [record.get("fastcore_request_id", record["request_id"]) for record in records]
        assert ids == [f"r{n}" for n in range(COUNT)]
        assert records[1]["request_id"] == "own"
