"""Detection of files that are still being written."""

import contextlib
import os
from pathlib import Path
from unittest import mock

import pytest

from fastcore_services.common.runtime import file_watch


@pytest.mark.parametrize(
    ("error", "age", "expected"),
    [(PermissionError, 0, True), (PermissionError, 2, False), (BlockingIOError, 2, True), (BlockingIOError, 61, False)],
)
def test_wait_after_a_refused_lease_is_bounded(tmp_path: Path, error: type[OSError], age: int, expected: bool) -> None:
    file = tmp_path / "gateway.yaml"
    file.touch()
    os.utime(file, (0, 0))
    with mock.patch.object(file_watch, "fcntl") as fcntl, mock.patch.object(file_watch, "time") as time:
        fcntl.fcntl.side_effect = error
        time.time.return_value = age
        assert file_watch.WriterCheck().must_wait([str(file)]) is expected


def test_checking_a_directory_leaks_no_descriptor(tmp_path: Path) -> None:
    file_watch.WriterCheck().must_wait([str(tmp_path)])
    for descriptor in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            assert not descriptor.samefile(tmp_path)
