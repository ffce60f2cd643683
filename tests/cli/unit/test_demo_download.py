"""Downloading the demos' npm packages from a local registry, and serving them instead of the CDN's."""

import io
import json
import sys
import tarfile
import threading
from collections.abc import Iterator
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from typing import Any

import falcon.testing
import pytest

from fastcore_services.demo import download, modules
from fastcore_services.demo.app import create_app
from fastcore_services.demo.settings import from_environment
from tests.support.ports import free_ports

PACKAGE = "@scope/lib"
FILES = {
    "package.json": json.dumps({"version": "1.0.0", "main": "dist/index.js"}),
    "dist/index.js": "export const one = 1;",
    "LICENSE": "MIT",
}


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_: Any) -> None:
        """Keep requests out of the captured stderr."""


def publish(registry: Path, files: dict[str, str]) -> Path:
    path = registry / PACKAGE / "-/lib-1.0.0.tgz"
    path.parent.mkdir(parents=True, exist_ok=True)
    with tarfile.open(path, "w:gz") as archive:
        for name, text in files.items():
            member = tarfile.TarInfo(f"package/{name}")
            member.size = len(text)
            archive.addfile(member, io.BytesIO(text.encode()))
    return path


def files_in(directory: Path) -> set[str]:
    return {str(file.relative_to(directory)) for file in directory.rglob("*") if file.is_file()}


@pytest.fixture
def prefix(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Pin a single package, and move the default directory into an empty `sys.prefix`."""
    for name, text in FILES.items():
        file = tmp_path / "node_modules" / PACKAGE / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    monkeypatch.setattr(modules, "ENTRIES", {PACKAGE: ""})
    pinned = modules.read(tmp_path / "node_modules")
    monkeypatch.setattr(modules, "pinned", lambda: pinned)
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "prefix"))
    for variable in ("FASTCORE_DEMO_MODULES", "npm_config_registry", "NPM_CONFIG_REGISTRY"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("no_proxy", "*")
    return tmp_path / "prefix"


@pytest.fixture
def registry(prefix: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    directory = tmp_path / "registry"
    with HTTPServer(("127.0.0.1", 0), partial(QuietHandler, directory=str(directory))) as server:
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        monkeypatch.setenv("npm_config_registry", f"http://127.0.0.1:{server.server_port}/")
        yield directory
        server.shutdown()
        thread.join()


def test_pages_use_the_cdn_until_the_packages_are_downloaded(registry: Path) -> None:
    publish(registry, FILES)
    assert modules.CDN in falcon.testing.simulate_get(create_app(from_environment({})), "/chat").text
    assert download.main([]) == 0
    app = create_app(from_environment({}))
    assert modules.CDN not in falcon.testing.simulate_get(app, "/chat").text
    assert falcon.testing.simulate_get(app, f"/modules/{PACKAGE}/dist/index.js").text == FILES["dist/index.js"]
    assert from_environment({"FASTCORE_DEMO_MODULES": ""}).modules is None


def test_only_pinned_files_and_licenses_are_extracted(registry: Path, prefix: Path) -> None:
    publish(registry, FILES | {"README.md": "", "../../../escape": "", "LICENSE/../../../../escape": ""})
    assert download.main([]) == 0
    expected = [download.MARKER, *(f"{PACKAGE}/{name}" for name in FILES)]
    assert files_in(prefix) == {f"share/fastcore/demo-modules/{name}" for name in expected}


def test_up_to_date_packages_are_not_downloaded_again_and_stale_ones_are_replaced(registry: Path) -> None:
    tarball = publish(registry, FILES)
    assert download.main([]) == 0
    tarball.unlink()
    assert download.main([]) == 0
    (modules.default_directory() / PACKAGE / "dist/index.js").write_text("stale")
    assert from_environment({}).modules is None
    publish(registry, FILES)
    assert download.main([]) == 0
    assert from_environment({}).modules == modules.default_directory()


@pytest.mark.parametrize("fault", ["checksum", "missing file", "truncated", "not found", "offline"])
def test_failed_download_prints_one_warning_and_installs_nothing(
    fault: str, registry: Path, prefix: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    if fault == "checksum":
        publish(registry, FILES | {"dist/index.js": "tampered"})
    elif fault == "missing file":
        publish(registry, {"package.json": FILES["package.json"]})
    elif fault == "truncated":
        tarball = publish(registry, FILES)
        tarball.write_bytes(tarball.read_bytes()[:100])
    elif fault == "offline":
        monkeypatch.setenv("npm_config_registry", f"http://user:secret@127.0.0.1:{free_ports(1)[0]}")
    assert download.main([]) == 1
    [warning] = capsys.readouterr().err.splitlines()
    assert warning.startswith("warning: ") and "secret" not in warning
    assert not files_in(prefix)


def test_download_refuses_to_replace_a_directory_that_contains_unrelated_files(registry: Path, tmp_path: Path) -> None:
    publish(registry, FILES)
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine/notes").touch()
    assert download.main(["--modules", str(tmp_path / "mine")]) == 1
    assert files_in(tmp_path / "mine") == {"notes"}


def test_registry_comes_from_the_environment_then_npmrc(
    prefix: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(prefix))
    assert download.registry_url() == "https://registry.npmjs.org"
    (tmp_path / ".npmrc").write_text("; registry=https://comment.example\nregistry = https://file.example/npm/\n")
    assert download.registry_url() == "https://file.example/npm"
    monkeypatch.setenv("NPM_CONFIG_REGISTRY", "https://variable.example")
    assert download.registry_url() == "https://variable.example"
