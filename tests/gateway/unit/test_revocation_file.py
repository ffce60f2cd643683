"""The revocation file: loading, compaction, and recovery from torn writes."""

import errno
import fcntl
import logging
import os
import threading
from pathlib import Path
from typing import Any, BinaryIO

import pytest

from fastcore._internal import durable
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.gateway.auth import revocation_file
from fastcore_services.gateway.auth.revocation_file import RevocationFile, RevocationRecord
from fastcore_services.gateway.reload.compiled import compile_text


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "revoked"


def test_load_returns_only_unexpired_revocations(path: Path) -> None:
    file = RevocationFile(str(path))
    assert file.load(0) == []
    file.append(b"\x01", 10, 20)
    file.append(b"\x02", 11, 30)
    assert RevocationFile(str(path)).load(20) == [RevocationRecord("02", 11, 30)]
    assert path.stat().st_mode & 0o777 == 0o600


def test_partially_written_line_is_skipped_and_other_revocations_are_loaded(
    path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = RevocationFile(str(path))
    file.append(b"\x01", 10, 20)
    with path.open("a") as stream:
        stream.write('{"mark": "02", "at": 1')
    file.append(b"\x03", 10, 20)
    with caplog.at_level(logging.ERROR):
        assert [line.mark for line in file.load(0)] == ["01", "03"]
    assert f"{path}:2: invalid revocation record" in caplog.text


@pytest.mark.parametrize(
    "text", ["[]", "{}", '{"mark": "zz", "at": 1, "until": 2}', '{"mark": "01", "at": "x", "until": 2}']
)
def test_invalid_record_is_skipped_but_kept_in_file(path: Path, text: str) -> None:
    path.write_text(text + "\n")
    assert RevocationFile(str(path)).load(0) == []
    assert path.read_text() == text + "\n"


def test_file_is_compacted_when_expired_records_exceed_threshold(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(revocation_file, "EXPIRED_LINES_MAX", 10)
    file = RevocationFile(str(path))
    for number in range(12):
        file.append(bytes([number]), 0, 1 if number < 11 else 9)
    assert file.load(0.5) != []
    assert len(path.read_text().splitlines()) == 12
    assert file.load(5) == [RevocationRecord("0b", 0, 9)]
    assert len(path.read_text().splitlines()) == 1
    assert path.stat().st_mode & 0o777 == 0o600


def test_append_during_compaction_is_kept(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = RevocationFile(str(path))
    write = durable.write
    flock = fcntl.flock
    has_waited_or_finished = threading.Event()

    def observed_flock(lock: BinaryIO, operation: int) -> None:
        try:
            flock(lock, operation | fcntl.LOCK_NB)
        except BlockingIOError:
            has_waited_or_finished.set()
            flock(lock, operation)

    def append() -> None:
        file.append(b"\x02", 0, 9)
        has_waited_or_finished.set()

    def write_after_append(*arguments: Any) -> None:
        appender.start()
        assert has_waited_or_finished.wait(60)
        write(*arguments)

    appender = threading.Thread(target=append)  # Like a process, it opens the lock file itself.
    file.append(b"\x01", 0, 1)
    monkeypatch.setattr(revocation_file, "EXPIRED_LINES_MAX", 0)
    monkeypatch.setattr(fcntl, "flock", observed_flock)
    monkeypatch.setattr(durable, "write", write_after_append)
    assert file.load(5) == []
    appender.join()
    assert file.load(0) == [RevocationRecord("02", 0, 9)]


def test_partially_written_line_does_not_prevent_compaction_of_the_revocation_file(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(revocation_file, "EXPIRED_LINES_MAX", 0)
    path.write_bytes(b"torn\xff")
    file = RevocationFile(str(path))
    for number, until in enumerate((1, 1, 9)):
        file.append(bytes([number]), 0, until)
    file.load(5)
    assert file.load(0) == [RevocationRecord("02", 0, 9)] and path.read_bytes().startswith(b"torn\xff\n")


def test_revocations_are_loaded_when_the_file_cannot_be_compacted(
    path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(path))

    monkeypatch.setattr(revocation_file, "EXPIRED_LINES_MAX", 0)
    file = RevocationFile(str(path))
    for number, until in enumerate((1, 1, 9)):
        file.append(bytes([number]), 0, until)
    monkeypatch.setattr(durable, "write", fail)
    assert file.load(5) == [RevocationRecord("02", 0, 9)]
    assert "No space left on device" in caplog.text


def test_revocations_are_loaded_when_the_lock_file_cannot_be_written(path: Path) -> None:
    file = RevocationFile(str(path))
    lock = path.with_name(".revoked.lock")
    file.append(b"\x01", 10, 20)
    lock.unlink()
    lock.mkdir()
    assert file.load(0) == [RevocationRecord("01", 10, 20)]


def test_binary_garbage_is_skipped_and_other_records_load(path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path.write_bytes(b"\0\xff\xfe")
    file = RevocationFile(str(path))
    file.append(b"\x01", 10, 20)
    assert file.load(0) == [RevocationRecord("01", 10, 20)]
    assert f"{path}:1: invalid revocation record" in caplog.text


def test_settings_are_refused_if_the_revocation_file_exists_but_cannot_be_read(tmp_path: Path) -> None:
    text = f"access_log: 'off'\nauth: {{revocations: {tmp_path}/revoked}}\n"
    compile_text(text, None)
    (tmp_path / "revoked").mkdir()  # Unlike missing permissions, this also stops root.
    with pytest.raises(InvalidSettingsError, match=r"auth\.revocations: cannot read .*/revoked"):
        compile_text(text, None)


@pytest.mark.parametrize("name", ["unmounted/revoked", "link"])
def test_settings_are_refused_until_the_revocation_file_directory_exists(tmp_path: Path, name: str) -> None:
    (tmp_path / "link").symlink_to("unmounted/revoked")
    text = f"access_log: 'off'\nauth: {{revocations: {tmp_path / name}}}\n"
    with pytest.raises(InvalidSettingsError, match=r"auth\.revocations: cannot read .*/unmounted: No such"):
        compile_text(text, None)
    (tmp_path / "unmounted").mkdir()
    compile_text(text, None)
