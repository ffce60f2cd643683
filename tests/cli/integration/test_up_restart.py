"""A service that `fastcore up` restarts after a crash has its previous settings, whatever its files now contain."""

import contextlib
import os
import signal
import subprocess
from pathlib import Path

import pytest
import redis

from tests.support.ports import free_ports
from tests.support.processes import children, command_line
from tests.support.up_command import Up
from tests.support.waiting import SECONDS, eventually


def crash(up: Up, *names: str) -> None:
    """Kill the masters of the named services, and wait until the supervisor has noticed."""
    seen = len(up.lines)
    for pid in children(up.process.pid):
        if command_line(pid) in [f"fastcore {name}" for name in names]:
            os.kill(pid, signal.SIGKILL)
    eventually(lambda: sum("restarting it" in line for line in up.lines[seen:]) == len(names), "the crashes")


def wait_for_log(up: Up, text: str) -> None:
    eventually(lambda: any(text in line for line in up.lines), text, 3 * SECONDS)


def body(up: Up, command: str) -> str:
    with contextlib.suppress(subprocess.CalledProcessError):
        return up.curl(command)[1]
    return ""


@pytest.mark.full
def test_crashed_services_come_back_with_the_settings_that_they_last_accepted(tmp_path: Path) -> None:
    def write(**files: str) -> None:
        for name, text in files.items():
            (tmp_path / name).write_text(f"{text}\n")

    def slowlog_size() -> str | None:
        with contextlib.suppress(redis.ConnectionError), redis.Redis("127.0.0.1", port, password="first") as client:
            return str(client.config_get("slowlog-max-len")["slowlog-max-len"])
        return None

    port, other_port = free_ports(2)
    kv = "{listen: '127.0.0.1:%d', password: %s, slowlog: {max_len: %d}}"
    routes = "routes: [{path: /, respond: %s}]"
    write(kv=kv % (port, "first", 1), gateway=routes % "first", realtime="{workers: 1, api_key: '${file:key}'}")
    write(key="the-first-api-key", tasks="{}")
    up = Up(
        tmp_path, "--workers=1", "-c", "gateway", *(f"--{name}-config={name}" for name in ("kv", "realtime", "tasks"))
    )
    try:
        write(kv=kv % (port, "first", 2))
        up.process.send_signal(signal.SIGHUP)
        eventually(lambda: sum("reload complete" in line for line in up.lines) == 4, "the reloads", 3 * SECONDS)
        write(gateway=routes % "second")
        wait_for_log(up, "is active (file)")

        write(kv=kv % (other_port, "second", 3), key="the-second-api-key", gateway="routes: [")
        (tmp_path / "tasks").unlink()
        up.process.send_signal(signal.SIGHUP)
        wait_for_log(up, "the reload is cancelled")
        crash(up, "kv", "realtime", "tasks", "gateway")
        eventually(lambda: slowlog_size() == "2", "KV is back", 3 * SECONDS)
        eventually(lambda: body(up, f"curl {up.front}/") == "second", "the gateway is back", 3 * SECONDS)
        for name in ("realtime", "tasks"):
            command = f"curl --oauth2-bearer {up.token} {up.console}/instances/{name}/status"
            eventually(lambda command=command: up.curl(command)[0] == 200, f"{name} is back", 3 * SECONDS)

        # The gateway still watches its file.
        write(gateway=routes % "third")
        eventually(lambda: body(up, f"curl {up.front}/") == "third", "the edit is applied", 3 * SECONDS)
    finally:
        assert up.stop() == 0
