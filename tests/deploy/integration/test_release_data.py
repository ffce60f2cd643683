"""This version opens the data directories and restores the backups that each release has written."""

import subprocess
from pathlib import Path

import pytest

from tests.deploy.support.releases import RELEASES, SUBJECTS


@pytest.mark.parametrize("file", sorted(RELEASES.glob("*/*.tar.gz")), ids=lambda file: str(file.relative_to(RELEASES)))
def test_data_of_a_release_is_complete(file: Path, tmp_path: Path) -> None:
    subprocess.run(["tar", "-xf", file, "--no-same-owner", "-C", tmp_path], check=True)
    SUBJECTS[file.name.removesuffix(".tar.gz")].check(tmp_path / "data")


def test_each_subject_has_data() -> None:
    assert {file.name.removesuffix(".tar.gz") for file in RELEASES.glob("*/*.tar.gz")} == set(SUBJECTS)
