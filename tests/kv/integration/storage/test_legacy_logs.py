"""Directories of the last version that logged the text of scripts."""

import tarfile
from pathlib import Path

import pytest

from tests.kv.support.damage import contents, failed_start
from tests.kv.support.process import KvProcess

ARCHIVE = Path(__file__).parents[2] / "data" / "logs_with_script_text.tar.xz"
"""Three states of one directory, written by that version with SETTINGS:

without_script: after `SET plain eval`, and `INCR n` in a transaction.
with_script: after a transaction with a script that increments `n`.
after_save: after another start, `SAVE` and a shutdown, as the error message advises.
"""
SETTINGS = "limits: {request: 16KB, segment: 1MB}\n"


def node_with(state: str, directory: Path) -> KvProcess:
    data = directory / state
    data.mkdir(mode=0o700)
    with tarfile.open(ARCHIVE) as archive:
        for member in archive:
            if member.name.startswith(f"{state}/") and (file := archive.extractfile(member)):
                (directory / member.name).write_bytes(file.read())
    return KvProcess(directory, SETTINGS, data, start=False)


def test_old_format_wal_containing_a_lua_script_is_refused_and_not_modified(tmp_path: Path) -> None:
    node = node_with("with_script", tmp_path)
    before = contents(node.data)
    assert "Start the version that wrote it, disconnect all applications, send SAVE" in failed_start(node)
    assert contents(node.data) == before


@pytest.mark.parametrize(
    ("state", "count"), [pytest.param("without_script", "1", marks=pytest.mark.full), ("after_save", "2")]
)
def test_old_format_wal_opens_if_it_has_no_lua_script_after_the_last_snapshot(
    tmp_path: Path, state: str, count: str
) -> None:
    node = node_with(state, tmp_path)
    node.start()
    try:
        with node.client() as client:
            assert client.mget("plain", "n") == ["eval", count]
    finally:
        node.stop()
