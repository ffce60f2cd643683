"""`fastcore backup` and `fastcore restore` never present a partial result as complete. The stores here are only files."""

import hashlib
import stat
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from fastcore._internal import durable
from fastcore_client._shared.exits import FAILED, NO_INPUT, NO_PERMISSION, OK, UNAVAILABLE, CommandError
from fastcore_services.cli.backup import create, manifest, restore
from fastcore_services.cli.main import main
from fastcore_services.cli.up import layout
from fastcore_services.cli.up.files import Files
from fastcore_services.cli.up.layout import Layout

pytestmark = pytest.mark.usefixtures("project")


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Files(Path("var")).ensure_secret("control")
    Path("var/acme").mkdir()
    Path("var/acme/shop.pem").write_text("key")
    layout.write(Path("var"), Layout({"certificates": "acme"}))


def test_backup_is_private_and_names_what_it_does_not_hold(capsys: pytest.CaptureFixture[str]) -> None:
    layout.write(Path("var"), Layout({"certificates": "acme"}, remote={"tasks": "in PostgreSQL; use pg_dump"}))
    Path("var/shop.sqlite").touch()
    Path("saved").mkdir(0o755)
    assert main(["backup", "saved"]) == OK
    held, _, omitted = capsys.readouterr().out.partition("It does NOT hold:")
    assert "ACME" in held
    assert "jobs and schedules, in PostgreSQL" in omitted
    assert "var/shop.sqlite" in omitted
    assert stat.S_IMODE(Path("saved").stat().st_mode) == 0o700
    assert stat.S_IMODE(Path("saved/var/control.secret").stat().st_mode) == 0o600


@pytest.mark.parametrize("name", ["tasks", "kv", "collab"])
def test_backup_fails_and_leaves_nothing_if_a_store_is_missing(name: layout.StoreName) -> None:
    layout.write(Path("var"), Layout({name: "lost"}))
    assert main(["backup", "saved"]) != OK
    assert not Path("saved").exists()


def test_backup_refuses_a_destination_with_files_and_a_directory_that_never_ran() -> None:
    assert main(["backup", "saved"]) == OK
    assert main(["backup", "saved"]) == FAILED
    assert main(["backup", "--verify", "saved"]) == OK
    assert main(["backup", "other", "--var", "typo"]) == NO_INPUT
    assert not Path("typo").exists()


def test_root_does_not_open_the_stopped_store_of_another_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(create, "find_other_owner", lambda path: (65534, 65534))
    assert main(["backup", "saved"]) == NO_PERMISSION


def edit_manifest() -> None:
    path = Path("saved/manifest.json")
    path.write_text(path.read_text().replace('"acme"', '"acmf"'))


def add_path_that_leads_outside() -> None:
    found = manifest.verify(Path("saved"))
    Path("stray").touch()
    files = found.files | {"var/../../stray": hashlib.sha256().hexdigest()}
    manifest.write(Path("saved"), msgspec.structs.replace(found, files=files))


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda: Path("saved/manifest.json").unlink(), "it is incomplete"),
        (lambda: Path("saved/var/control.secret").unlink(), "var/control.secret is missing"),
        (lambda: Path("saved/stores/certificates/shop.pem").write_text("kez"), "shop.pem does not match"),
        (edit_manifest, "manifest.json does not match"),
        (add_path_that_leads_outside, "leads out of the backup"),
    ],
)
def test_damaged_backup_is_refused_before_anything_is_written(
    damage: Callable[[], object], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["backup", "saved"]) == OK
    damage()
    assert main(["backup", "--verify", "saved"]) != OK
    assert main(["restore", "saved", "--var", "new"]) != OK
    assert capsys.readouterr().err.count(message) == 2
    assert not Path("new").exists()


def test_restore_refuses_a_directory_that_has_data_or_is_in_use() -> None:
    assert main(["backup", "saved"]) == OK
    assert main(["restore", "saved"]) == FAILED
    assert Path("var/acme/shop.pem").exists()
    with Files(Path("new")).lock():
        assert main(["restore", "saved", "--var", "new"]) == UNAVAILABLE


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("renames", range(4))
def test_interrupted_restore_leaves_nothing_that_starts_and_can_be_repeated(
    monkeypatch: pytest.MonkeyPatch, renames: int, is_killed: bool
) -> None:
    assert main(["backup", "saved"]) == OK
    remaining = [durable.rename] * renames

    def rename(source: Path, target: Path) -> None:
        if not remaining:
            raise OSError("the disk has failed")
        remaining.pop()(source, target)

    Path("new").mkdir()
    with monkeypatch.context() as patch:
        patch.setattr(durable, "rename", rename)
        if is_killed:
            patch.setattr(restore, "_undo", lambda directory: None)
        assert main(["restore", "saved", "--var", "new"]) == FAILED
    if is_killed:
        with pytest.raises(CommandError, match="a restore was interrupted"):
            Files(Path("new")).refuse_unfinished_restore()
        assert main(["backup", "partial", "--var", "new"]) != OK
    else:
        assert {path.name for path in Path("new").iterdir()} == {".gitignore", "up.lock"}
    assert main(["restore", "saved", "--var", "new"]) == OK
    Files(Path("new")).refuse_unfinished_restore()
    assert Path("new/acme/shop.pem").read_text() == "key"


def test_restore_writes_only_its_directory_and_up_waits_for_stores_from_elsewhere(
    capsys: pytest.CaptureFixture[str],
) -> None:
    outside = Path("var/acme").rename("acme").absolute()
    same, changed = (Path(name).absolute() for name in ("same.yaml", "changed.yaml"))
    for path in (same, changed):
        path.write_text("old")
    layout.write(Path("var"), Layout({"certificates": str(outside)}, [str(same), str(changed)]))
    assert main(["backup", "saved"]) == OK
    changed.write_text("new")
    assert main(["restore", "saved", "--var", "new"]) == OK
    moves = [line.split()[2:] for line in capsys.readouterr().out.splitlines() if line.startswith("  mv ")]
    assert [original for _, original in moves] == [str(outside), str(changed)]
    assert (Path(moves[1][0]).read_text(), changed.read_text()) == ("old", "new")
    with pytest.raises(CommandError, match="move this restored data"):
        Files(Path("new")).refuse_unfinished_restore()
