"""Empty and truncated config and secret files are errors, and an interrupted setup can be run again."""

import contextlib
import itertools
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from fastcore_client._shared.exits import CONFIG, CommandError
from fastcore_client._shared.units import Address
from fastcore_services.cli.kv import cluster
from fastcore_services.cli.main import main
from fastcore_services.cli.up.files import Files
from fastcore_services.cli.up.routes import demo_routes
from fastcore_services.common.config.damage import END_MARKER, find_damage
from fastcore_services.common.config.referenced_files import BYTES_MAX
from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.config import checked
from tests.support.ports import free_ports

SERVICES = ["gateway", "tasks", "realtime", "kv"]
EMPTY = {"no_bytes": "", "whitespace": " \n\t\n", "nul_bytes": "\0" * 300}
ADDRESS = Address("127.0.0.1", 1)
CONTROL = Address("127.0.0.1", 2)


@pytest.fixture(autouse=True)
def private_defaults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("fastcore_services.cli.kv.setup.PORTS", tuple(free_ports(3)))


def check(service: str, text: str) -> int:
    Path("service.yaml").write_text(text)
    return main(["check", "--service", service, "-c", "service.yaml"])


@pytest.mark.parametrize("service", SERVICES)
@pytest.mark.parametrize("text", [*EMPTY.values(), "# comment\n---\n"], ids=[*EMPTY, "comments"])
def test_empty_config_file_is_an_error_but_an_empty_mapping_selects_the_defaults(
    service: str, text: str, capsys: Any
) -> None:
    assert check(service, text) == CONFIG
    error = capsys.readouterr().err
    assert "service.yaml: the file must not be empty" in error and "write {}" in error
    assert check(service, "{}") == 0


@pytest.mark.parametrize("text", EMPTY.values(), ids=EMPTY)
@pytest.mark.parametrize(
    ("service", "settings"),
    [
        *(pytest.param(service, "control_token: '${file:secret}'", id=f"{service}_token") for service in SERVICES),
        pytest.param("kv", "password: '${file:secret}'", id="password"),
        pytest.param("realtime", "tokens: {keys: [{alg: HS256, key: '${file:secret}'}]}", id="signing_key"),
        pytest.param("realtime", "tokens: {jwks_url: 'https://a/b', jwks_ca_file: secret}", id="ca"),
        pytest.param("tasks", "tls: {certificate: secret, key: secret}", id="certificate"),
    ],
)
def test_empty_secret_is_an_error(service: str, settings: str, text: str, capsys: Any) -> None:
    Path("secret").write_text(text)
    assert check(service, settings) == CONFIG
    assert "secret: the file is empty; restore it" in capsys.readouterr().err


def test_every_truncation_of_a_generated_file_is_detected(tmp_path: Path) -> None:
    files = Files(tmp_path)
    assert main(["kv", "init", "--dir", "node"]) == 0
    generated = files.write_gateway(demo_routes(ADDRESS, CONTROL, None))
    for file in [generated, "node/kv.yaml", *cluster.write_settings(Path("cluster"), 1)]:
        text = Path(file).read_text().rstrip()
        assert find_damage(text) is None
        assert all(find_damage(text[:length]) for length in range(len(text)))


def test_generated_config_is_valid_with_appended_settings_but_is_rejected_if_truncated(capsys: Any) -> None:
    assert main(["kv", "init", "--dir", "node"]) == 0
    text = Path("node/kv.yaml").read_text()
    assert check("kv", text + "zone: west") == 0
    truncated = text.partition("\ndata:")[0]
    assert check("kv", truncated) == CONFIG
    assert f'service.yaml: the file is truncated: the line "{END_MARKER}"' in capsys.readouterr().err
    assert check("kv", f"{truncated}\n{END_MARKER}\n") == 0


def test_fastcore_up_regenerates_a_secret_after_its_empty_file_is_deleted(tmp_path: Path) -> None:
    files = Files(tmp_path)
    (file := files.directory / "realtime-api.secret").touch()
    with pytest.raises(CommandError, match=r"realtime-api\.secret: the file is empty; .* delete it"):
        files.ensure_secret("realtime-api")
    file.unlink()
    files.ensure_secret("realtime-api")
    assert file.read_text()


def run_until_sync(command: Callable[[], object], number: int) -> bool:
    """Interrupt `command` at its nth sync. Return whether it finished before that."""
    calls = itertools.count()

    def fsync(_: int) -> None:
        if next(calls) == number:
            raise SystemExit

    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(SystemExit):
        patch.setattr(os, "fsync", fsync)
        command()
        return True
    return False


@pytest.mark.parametrize("nodes", [1, 2], ids=["init", "cluster"])
def test_interrupted_kv_setup_is_completed_by_running_it_again(nodes: int) -> None:
    for step in itertools.count():
        directory = Path(str(step))

        def set_up(directory: Path = directory) -> None:
            if nodes > 1:
                cluster.write_settings(directory, nodes)
            elif not (directory / "kv.yaml").exists():
                assert main(["kv", "init", "--dir", str(directory)]) == 0

        is_finished = run_until_sync(set_up, step)
        assert run_until_sync(set_up, -1)
        records = [node_record.load(Path(checked(str(file)).settings.data)) for file in directory.glob("*.yaml")]
        assert len(records) == nodes and len({each.cluster_id for each in records}) == 1
        assert all(each.cluster for each in records)
        if is_finished:
            break
    assert step > 8


def test_temporary_file_of_an_interrupted_kv_init_does_not_overwrite_an_existing_config() -> None:
    Path("node").mkdir()
    Path("node/.kv.yaml.staged").write_text("zone: stale\n")
    Path("node/kv.yaml").write_text("zone: mine\n")
    assert main(["kv", "init", "--dir", "node"]) == CONFIG
    assert [file.read_text() for file in Path("node").iterdir()] == ["zone: mine\n"]


def test_ca_bundle_may_exceed_the_size_limit_for_secret_files() -> None:
    Path("bundle").write_bytes(b"# comment\n" * (BYTES_MAX // 5))
    assert check("realtime", "tokens: {jwks_url: 'https://a/b', jwks_ca_file: bundle}") == 0
