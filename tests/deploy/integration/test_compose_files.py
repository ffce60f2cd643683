"""The Compose projects pass their validators. `make test-containers` runs them."""

import stat
import subprocess
from pathlib import Path

import pytest
from ruamel.yaml import YAML

from tests.deploy.support.compose import project
from tests.support.contracts.monitoring import promtool

pytestmark = pytest.mark.full
HIGH_AVAILABILITY = project.COMPOSE / "high-availability"


@pytest.fixture
def env_file(tmp_path: Path) -> Path:
    project.create_secrets(tmp_path)
    return tmp_path / ".env"


@pytest.mark.parametrize("name", project.PROJECTS)
def test_project_is_valid_mounts_existing_files_and_publishes_ports_only_on_loopback(name: str, env_file: Path) -> None:
    for service in project.load(name, env_file)["services"].values():
        for volume in service.get("volumes", ()):
            assert volume["type"] == "volume" or Path(volume["source"]).exists(), volume
        assert all(port["host_ip"] == "127.0.0.1" for port in service.get("ports", ()))


@pytest.mark.parametrize("name", project.PROJECTS)
def test_gateways_buffer_bodies_on_disk_and_applications_trust_only_them(name: str, env_file: Path) -> None:
    services = project.load(name, env_file)["services"]
    gateways = [service for key, service in services.items() if key.startswith("gateway")]
    for gateway in gateways:
        assert any((each["type"], each["target"]) == ("volume", "/var/tmp") for each in gateway["volumes"])
    addresses = ",".join(gateway["networks"]["default"]["ipv4_address"] for gateway in gateways)
    applications = [service for key, service in services.items() if key.startswith("app")]
    assert {each["environment"].get("FORWARDED_ALLOW_IPS") for each in applications} == {addresses}


def test_compose_rejects_a_misspelled_key_and_missing_secrets(env_file: Path, tmp_path: Path) -> None:
    original = project.COMPOSE / "single/compose.yaml"
    misspelled = tmp_path / "compose.yaml"
    misspelled.write_text(original.read_text().replace("read_only:", "readonly:"))
    assert "readonly" in project.compose_config(misspelled, env_file).stderr
    env_file.write_text("")
    assert "required variable" in project.compose_config(original, env_file).stderr


def test_secrets_are_distinct_private_and_never_overwritten(env_file: Path) -> None:
    text = env_file.read_text()
    values = [line.partition("=")[2] for line in text.splitlines()]
    assert len(set(values)) == len(values) and all(len(value) == 64 for value in values)
    assert stat.S_IMODE(env_file.stat().st_mode) == 0o600
    again = subprocess.run([project.COMPOSE / "create-secrets"], cwd=env_file.parent, capture_output=True)
    assert (again.returncode, env_file.read_text()) == (1, text)


def test_prometheus_config_passes_promtool(tmp_path: Path) -> None:
    config = HIGH_AVAILABILITY / "prometheus.yaml"
    checked = promtool("check", "config", "--syntax-only", config)
    assert checked.returncode == 0, checked.stderr
    (tmp_path / "misspelled.yaml").write_text(config.read_text().replace("static_configs", "static_config"))
    assert promtool("check", "config", "--syntax-only", tmp_path / "misspelled.yaml").returncode != 0


def test_grafana_is_provisioned_with_prometheus_and_the_mounted_dashboards(env_file: Path) -> None:
    services = project.load("high-availability", env_file)["services"]
    yaml = YAML(typ="safe")
    (provider,) = yaml.load(HIGH_AVAILABILITY / "grafana/dashboards.yaml")["providers"]
    targets = [Path(volume["target"]) for volume in services["grafana"]["volumes"]]
    mounted = {target.stem for target in targets if str(target.parent) == provider["options"]["path"]}
    assert mounted == {"gateway", "tasks", "realtime", "kv"}
    (source,) = yaml.load(HIGH_AVAILABILITY / "grafana/datasources.yaml")["datasources"]
    assert source["url"] == f"http://prometheus:{services['prometheus']['ports'][0]['target']}"
