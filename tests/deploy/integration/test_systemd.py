"""The systemd units pass `systemd-analyze`, and their commands accept the settings that the install script writes."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from fastcore_services.cli.main import parser
from fastcore_services.realtime.config import load_settings
from tests.deploy.support.commands import check_command
from tests.support.installation import run_checked
from tests.support.processes import ROOT

SERVICES = "gateway", "tasks", "realtime", "kv", "worker"
FASTCORE = "/opt/fastcore/bin/fastcore"
CLIENT = "/srv/app/.venv/bin/fastcore-client"


def install(root: Path) -> Path:
    run_checked(ROOT / "deploy/systemd/install", env=os.environ | {"DESTDIR": str(root)})
    return root


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return install(tmp_path_factory.mktemp("root"))


def analyze(root: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run systemd-analyze on the installed units. Their commands must exist, so the test replaces them."""
    units = sorted(root.glob("etc/systemd/system/*.service"))
    for unit in units:
        unit.write_text(re.sub(f"{FASTCORE}|{CLIENT}|/bin/kill", sys.executable, unit.read_text()))
    return subprocess.run(["systemd-analyze", *arguments, *units], capture_output=True, text=True)


def test_units_pass_verification_and_a_misspelt_key_does_not(tmp_path: Path) -> None:
    verified = analyze(install(tmp_path), "verify", "--recursive-errors=no")
    assert (verified.returncode, verified.stderr) == (0, "")
    (common,) = tmp_path.glob("etc/systemd/system/fastcore-.service.d/*")
    common.write_text(common.read_text().replace("KillMode", "KilMode"))
    verified = analyze(tmp_path, "verify", "--recursive-errors=no")
    assert verified.returncode != 0 and "KilMode" in verified.stderr


def test_units_have_a_low_exposure_score(tmp_path: Path) -> None:
    scored = analyze(install(tmp_path), "security", "--offline=true", "--threshold=20")
    assert scored.returncode == 0 and scored.stdout.count("Overall exposure level") == len(SERVICES), scored.stdout


@pytest.mark.parametrize("service", SERVICES)
def test_commands_are_valid_and_have_time_to_drain(root: Path, service: str, monkeypatch: pytest.MonkeyPatch) -> None:
    unit = (root / f"etc/systemd/system/fastcore-{service}.service").read_text().replace("/etc/", f"{root}/etc/")

    def values(key: str) -> list[str]:
        return re.findall(rf"^{key}=(.*)", unit, re.MULTILINE)

    environment = {}
    for file in values("EnvironmentFile"):
        environment |= dict(re.findall(r"^(\w+)=(.*)", Path(file).read_text(), re.MULTILINE))
    unit = re.sub(r"\$\{(\w+)\}", lambda reference: environment[reference[1]], unit)
    if service != "worker":
        monkeypatch.chdir(*values("WorkingDirectory"))
        assert set(re.findall(r"/var/lib/[^/]+", Path(f"{service}.yaml").read_text())) <= {
            f"/var/lib/fastcore-{service}"
        }
    program, *start = shlex.split(values("ExecStart")[0])
    checker, *reload = shlex.split(values("ExecReload")[0])
    assert program == checker == (CLIENT if service == "worker" else FASTCORE)
    parser(reload).parse_args(reload)
    assert check_command(start, environment).stop_seconds + 10 <= int(*values("TimeoutStopSec"))
    assert f"\nu {values('User')[0]} " in (root / "etc/sysusers.d/fastcore.conf").read_text()


def test_second_installation_keeps_settings_and_secrets_which_other_users_cannot_read(tmp_path: Path) -> None:
    (install(tmp_path) / "etc/fastcore/kv/kv.yaml").write_text("{}")
    before = {file: file.read_text() for file in tmp_path.glob("etc/fastcore/*/*")}
    install(tmp_path)
    assert before == {file: file.read_text() for file in before}
    assert len({text for file, text in before.items() if file.name == "control.secret"}) == 1  # for the console
    assert not [file for file in before if file.stat().st_mode & 0o027]


def test_real_time_server_and_worker_get_the_secrets_that_streams_need(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    etc = root / "etc/fastcore"
    worker = dict(re.findall(r"^(\w+)=(.*)", (etc / "worker/worker.env").read_text(), re.MULTILINE))
    monkeypatch.chdir(etc / "realtime")
    settings = load_settings("realtime.yaml").settings
    assert settings.tasks.get_secret_value() == worker["FASTCORE_TASKS_URL"]
    assert settings.api_key.get_secret_value() == worker["FASTCORE_REALTIME_API_KEY"]
    assert worker["FASTCORE_REALTIME_URL"] == "http://127.0.0.1:8000"
