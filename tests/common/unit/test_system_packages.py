"""When tools/system-packages asks before it installs packages through sudo."""

import os
import pty
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.processes import ROOT
from tests.support.waiting import SECONDS

QUESTION = "with sudo? [y/N]"
COMMAND = "apt-get install -y --no-install-recommends liblua5.1-0-dev lua-bitop-dev"


class Machine:
    """A system that lacks Lua, and on which an ordinary user has a passwordless sudo that only records its calls."""

    def __init__(self, directory: Path):
        self._calls = directory / "calls"
        self._calls.touch()
        self._tools = directory / "tools"  # The script writes its log relative to its own location.
        self._tools.mkdir()
        for name in "system-packages", "quietly":
            shutil.copy(ROOT / "tools" / name, self._tools)
        sudo = f'echo "$*" >>{self._calls}; [ "$2" != tee ] || cat >/dev/null'
        for name, script in {"id": "echo 1000", "sudo": sudo, "apt-get": "exit 1"}.items():
            (self._tools / name).write_text(f"#!/bin/sh\n{script}\n")
            (self._tools / name).chmod(0o755)

    @property
    def has_installed(self) -> bool:
        return COMMAND in self._calls.read_text()

    @property
    def has_changed(self) -> bool:
        return self._calls.read_text() != "-n true\n"

    def install_node(self, version: str) -> None:
        fake_version = f"Object.defineProperty(process.versions, 'node', {{value: '{version}'}})"
        (self._tools / "node").write_text(f'#!/bin/sh\nexec {shutil.which("node")} -e "{fake_version}; $2"\n')
        (self._tools / "node").chmod(0o755)
        (self._tools / "npm").symlink_to("node")

    def run(self, stdin: int, stderr: int, group: str = "dev", **variables: str) -> subprocess.CompletedProcess[bytes]:
        environment = {"PATH": f"{self._tools}:{os.defpath}", "PKG_CONFIG": "false", "PYTHON": "false", **variables}
        command = [self._tools / "system-packages", group]
        return subprocess.run(command, stdin=stdin, stderr=stderr, env=environment, timeout=SECONDS)

    def run_on_terminal(self, typed: str, stderr: int | None = None, **variables: str) -> tuple[int, str]:
        """Return the exit status, and the text on the terminal."""
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, typed.encode())
            status = self.run(terminal, stderr or terminal, "dev", **variables).returncode
            os.write(terminal, b"\0")  # This marks the end of the output.
            shown = b""
            while not shown.endswith(b"\0"):
                shown += os.read(keyboard, 4096)
            return status, shown.decode()
        finally:
            os.close(keyboard)
            os.close(terminal)


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.mark.parametrize("typed", ["y\n", "Yes\n"])
def test_packages_are_installed_when_the_user_agrees(machine: Machine, typed: str) -> None:
    status, shown = machine.run_on_terminal(typed)
    assert status == 0 and QUESTION in shown and machine.has_installed


@pytest.mark.parametrize("typed", ["n\n", "\n", "\x04"], ids=["no", "enter", "end of input"])
def test_refusal_changes_nothing_and_prints_the_command(machine: Machine, typed: str) -> None:
    status, shown = machine.run_on_terminal(typed)
    assert status == 1 and QUESTION in shown and f"sudo {COMMAND}" in shown
    assert not machine.has_changed


def test_user_is_asked_even_if_the_output_is_redirected(machine: Machine) -> None:
    status, shown = machine.run_on_terminal("n\n", stderr=subprocess.DEVNULL)
    assert status == 1 and QUESTION in shown and not machine.has_changed


def test_ci_is_not_asked_even_on_a_terminal(machine: Machine) -> None:
    status, shown = machine.run_on_terminal("n\n", CI="true")
    assert status == 0 and QUESTION not in shown and machine.has_installed


def test_nothing_is_asked_without_a_terminal(machine: Machine) -> None:
    result = machine.run(subprocess.DEVNULL, subprocess.PIPE)
    assert result.returncode == 0 and QUESTION.encode() not in result.stderr and machine.has_installed


@pytest.mark.parametrize(("version", "status"), [("18.20.4", 1), ("26.0.0", 0)])
def test_old_node_is_refused_before_any_test_runs(machine: Machine, version: str, status: int) -> None:
    machine.install_node(version)
    result = machine.run(subprocess.DEVNULL, subprocess.PIPE, "test")
    assert (result.returncode, b"need Node.js 26 or newer" in result.stderr) == (status, bool(status))
