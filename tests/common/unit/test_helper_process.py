"""Helper processes get the service's module search path, without the working directory."""

from pathlib import Path

import pytest

from fastcore_services.common.process import helper_process


def search_path(monkeypatch: pytest.MonkeyPatch, *entries: str | Path) -> str:
    monkeypatch.setattr(helper_process, "INITIAL_SYS_PATH", tuple(map(str, entries)))
    return helper_process.helper_environment()["PYTHONPATH"]


def test_working_directory_is_omitted_from_the_import_path_of_a_helper_process(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    assert search_path(monkeypatch, "", ".", tmp_path, "/packages") == "/packages"


def test_working_directory_stays_in_the_import_path_of_a_helper_if_fastcore_is_installed_there(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(helper_process.PACKAGE_ROOT)
    assert search_path(monkeypatch, helper_process.PACKAGE_ROOT) == str(helper_process.PACKAGE_ROOT)


def test_helper_process_starts_when_the_working_directory_was_deleted(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A deployment tool can remove an old release directory while the service still runs in it."""
    release = tmp_path / "release"
    release.mkdir()
    monkeypatch.chdir(release)
    release.rmdir()
    assert search_path(monkeypatch, "", "/packages") == "/packages"
