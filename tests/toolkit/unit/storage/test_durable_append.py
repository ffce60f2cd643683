"""Appending a line when the disk accepts only a part of it."""

import multiprocessing
import resource
from pathlib import Path

from fastcore._internal.durable import append_line


def _append_with_size_limit(size: int, path: str) -> None:
    """Append under a file size limit to simulate a full disk. Run this in a child, as the limit is process-wide."""
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, size))
    try:
        append_line(path, b'{"a": 1}')
    except OSError:
        raise SystemExit(7) from None


def test_append_line_creates_private_file_and_keeps_order(tmp_path: Path) -> None:
    path = tmp_path / "audit"
    append_line(str(path), b'{"a": 1}')
    append_line(str(path), b'{"b": 2}')
    assert path.read_text() == '{"a": 1}\n{"b": 2}\n'
    assert path.stat().st_mode & 0o777 == 0o600


def test_partial_append_raises_and_next_line_is_intact(tmp_path: Path) -> None:
    path = tmp_path / "audit"
    child = multiprocessing.get_context("fork").Process(target=_append_with_size_limit, args=(6, str(path)))
    child.start()
    child.join()
    assert child.exitcode == 7
    append_line(str(path), b'{"b": 2}')
    assert path.read_text() == '{"a": \n{"b": 2}\n'
